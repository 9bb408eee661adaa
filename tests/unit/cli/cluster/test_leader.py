"""``replog leader transfer`` reports success only once another node leads."""

from collections.abc import Sequence
from functools import partial

import pytest
import trio

from replog.paxos.ballot import NodeId
from replog.wire.client_messages import NotLeader, TransferAnswer, TransferRequest
from tests.loop_clock import LoopClock
from tests.unit.cli.conftest import Replog
from tests.unit.cli.fake_nodes import FakeNode, fake_cluster

LONG_TIMEOUT_S = 250


@pytest.fixture
def long_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make each pause between two attempts take 100 s on the command's clock, and no real time.

    The command then reaches ``LONG_TIMEOUT_S`` after three attempts. With a short real timeout, a busy machine could
    use it up before the first attempt.
    """
    clock = LoopClock()

    async def pause(_seconds: float) -> None:
        clock.jump(100)
        await trio.lowlevel.checkpoint()

    monkeypatch.setattr(trio, "run", partial(trio.run, clock=clock, instruments=[clock]))
    monkeypatch.setattr(trio, "sleep", pause)


def hand_over_to(nodes: Sequence[FakeNode], new: int) -> None:
    """Make node 1 accept a transfer request and hand leadership to node ``new``."""

    def on_transfer(request: TransferRequest) -> TransferAnswer:
        nodes[0].status = {"role": "follower", "ballot": f"18.n{new}"}
        nodes[new - 1].status = {"role": "leader", "ballot": f"18.n{new}"}
        return TransferAnswer(request.request, True, "")

    nodes[0].on_transfer = on_transfer


def refuse(nodes: Sequence[FakeNode], reason: str, *, may_pass: bool = False) -> None:
    """Make node 1 refuse transfer requests. ``may_pass`` marks the refusal as temporary."""
    nodes[0].on_transfer = lambda request: TransferAnswer(request.request, False, reason, may_pass)


def transfer_requests(node: FakeNode) -> list[TransferRequest]:
    return [question for question in node.questions if isinstance(question, TransferRequest)]


@pytest.mark.slow
def test_a_transfer_via_a_follower_makes_the_target_the_leader(replog: Replog) -> None:
    """Given a follower's endpoint, the command sends the request to the leader and prints the new leader's ballot."""
    with fake_cluster(3) as nodes:
        hand_over_to(nodes, 3)
        done = replog("leader", "transfer", "n3", "--endpoints", nodes[1].address)
        assert [request.target for request in transfer_requests(nodes[0])] == [3]
    assert (done.code, done.out) == (0, "n3 leads at ballot 18.n3 (before: n1 at 17.n1)\n")


def test_without_a_target_the_leader_picks_its_successor(replog: Replog) -> None:
    """Without a target, the leader picks its successor, and the JSON output names it."""
    with fake_cluster(3) as nodes:
        hand_over_to(nodes, 2)
        done = replog("leader", "transfer", "--endpoints", nodes[0].address, "--json")
        assert [request.target for request in transfer_requests(nodes[0])] == [0]
    assert (done.fields["from"], done.fields["leader"], done.fields["ballot"]) == ("n1", "n2", "18.n2")


def test_a_transfer_to_the_current_leader_sends_no_request(replog: Replog) -> None:
    """A transfer to the current leader succeeds without sending a request."""
    with fake_cluster(3) as nodes:
        done = replog("leader", "transfer", "n1", "--endpoints", nodes[0].address)
        assert transfer_requests(nodes[0]) == []
    assert done.code == 0
    assert "n1 leads already" in done.err


def test_a_permanent_refusal_prints_its_reason_and_is_not_retried(replog: Replog) -> None:
    """A permanent refusal is not retried. The command prints the reason and exits with 4."""
    with fake_cluster(3) as nodes:
        refuse(nodes, "n2 is not a voter of this cluster")
        done = replog("leader", "transfer", "n2", "--endpoints", nodes[0].address)
        assert len(transfer_requests(nodes[0])) == 1
    assert done.code == 4
    assert "n1 refused to transfer leadership: n2 is not a voter of this cluster." in done.err


@pytest.mark.slow
def test_a_temporary_refusal_is_retried(replog: Replog) -> None:
    """The command retries a temporary refusal, such as for a target that has missed recent heartbeats."""
    with fake_cluster(3) as nodes:

        def on_transfer(request: TransferRequest) -> TransferAnswer:
            if len(transfer_requests(nodes[0])) == 3:
                hand_over_to(nodes, 2)
            return TransferAnswer(request.request, False, "n2 has not answered lately", True)

        nodes[0].on_transfer = on_transfer
        done = replog("leader", "transfer", "n2", "--endpoints", nodes[0].address)
    assert (done.code, done.out) == (0, "n2 leads at ballot 18.n2 (before: n1 at 17.n1)\n")


@pytest.mark.usefixtures("long_pauses")
def test_a_temporary_refusal_that_outlasts_the_timeout_exits_with_4(replog: Replog) -> None:
    """A temporary refusal that lasts until the timeout exits with 4 and prints the last reason."""
    with fake_cluster(3) as nodes:
        refuse(nodes, "n2 has not answered lately", may_pass=True)
        done = replog("leader", "transfer", "n2", "--endpoints", nodes[0].address, "--timeout", LONG_TIMEOUT_S)
        assert len(transfer_requests(nodes[0])) == 3
    assert done.code == 4
    assert "n1 refused to transfer leadership: n2 has not answered lately." in done.err


@pytest.mark.slow
def test_a_redirect_from_a_former_leader_is_followed(replog: Replog) -> None:
    """The command follows a redirect, and retries while the former leader does not know the new one."""
    with fake_cluster(3) as nodes:

        def send_away(_request: TransferRequest) -> NotLeader:
            return (
                NotLeader(NodeId(2), nodes[1].address)
                if len(transfer_requests(nodes[0])) > 2
                else NotLeader(NodeId(0), "")
            )

        nodes[0].on_transfer = send_away

        def on_transfer(request: TransferRequest) -> TransferAnswer:
            nodes[0].status = {"role": "follower"}
            nodes[2].status = {"role": "leader", "ballot": "19.n3"}
            return TransferAnswer(request.request, True, "")

        nodes[1].on_transfer = on_transfer
        done = replog("leader", "transfer", "n3", "--endpoints", nodes[0].address)
    assert (done.code, done.out) == (0, "n3 leads at ballot 19.n3 (before: n1 at 17.n1)\n")


def test_no_second_transfer_is_requested_if_leadership_already_moved(replog: Replog) -> None:
    """If leadership moves before the request arrives, the command succeeds without asking the new leader.

    No target was given, so a second transfer could return leadership to the original node.
    """
    with fake_cluster(3) as nodes:

        def has_moved(_request: TransferRequest) -> NotLeader:
            nodes[0].status = {"role": "follower", "ballot": "18.n2"}
            nodes[1].status = {"role": "leader", "ballot": "18.n2"}
            return NotLeader(NodeId(2), nodes[1].address)

        nodes[0].on_transfer = has_moved
        done = replog("leader", "transfer", "--endpoints", nodes[0].address)
        assert not transfer_requests(nodes[1])
    assert (done.code, done.out) == (0, "n2 leads at ballot 18.n2 (before: n1 at 17.n1)\n")


@pytest.mark.usefixtures("long_pauses")
def test_a_transfer_that_no_leader_accepts_in_time_exits_with_3(replog: Replog) -> None:
    """If no leader accepts the request before the timeout, the command exits with 3 and advises a retry."""
    with fake_cluster(3) as nodes:
        nodes[0].on_transfer = lambda _request: NotLeader(NodeId(0), "")
        done = replog("leader", "transfer", "n3", "--endpoints", nodes[0].address, "--timeout", LONG_TIMEOUT_S)
    assert done.code == 3
    assert "the leader changed during the request, and n1 is not the leader; try again." in done.err


def test_a_non_voter_target_is_a_usage_error(replog: Replog) -> None:
    """A target that is not a voter is a usage error, and the message lists the voters."""
    with fake_cluster(3) as nodes:
        done = replog("leader", "transfer", "n7", "--endpoints", nodes[0].address)
    assert done.code == 2
    assert "n7 is not a voter of this cluster; its voters are n1, n2, n3." in done.err


def test_a_transfer_without_a_leader_exits_with_3(replog: Replog) -> None:
    """Without a leader, the command exits with 3 and says how many voters are up and how many are needed."""
    with fake_cluster(3) as nodes:
        nodes[1].mood = nodes[2].mood = "hangs_up"
        done = replog("leader", "transfer", "--endpoints", nodes[0].address)
    assert done.code == 3
    assert "cannot transfer leadership, because no leader answers: 1 of 3 voters up, 2 needed" in done.err


@pytest.mark.usefixtures("long_pauses")
def test_an_unconfirmed_transfer_exits_with_outcome_unknown(replog: Replog) -> None:
    """If the leader agrees but still leads at the timeout, the outcome is unknown and the exit code is 6."""
    with fake_cluster(3) as nodes:
        nodes[0].on_transfer = lambda request: TransferAnswer(request.request, True, "")
        done = replog("leader", "transfer", "n2", "--endpoints", nodes[0].address, "--timeout", LONG_TIMEOUT_S)
    assert done.code == 6
    assert "n2 was not seen leading" in done.err
    assert "next:  it is safe to repeat the request" in done.err


@pytest.mark.slow
def test_a_transfer_does_not_follow_a_node_that_may_be_a_copy(replog: Replog) -> None:
    with fake_cluster(3) as nodes:
        hand_over_to(nodes, 3)
        nodes[1].status = {"may_be_copy": True}
        done = replog("leader", "transfer", "--endpoints", nodes[1].address)
    assert (done.code, nodes[0].questions, nodes[2].questions) == (3, [], [])
    assert "no peer has accepted" in done.err
    assert "voters up" not in done.err
