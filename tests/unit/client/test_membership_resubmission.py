"""A client resubmits a dropped membership change safely, and every membership call keeps its timeout.

The leader is a model behind ``Client._ask`` and the clock is virtual, so no test depends on the machine's speed.
"""

import random
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, cast

import pytest
import trio

from replog.client import Client, ClientOptions, Members
from replog.client.core.reads import AdminRequest
from replog.errors import ChangeRefused, OutcomeUnknown, Unavailable
from replog.operations.joining import join_directory, membership_changes
from replog.operations.joining.membership_changes import (
    PlannedChange,
    moving,
    removing,
    submit_change,
    wait_until_retired,
)
from replog.wire.client_messages import ChangeMembersAnswer, ChangeMembersRequest, Status, StatusRequest
from replog.wire.status import NodeStatus, encode_status

THREE, TWO = ("n1", "n2", "n3"), ("n1", "n2")


class Cluster(Client):
    """The client's membership calls, answered by a model of the leader."""

    def __init__(self) -> None:
        self._options, self._random, self._io_loop = ClientOptions(), random.Random(0), cast(Any, self)
        self.reads = self
        self.version = 1
        self.voters: tuple[str, ...] = THREE
        self.proposals: list[ChangeMembersRequest] = []
        self.on_proposed: Callable[[ChangeMembersRequest], object] = self.choose
        self.is_change_open = False
        self.is_next_answer_lost = False
        self.refusal = ""
        self.status_lag = 0
        self.delay_s = 0.001

    def take_id(self) -> int:
        return 1

    def choose(self, request: ChangeMembersRequest) -> None:
        self.change_to(tuple(f"n{node}" for node in request.voters))

    def change_to(self, voters: tuple[str, ...]) -> None:
        self.version, self.voters = self.version + 1, voters

    def _deadline_s(self, timeout: float | None) -> float:
        assert timeout is not None
        return trio.current_time() + timeout

    async def _ask(self, question: AdminRequest, reply_type: type[Any]) -> Any:
        if trio.current_time() + self.delay_s > question.deadline_s + 0.002:
            await trio.sleep_until(question.deadline_s)
            raise Unavailable("no answer in time.")
        await trio.sleep(self.delay_s)
        message = question.message
        if isinstance(message, StatusRequest):
            status = NodeStatus(
                node="n1",
                cluster_id="00" * 16,
                membership_version=self.version - self.status_lag,
                voters=list(self.voters),
                next_node="n4",
            )
            return Status(1, encode_status(status))
        assert isinstance(message, ChangeMembersRequest)
        if self.is_next_answer_lost and not message.is_dry_run:  # the client repeats the request on a new connection
            self.is_next_answer_lost, question.is_doubtful = False, True
            self._answer(message)
        return self._answer(message)

    def _answer(self, request: ChangeMembersRequest) -> ChangeMembersAnswer:
        version = self.version
        if request.if_version not in (0, version):
            return ChangeMembersAnswer(1, version, "other_version", "another version")
        if not request.voters:
            return ChangeMembersAnswer(1, version, "no_voters", "no voters")
        if self.is_change_open:
            return ChangeMembersAnswer(1, version, "change_open", "a change is open", True)
        if self.refusal:
            return ChangeMembersAnswer(1, version, self.refusal, "a reason", self.refusal == "no_quorum")
        if not request.is_dry_run:
            self.proposals.append(request)
            self.on_proposed(request)
        return ChangeMembersAnswer(1, version + (not request.is_dry_run))


@pytest.mark.parametrize("if_version", [None, 1])
async def test_a_dropped_change_is_resubmitted_against_the_same_version(
    autojump_clock: trio.abc.Clock, if_version: int | None
) -> None:
    """Two leaders drop the change and the third commits it. Every attempt names the same membership version."""
    cluster = Cluster()
    cluster.on_proposed = lambda request: len(cluster.proposals) == 3 and cluster.choose(request)
    members = await cluster.change_members(TWO, if_version=if_version)
    assert (members.version, members.voters) == (2, TWO)
    assert [request.if_version for request in cluster.proposals] == [1, 1, 1]


async def test_a_change_in_progress_is_not_resubmitted(autojump_clock: trio.abc.Clock) -> None:
    """The client does not resubmit a change that the leader still has in progress."""
    cluster = Cluster()
    cluster.on_proposed = lambda _: setattr(cluster, "is_change_open", True)
    with pytest.raises(OutcomeUnknown):
        await cluster.change_members(TWO)
    assert len(cluster.proposals) == 1


