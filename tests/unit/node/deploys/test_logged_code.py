"""The lead stays with the code that last led, and no leader runs code that would damage the rows (L1, D1 to D3)."""

from dataclasses import dataclass

import msgspec
import pytest

import replog
from replog.apply.outcomes import Replies
from replog.errors import UnsupportedVersion
from replog.wire.client_messages import Query, QueryAnswers, TransferAnswer, TransferRequest
from shop_sm import Shop
from tests.unit.apply.lottery import FOUNDING, Lottery, Node, Session, replies_in
from tests.unit.node.drivers import Drivers


@dataclass(frozen=True)
class Note:
    text: str


@dataclass(frozen=True)
class StarredNote:
    text: str
    stars: int = 0


class Notes(replog.Service):
    notes = replog.Table[int, Note]()

    @replog.command
    def write(self, text: str) -> None:
        self.notes[1] = Note(text)

    @replog.query
    def count(self) -> int:
        return len(self.notes)


class WithQuery(Notes):
    @replog.query
    def is_empty(self) -> bool:
        return not self.notes


class WithCommand(Notes):
    @replog.command
    def clear(self) -> None:
        del self.notes[1]


class WithField(Notes):
    notes = replog.Table[int, StarredNote]()

    @replog.command
    def write(self, text: str) -> None:
        self.notes[1] = StarredNote(text, 5)


def call(method, **arguments):
    return msgspec.msgpack.encode([method, arguments])


def commit(cluster, leader, payload):
    before = len(leader.received(Replies))
    leader.submit(payload)
    cluster.until(lambda: len(leader.received(Replies)) > before)
    assert not leader.received(Replies)[-1].failed


def wait(cluster, seconds):
    end_s = cluster.clock.now_s + seconds
    cluster.until(lambda: cluster.clock.now_s >= end_s)


def deploy(cluster, number, machine):
    cluster.stop(number)
    node = cluster.start(number, machine())
    wait(cluster, 2.0)
    return node


def started(machine=Notes):
    """Return a cluster in which n3 leads and has written a note."""
    cluster = Drivers(3, lambda _clock: machine())
    commit(cluster, cluster.leader(), call("write", text="first"))
    assert cluster[3].is_leading
    return cluster


@pytest.mark.parametrize(
    ("machine", "is_other", "would_misread"),
    [(Notes, False, False), (WithQuery, False, False), (WithCommand, True, False), (WithField, True, False)],
)
def test_a_follower_compares_its_code_with_the_logged_one(machine, is_other, would_misread):
    fit = deploy(started(), 2, machine).driver.applier.code_fit
    assert (fit.is_other, fit.would_misread) == (is_other, would_misread)


@pytest.mark.parametrize("machine", [WithCommand, WithField])
@pytest.mark.parametrize("new", [1, 2])
def test_a_deploy_takes_effect_when_the_last_voter_with_the_old_code_stops(machine, new):
    cluster = started()
    deploy(cluster, new, machine)
    cluster[3].request(TransferRequest(1, new))
    cluster.settle()
    (answer,) = cluster[3].received(TransferAnswer)
    assert not answer.is_accepted
    assert f"restart n{3 - new}, n3 with the code of n{new}" in answer.reason
    deploy(cluster, 3, machine)
    old = 3 - new
    assert cluster.wait_for_leader().number == old
    cluster.stop(old)
    cluster.wait_for_leader()
    cluster.until(lambda: not any(node.driver.applier.code_fit.is_other for node in cluster.nodes))
    cluster.start(old, Notes())
    wait(cluster, 2.0)
    assert cluster[old].driver.applier.code_fit.is_other


def test_a_node_that_would_misread_a_table_answers_no_query():
    cluster = started(WithField)
    cluster.stop(2)
    old = cluster.start(2, Notes())
    wait(cluster, 2.0)
    for node in (old, cluster[1]):
        node.request(Query(1, True, [call("count")]), Query(2, False, [call("count")], is_local=True))
    wait(cluster, 0.5)
    assert (len(old.received(QueryAnswers)), len(cluster[1].received(QueryAnswers))) == (0, 2)


def test_old_code_never_leads_over_rows_with_a_new_field():
    cluster = started(WithField)
    for number in (1, 2):
        deploy(cluster, number, Notes)
    cluster.stop(3)
    cluster.until(lambda: all(node.driver.applier.code_fit.refusal for node in cluster.nodes))
    wait(cluster, 2.0)
    assert not any(node.is_leading for node in cluster.nodes)
    assert all("stars" in node.driver.applier.code_fit.refusal for node in cluster.nodes)
    new = cluster.start(3, WithField())
    assert cluster.wait_for_leader() is new
    new.open_session(b"t" * 16)
    commit(cluster, new, call("write", text="second"))
    cluster.until(lambda: not any(node.driver.applier.code_fit.refusal for node in cluster.nodes))


class LuckyShop(Shop):
    def apply(self, state, command):
        return Lottery().apply(state, command)


def test_the_plain_shop_runs_on_every_node_even_where_a_subclass_is_served():
    machines = iter([LuckyShop(), Shop(), Shop()])
    cluster = Drivers(3, lambda _clock: next(machines))
    leader = cluster.leader()
    leader.submit(b"draw a 8")
    cluster.until(lambda: leader.received(Replies))
    wait(cluster, 0.5)
    assert len({node.driver.applier.digest for node in cluster.nodes}) == 1
    assert cluster[1].store.get(b"a") is None


def test_a_subclass_of_the_shop_runs_only_on_the_leader():
    log = [FOUNDING]
    leader = Node(LuckyShop(), log)
    replies = replies_in(leader.commit(Session(leader).commands(b"draw a 8")))
    assert not leader.applier.code_fit.runs_everywhere
    assert [Node(Shop(), log).store.get(b"a")] == replies


def test_a_node_that_lacks_the_logged_class_stops_before_its_commands(monkeypatch):
    log = [FOUNDING]
    Node(Shop(), log).commit()
    log.append(FOUNDING)
    monkeypatch.delattr(f"{Shop.__module__}.Shop")
    with pytest.raises(UnsupportedVersion, match="Shop"):
        Node(Lottery(), log)


def test_old_code_that_gets_a_snapshot_with_a_new_field_votes_and_answers_no_query():
    cluster = Drivers(3, lambda _clock: Notes(), flush_interval_s=0.1)
    cluster.leader()
    cluster.stop(1)
    for number in (2, 3):
        deploy(cluster, number, WithField).is_compacting = True
    leader = cluster.leader()
    commit(cluster, leader, call("write", text="starred"))
    cluster.until(lambda: leader.driver.replica.compacted_through > cluster[1].log.last_slot)
    old = cluster.start(1, Notes())
    old.is_compacting = True
    cluster.until(lambda: old.snapshots_installed)
    cluster.stop(5 - leader.number)
    commit(cluster, leader, call("write", text="needs the vote of n1"))
    old.request(Query(1, True, [call("count")]))
    wait(cluster, 0.5)
    assert not old.received(QueryAnswers)
