"""A new command of a service runs once every member has it, without a version."""

from __future__ import annotations

from datetime import timedelta
from itertools import count

import msgspec
import pytest

import replog
from replog.apply.deploys.versions import (
    CLUSTER_VERSION_11,
    NEWEST_CLUSTER_VERSION,
    commands_after,
    missing_commands,
    waiting_commands,
)
from replog.apply.outcomes import Replies
from replog.apply.submission_format import ListCommands, decode_submission
from replog.node.interface.events import PeerClosed, PeerOpened
from replog.paxos.ballot import Slot
from replog.paxos.membership import Member, Membership
from replog.paxos.values import Batch, decode_value
from replog.wire.upgrade_messages import UpgradeState
from tests.unit.node.drivers import DrivenNode, Drivers

from .test_upgrades import ask, follower_of

SECRETS = (number.to_bytes(16) for number in count())


class Old(replog.Service):
    rows = replog.Table[str, int]()

    @replog.command
    def put(self) -> None:
        self.rows["put"] = self.rows.get("put", 0) + 1

    @replog.command
    def later(self, name: str) -> None:
        self.after(timedelta(seconds=5), getattr(self, name))


class New(Old):
    @replog.command
    def added(self) -> None:
        self.rows["added"] = self.rows.get("added", 0) + 1

    @replog.command
    def repeat(self) -> None:
        self.after(timedelta(seconds=5), self.repeat)


class Refactored(Old):
    @replog.query
    def size(self) -> int:
        return len(self.rows)


class Versioned(Old, version=2):
    @replog.command(since=2)
    def added(self) -> None:
        self.rows["added"] = 1


class Removed(Old, version=2, previous=New):
    pass


class Returned(New, version=2, previous=New):
    pass


class Wrong(replog.Service):
    rows = replog.Table[str, int]()


def running(cls: type[replog.Service] = Old, nodes: int = 3, version: int = NEWEST_CLUSTER_VERSION) -> Drivers:
    codes = dict.fromkeys(range(1, nodes + 1), cls.__name__)
    cluster = Drivers(nodes, lambda _clock: cls(), version, codes, flush_interval_s=0.05)
    assert call(cluster, "put")
    return cluster


def idle(cluster: Drivers, duration_s: float = 0.5) -> None:
    end_s = cluster.clock.now_s + duration_s
    cluster.until(lambda: cluster.clock.now_s >= end_s)


def deploy(cluster: Drivers, cls: type[replog.Service], *numbers: int) -> None:
    for number in numbers:
        idle(cluster)
        cluster.stop(number)
        cluster.start(number, cls(), cls.__name__)
    idle(cluster)


def connected(cluster: Drivers) -> DrivenNode:
    leader = cluster.wait_for_leader()
    leader.open_session(next(SECRETS))
    return leader


def has_run(cluster: Drivers, leader: DrivenNode, name: str, /, **arguments: object) -> bool:
    leader.link.received.clear()
    leader.submit(msgspec.msgpack.encode((name, arguments)))
    cluster.until(lambda: leader.received(Replies))
    return not leader.received(Replies)[0].failed


def call(cluster: Drivers, name: str, /, **arguments: object) -> bool:
    """Return whether a command succeeds. No node may compute another result than the others."""
    result = has_run(cluster, connected(cluster), name, **arguments)
    idle(cluster)
    assert len({(node.driver.applied_through, node.driver.applier.digest) for node in cluster.nodes}) == 1
    assert not any(node.driver.verifier.recovery.times_refuted for node in cluster.nodes)
    return result


def batches_with_a_list(cluster: Drivers) -> list[list[object]]:
    values = [decode_value(record.value) for record in cluster[1].driver.read_log(Slot(1), Slot(999), 999)]
    batches = [list(map(decode_submission, value.submissions)) for value in values if isinstance(value, Batch)]
    return [batch for batch in batches if any(isinstance(entry, ListCommands) for entry in batch)]