async def test_a_change_is_not_resubmitted_after_a_version_conflict(autojump_clock: trio.abc.Clock) -> None:
    """If another operator's change commits first, the client reports a refusal and does not overwrite it."""
    cluster = Cluster()
    cluster.on_proposed = lambda _: cluster.change_to(("n2", "n3"))
    with pytest.raises(ChangeRefused) as caught:
        await cluster.change_members(TWO)
    assert (caught.value.code, cluster.version, cluster.voters) == ("lost", 2, ("n2", "n3"))


async def test_a_request_repeated_on_a_new_connection_does_not_undo_a_later_change(
    autojump_clock: trio.abc.Clock,
) -> None:
    """The change is chosen, its answer is lost, and another operator reverts it."""
    cluster = Cluster()
    cluster.is_next_answer_lost = True

    def choose_and_revert(request: ChangeMembersRequest) -> None:
        cluster.choose(request)
        cluster.change_to(THREE)

    cluster.on_proposed = choose_and_revert
    with pytest.raises(OutcomeUnknown):
        await cluster.change_members(TWO)
    assert (len(cluster.proposals), cluster.version) == (1, 3)


async def test_a_change_with_an_unknown_outcome_is_not_retried(autojump_clock: trio.abc.Clock) -> None:
    """``submit_change`` does not retry after an unknown outcome: another operator may have moved the node since."""
    cluster = Cluster()
    cluster.on_proposed = lambda _: (cluster.change_to(THREE), cluster.change_to(THREE))
    with pytest.raises(OutcomeUnknown):
        await submit_change(cast(Client, cluster), moving({"n2": "b:1"}), timeout_s=10)
    assert len(cluster.proposals) == 1


@pytest.mark.parametrize("code", ["no_quorum", "address_taken"])
async def test_a_refused_resubmission_leaves_the_outcome_unknown(autojump_clock: trio.abc.Clock, code: str) -> None:
    """A later leader may still choose the first proposal. The error gives the leader's reason."""
    cluster = Cluster()
    cluster.on_proposed = lambda _: setattr(cluster, "refusal", code)
    with pytest.raises(OutcomeUnknown, match="a reason"):
        await cluster.change_members(TWO)


async def test_members_gives_up_on_a_node_that_stays_behind(autojump_clock: trio.abc.Clock) -> None:
    """The node answers every status request at once, with an old version."""
    cluster = Cluster()
    cluster.version, cluster.status_lag, cluster.delay_s = 2, 1, 0.0
    with trio.fail_after(3.01), pytest.raises(Unavailable):
        await cluster.members(timeout=3)


CALLS: dict[str, Callable[[Client, Path], Awaitable[object]]] = {
    "change_members": lambda client, _: client.change_members(TWO, timeout=3),
    "submit_change": lambda client, _: submit_change(client, removing("n3"), timeout_s=3),
    "join_directory": lambda client, path: join_directory(client, path, "d:1", timeout_s=3),
    "wait_until_retired": lambda client, _: wait_until_retired(
        client,
        PlannedChange(
            Members(version=1, voters=THREE),
            Members(version=2, voters=TWO),
            membership_changes.MembershipPlan(TWO, (), gone=("n3",)),
        ),
        timeout_s=3,
    ),
}


@pytest.mark.parametrize("delay_s", [0.001, 0.7, 1.4, 100.0])
@pytest.mark.parametrize("call", CALLS)
async def test_the_timeout_covers_the_whole_call(
    autojump_clock: trio.abc.Clock, call: str, delay_s: float, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The leader has no quorum and answers quickly, slowly or never. The new node's address never answers."""

    async def hang(address: str) -> NodeStatus:
        await trio.sleep(2)
        raise Unavailable(f"{address} does not answer.")

    monkeypatch.setattr(membership_changes, "ask_status", hang)
    cluster = Cluster()
    cluster.delay_s = delay_s
    cluster.on_proposed = lambda _: setattr(cluster, "is_change_open", True)
    with trio.fail_after(3.01), pytest.raises((Unavailable, OutcomeUnknown)):
        await CALLS[call](cast(Client, cluster), tmp_path / "new")
