"""A leader reports nothing from a slot that it may yet drop, and keeps no conclusion from a dropped one (L5)."""

from contextlib import nullcontext
from types import SimpleNamespace as Fake

import attrs
import msgspec

import replog
from replog.apply.outcomes import SessionGone
from replog.apply.submission_format import CloseSession, session_key
from replog.node.monitoring.queue_gauges import read_queues
from replog.node.monitoring.status_provider import encode_status_part
from replog.paxos.messages import Accept
from replog.recipes import Queue
from replog.wire.client_messages import NoteSafe, Submit
from replog.wire.erasure_messages import EraseRequest, ErasureReport
from tests.unit.apply.lottery import Lottery
from tests.unit.node.drivers import SECRET, Drivers

from .test_batch_proposer import (
    commit,
    drop_unchosen,
    is_running,
    replies,
    run_unchosen,
    succeed,
    unchosen_count,
    wait_for_all,
)


class Slow(Lottery):
    """Each command outlasts a turn, so a batch of several stays unfinished for several turns."""

    def __init__(self, clock):
        super().__init__()
        self._clock = clock

    def apply(self, state, command):
        self._clock.now_s += 0.02
        return super().apply(state, command)


class Mail(replog.Service):
    mail = Queue[str]()


PUSH = msgspec.msgpack.encode(("mail.push", {"value": "a"}))


def view_of(node, directory=None):
    """Return the part of a ``NodeView`` that the erasure report and the queue gauges read."""
    return Fake(
        driver=node.driver,
        applier=node.driver.applier,
        replica=node.driver.replica,
        state_lock=nullcontext,
        config=attrs.make_class("Config", ["data_dir"])(directory),
        identity=node.log.identity,
        log_store=Fake(last_slot=0),
        log_port=Fake(erased_through=0),
    )


def test_a_session_is_not_reported_as_closed_by_an_unfinished_batch():
    """The client would conclude that its abandoned command can no longer run."""
    cluster = Drivers(3, Slow)
    leader = cluster.leader()
    close = Submit(leader.session, msgspec.msgpack.encode(CloseSession(leader.session, session_key(SECRET))), SECRET)
    leader.open_session(b"t" * 16)
    leader.drops = lambda message: isinstance(message, Accept)
    leader.driver.applier.expect_slow_work()
    leader.request(close)
    leader.submit(*[b"draw a 8"] * 4)
    leader.turn()
    assert is_running(leader)
    leader.request(close)
    leader.turn()
    assert leader.received(SessionGone) == []
    leader.drops = lambda _message: False
    cluster.until(lambda: leader.received(SessionGone))


def test_the_erasure_report_has_the_last_chosen_mark(tmp_path):
    """The operator would erase up to a slot in which no ``Erase`` entry has taken effect."""
    cluster = Drivers(3, lambda _clock: Lottery())
    leader = cluster.leader()

    def reported_slot():
        encoded = encode_status_part(view_of(leader, directory=tmp_path), "erasure")
        mark = msgspec.json.decode(encoded, type=ErasureReport).mark
        return 0 if mark is None else mark.slot

    for _ in range(2):
        before = reported_slot()
        leader.drops = lambda message: isinstance(message, Accept)
        for number in (1, 2):
            leader.request(EraseRequest(number, "mark"))
            cluster.until(lambda: unchosen_count(leader) == number)  # noqa: B023
            assert reported_slot() == before
        leader.drops = lambda _message: False
        cluster.until(lambda: not leader.driver.batches.has_unchosen)
        assert reported_slot() == leader.driver.applied_through


def test_the_queue_gauges_count_only_chosen_jobs():
    cluster = Drivers(3, lambda _clock: Mail())
    leader = cluster.leader()

    def ready_count():
        return read_queues(view_of(leader))["mail"].counts["ready"]

    commit(cluster, leader, PUSH)
    run_unchosen(cluster, leader, PUSH)
    assert ready_count() == 1
    leader.drops = lambda _message: False
    cluster.until(lambda: len(replies(leader)) == 2)
    assert ready_count() == 2


def test_a_report_inside_a_batch_does_not_show_its_later_commands_to_a_stale_read(tmp_path):
    cluster = Drivers(3, Slow)
    leader = cluster.leader()
    applier = leader.driver.applier
    leader.drops = lambda message: isinstance(message, Accept)
    applier.expect_slow_work()
    leader.submit(b"draw a 8", b"draw b 8", b"draw c 8")
    leader.turn()
    assert is_running(leader)
    encode_status_part(view_of(leader, directory=tmp_path), "erasure")
    cluster.until(lambda: leader.driver.batches.has_unchosen)
    assert applier.query(b"c") == b""


def test_an_erasure_does_not_trust_an_index_check_from_before_its_slot():
    cluster = Drivers(3, lambda _clock: Mail())
    deposed = cluster.leader()
    scrubber = deposed.driver.index_scrubber
    run_unchosen(cluster, deposed, PUSH, PUSH, PUSH, PUSH)
    dropped_through = deposed.driver.applied_through + 4
    scrubber.hurry(deposed.driver.applied_through, cluster.clock.now_s)
    drop_unchosen(cluster, deposed)
    cluster.until(lambda: deposed.driver.applier.upkeep.are_indexes_checked)
    successor = succeed(cluster, deposed)
    commit(cluster, successor, PUSH)
    deposed.is_partitioned = False
    wait_for_all(cluster, successor)
    through = successor.driver.applied_through
    assert through <= dropped_through
    assert not scrubber.hurry(through, cluster.clock.now_s)
    cluster.until(lambda: scrubber.hurry(through, cluster.clock.now_s))


def test_a_leader_that_drops_its_slots_keeps_the_reports_of_backups_and_archives():
    """It would otherwise warn of a missing backup, and compact slots that are not archived."""
    cluster = Drivers(3, lambda _clock: Lottery())
    leader = cluster.leader()
    leader.request(NoteSafe(1, backup_time_ms=1, archived_through=leader.driver.applied_through))
    cluster.settle()
    noted = leader.driver.applier.flusher.backup_progress
    assert noted.backup_time_ms > 0
    run_unchosen(cluster, leader, b"draw a 8")
    drop_unchosen(cluster, leader)
    assert leader.driver.applier.flusher.backup_progress == noted