@pytest.mark.slow
@pytest.mark.parametrize("order", [(1, 2, 3), (3, 2, 1)])
def test_a_new_command_and_its_timers_are_refused_until_the_last_member_has_it(order: tuple[int, ...]) -> None:
    cluster = running()
    for number in order:
        assert not call(cluster, "added")
        assert not call(cluster, "later", name="added")
        assert call(cluster, "put")
        deploy(cluster, New, number)
    assert call(cluster, "added")
    assert call(cluster, "later", name="added")


@pytest.mark.slow
def test_unchanged_commands_cost_no_slot() -> None:
    cluster = running()
    deploy(cluster, Refactored, 1, 2, 3)
    assert call(cluster, "put")
    (batch,) = batches_with_a_list(cluster)
    assert len(batch) > 1


@pytest.mark.slow
def test_an_absent_member_holds_a_command_back_and_the_first_call_after_its_return_runs() -> None:
    cluster = running()
    deploy(cluster, New, 1, 2)
    cluster.stop(3)
    assert not call(cluster, "added")
    leader = connected(cluster)
    cluster.start(3, New(), "New")
    assert has_run(cluster, leader, "added")  # the connection and the call reach the leader in one turn


@pytest.mark.slow
@pytest.mark.parametrize("is_witness", [False, True])
def test_a_learner_holds_a_command_back_and_a_witness_does_not(
    is_witness: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    with_witness = Membership(1, (1, 2, 3), described=(Member(3, is_witness=True),))
    membership = with_witness if is_witness else Membership(1, (1, 2), learners=(3,))
    monkeypatch.setattr("tests.unit.node.drivers.Membership", lambda *_: membership)
    cluster = Drivers(3, lambda _clock: Old(), NEWEST_CLUSTER_VERSION, dict.fromkeys((1, 2, 3), "Old"))
    assert has_run(cluster, connected(cluster), "put")
    deploy(cluster, New, 1, 2)
    assert has_run(cluster, connected(cluster), "added") == is_witness


def test_a_single_node_runs_a_new_command_at_once() -> None:
    cluster = running(nodes=1)
    cluster.stop(1)
    cluster.start(1, New(), "New")
    assert call(cluster, "added")


def test_a_member_that_catches_up_with_the_new_code_also_refuses_the_earlier_calls() -> None:
    cluster = running()
    cluster.stop(number := follower_of(cluster).number)
    assert not call(cluster, "added")
    cluster.start(number, New(), "New")
    assert call(cluster, "put")


@pytest.mark.slow
def test_after_a_rollback_the_command_is_new_again() -> None:
    cluster = running()
    deploy(cluster, New, 1, 2, 3)
    assert call(cluster, "added")
    deploy(cluster, Old, 1, 2, 3)
    deploy(cluster, New, 1, 2)
    assert not call(cluster, "added")


def differences(cluster: Drivers) -> list[tuple[tuple[str, ...], tuple[str, ...]]]:
    """Return the waiting and the missing commands of each node."""
    states = [(node.driver.applier.local_versions, node.driver.applier.versions) for node in cluster.nodes]
    return [(waiting_commands(*state), missing_commands(*state)) for state in states]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("first", "deployed", "is_activated", "final"), [(New, Removed, True, Returned), (Old, Versioned, False, New)]
)
def test_a_command_that_only_another_version_had_is_new(
    first: type[replog.Service], deployed: type[replog.Service], is_activated: bool, final: type[replog.Service]
) -> None:
    cluster = running(first)
    deploy(cluster, deployed, 1, 2, 3)
    if is_activated:
        assert call(cluster, "added")
        ask(cluster, cluster.wait_for_leader(), 2)
        idle(cluster)
    for number in (1, 2, 3):
        assert not call(cluster, "added")
        assert ["added" in waiting for waiting, _ in differences(cluster)] == [one < number for one in (1, 2, 3)]
        deploy(cluster, final, number)
    assert call(cluster, "added")


@pytest.mark.slow
def test_all_members_wait_for_a_command_if_only_the_later_version_of_one_drops_it() -> None:
    cluster = running()
    deploy(cluster, New, 1, 2)
    deploy(cluster, Removed, 3)
    assert not call(cluster, "added")
    assert differences(cluster) == [(("added", "repeat"), ())] * 3


@pytest.mark.slow
def test_a_member_reports_only_the_missing_commands_of_the_version_in_force() -> None:
    cluster = running(New)
    deploy(cluster, Removed, 1, 2, 3)
    deploy(cluster, New, 1)
    deploy(cluster, Old, 2)
    assert differences(cluster) == [((), ()), ((), ("added", "repeat")), ((), ())]


@pytest.mark.slow
def test_a_plain_machine_that_wraps_the_service_is_not_bound_to_the_last_list() -> None:
    class Wrapper(replog.StateMachine):
        def apply(self, state: replog.State, command: replog.Command) -> bytes:
            return New().apply(state, command)

        def query(self, view: replog.StateView, request: bytes) -> bytes:
            return New().query(view, request)

    cluster = running()
    deploy(cluster, Wrapper, 1, 2)
    cluster.stop(3)
    assert not call(cluster, "added")
    cluster.start(3, Wrapper(), "Wrapper")
    assert call(cluster, "added")


@pytest.mark.slow
def test_one_member_with_wrong_code_takes_no_command_away() -> None:
    cluster = running()
    deploy(cluster, Wrong, follower_of(cluster).number)
    assert has_run(cluster, connected(cluster), "put")


@pytest.mark.slow
def test_a_leader_with_wrong_code_takes_no_command_away_when_it_loses_its_connections() -> None:
    cluster = running(New)
    deploy(cluster, Old, number := follower_of(cluster).number)
    cluster.wait_for_leader().driver.replica.transfer_leadership(number)
    cluster.until(lambda: cluster[number].is_leading)
    idle(cluster)
    others = [node for node in cluster.nodes if node.number != number]
    for other in others:
        cluster[number].driver.put(PeerClosed(other.number))
    cluster[number].turn()
    for other in others:
        cluster[number].driver.put(PeerOpened(other.number, profile=other.driver.upgrades.profile))
    idle(cluster)
    assert all("added" in node.driver.applier.versions.allowed_commands for node in cluster.nodes)


def test_a_pending_timer_goes_on_when_its_command_leaves_the_list() -> None:
    cluster = running(New)
    assert call(cluster, "repeat")
    leader = cluster.wait_for_leader()
    cluster.stop(follower_of(cluster).number)
    leader.driver.replica.submit(msgspec.msgpack.encode(ListCommands(((1, ("later", "put")),), 1, is_from_all=False)))
    cluster.until(lambda: leader.driver.applier.timers_fired)
    assert "repeat" not in leader.driver.applier.versions.allowed_commands
    assert (leader.driver.applier.summary().timers_pending, leader.driver.applier.counts()["timers_failed"]) == (1, 0)


def test_an_entry_that_was_checked_against_another_membership_adds_nothing() -> None:
    entry = ListCommands(((1, ("added", "put")),), 1, is_from_all=True)
    assert commands_after(entry, ((1, ("gone", "put")),), 1) == entry.table
    assert commands_after(entry, ((1, ("gone", "put")),), 2) == ((1, ("put",)),)
    assert commands_after(entry, ((1, ("put",)), (2, ("added", "put")), (3, ("added", "gone", "put"))), 2) == (
        (1, ("put",)),
        (2, ("added", "put")),
    )


@pytest.mark.slow
def test_a_command_with_since_also_waits_for_its_version() -> None:
    cluster = running()
    deploy(cluster, Versioned, 1, 2, 3)
    assert not call(cluster, "added")
    assert call(cluster, "later", name="added")
    ask(cluster, cluster.wait_for_leader(), 2)
    idle(cluster)
    assert call(cluster, "added")


@pytest.mark.slow
def test_a_version_is_not_activated_while_its_commands_are_refused() -> None:
    class Other(Versioned, version=2):
        @replog.command
        def other(self) -> None:
            pass

    cluster = running()
    deploy(cluster, Other, 1)
    deploy(cluster, Versioned, 2, 3)
    assert ask(cluster, cluster.wait_for_leader(), 2).state is UpgradeState.REFUSED


@pytest.mark.slow
def test_the_list_begins_when_the_cluster_version_is_raised() -> None:
    cluster = running(version=CLUSTER_VERSION_11)
    deploy(cluster, New, 1, 2)
    assert not call(cluster, "added")
