"""After a peer claims a disk rollback, the node stops voting until that peer answers at its known address (P9)."""

from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest
import trio.testing
from attrs import evolve
from structlog.testing import capture_logs

from replog.errors import SetBack
from replog.net.rpc import RpcResult, ask
from replog.node.disk_guards.disk_rollback_check import ASKED_EACH_S, TOLD_EACH_S, Ask, DiskRollbackCheck
from replog.node.driver.driver import Driver
from replog.node.driver.peer_handler import PeerHandler
from replog.node.event_log import SteadyLog
from replog.node.interface.address_book import Route
from replog.node.interface.events import Event, PeerOpened, WatermarkReported
from replog.node.server import log
from replog.paxos.ballot import NodeId, Slot
from replog.paxos.disk_rollback import EMPTY_WATERMARK, Watermark
from replog.wire.client_messages import NotLeader, Query, QueryAnswers, Status, StatusRequest
from replog.wire.status import NodeStatus, encode_status
from tests.certificates import cluster_certificates
from tests.polling import eventually
from tests.unit.node.drivers import DrivenNode, Drivers
from tests.unit.node.in_process_cluster import (
    CLUSTER,
    DEADLINE_S,
    MemoryLog,
    MemoryState,
    running_cluster,
    shorten_founder_wait,
)

N2 = NodeId(2)
LONG_S = 1e6
"""An uptime long enough to show that the peer has not restarted since its handshake."""


def rollback_check(node: DrivenNode, ask: Ask) -> DiskRollbackCheck:
    def deliver(event: Event) -> None:
        node.driver.put(event)
        node.turn()

    peers = node.driver.peer_handler
    return DiskRollbackCheck(
        node.driver.replica, peers.suspected_rollbacks, peers.address_book, SteadyLog(log), deliver, ask
    )


def higher_watermark(driver: Driver) -> Watermark:
    """Return a watermark which claims that the node once had one more slot than it has now."""
    had = driver.replica.watermark
    return Watermark(Slot(had.log_through + 1), had.promise, had.incarnation)


def test_a_node_with_a_suspected_rollback_does_not_vote_until_cleared() -> None:
    """A node with a suspected disk rollback does not vote, and resumes once the peer's answer clears the suspicion."""
    cluster = Drivers()
    leader = cluster.leader()
    silent, other = (node for node in cluster.nodes if node is not leader)
    other.is_partitioned = True
    silent.driver.put(PeerOpened(other.number, higher_watermark(silent.driver)))
    cluster.settle()
    chosen_through = leader.driver.replica.chosen_through
    leader.submit(b"a")
    cluster.settle()
    assert leader.driver.replica.chosen_through == chosen_through
    assert (silent.driver.replica.status().is_voting, silent.driver.peer_handler.problem) == (
        False,
        f"it may have lost data that it acknowledged to n{other.number}, and is verifying that",
    )
    cluster.clock.now_s += 1.0
    silent.driver.put(WatermarkReported(other.number, silent.driver.replica.watermark, uptime_s=0.0))
    cluster.settle()
    assert not silent.driver.replica.status().is_voting  # the peer has restarted, so it has forgotten its claim
    silent.driver.put(WatermarkReported(other.number, silent.driver.replica.watermark, LONG_S))
    cluster.until(lambda: leader.driver.replica.chosen_through > chosen_through)
    assert (silent.driver.replica.status().is_voting, silent.driver.peer_handler.problem) == (True, "")


@pytest.mark.parametrize("count", [1, 3])
def test_a_leader_with_a_suspected_rollback_steps_down(count: int) -> None:
    """A leader with a suspected disk rollback steps down, because a sole voter would otherwise keep committing."""
    cluster = Drivers(count=count)
    leader = cluster.leader()
    chosen_through = leader.driver.replica.chosen_through
    leader.driver.put(PeerOpened(NodeId(9), higher_watermark(leader.driver)))
    leader.submit(b"a")
    leader.request(Query(1, False, [b"total"]))
    cluster.settle()
    assert not leader.is_leading
    assert leader.driver.replica.chosen_through == chosen_through
    assert leader.received(NotLeader)
    assert not leader.received(QueryAnswers)
    cluster.clock.now_s += 5.0
    cluster.settle()
    assert not leader.is_leading
    leader.driver.put(
        WatermarkReported(NodeId(9), leader.driver.peer_handler.suspected_rollbacks[NodeId(9)].had, LONG_S)
    )
    cluster.wait_for_leader()
    assert leader.driver.replica.status().is_voting


def test_a_rollback_claim_is_compared_with_the_log_at_startup() -> None:
    """The claim is compared with the log at startup, because another peer may have resent the lost slots since."""
    cluster = Drivers()
    leader = cluster.leader()
    driver = next(node.driver for node in cluster.nodes if node is not leader)
    following = PeerHandler(
        driver.replica, {}, driver.peer_handler._peers, driver.peer_sender, driver.replica.change_members
    )
    leader.submit(b"a")
    cluster.settle()
    once = driver.replica.watermark
    following.on_opened(PeerOpened(leader.number, once), 1.0)
    following.on_opened(
        PeerOpened(leader.number, EMPTY_WATERMARK), 2.0
    )  # the peer restarted before the claim was verified
    assert following.suspected_rollbacks
    with pytest.raises(SetBack, match="its log had reached slot"):
        following.on_watermark_reported(WatermarkReported(leader.number, once, LONG_S), 3.0)


HEARD: dict[str, dict[str, Any]] = {
    "more slots": {"heard": {"n1": 9}},
    "a later ballot": {"heard": {"n1": 0}, "promised": {"n1": "9.n3"}},
    "no more": {"heard": {"n1": 0}, "promised": {"n1": "0.n0"}},
    "a release that does not say": {},
}


@pytest.mark.parametrize("heard", HEARD)
async def test_the_rollback_query_is_retried_until_the_peer_itself_answers(
    heard: str, autojump_clock: trio.testing.MockClock
) -> None:
    """The node queries each known address of the peer until the peer itself answers.

    No reply, a malformed reply and another node's reply do not count. The node logs one warning.
    """
    node = Drivers()[1]
    node.driver.peer_handler.address_book.routes[N2] = Route(("left:1", "n2:1"))
    node.driver.put(PeerOpened(N2, higher_watermark(node.driver)))
    node.turn()
    status = NodeStatus(node="n2", cluster_id="", uptime_s=LONG_S, **HEARD[heard])
    answers = [None, Status(1, b"{"), Status(1, encode_status(evolve(status, node="n3"))), None]

    async def ask(address: str) -> RpcResult[Status]:
        assert node.driver.peer_handler.suspected_rollbacks
        if address == "left:1":
            return answer_from(address, None)
        assert address == "n2:1"
        return answer_from(address, answers.pop(0) if answers else Status(1, encode_status(status)))

    ends = heard in ("more slots", "a later ballot")
    with capture_logs() as lines, trio.move_on_after(5.5 * ASKED_EACH_S):
        with pytest.raises(ExceptionGroup) if ends else nullcontext() as raised:
            await rollback_check(node, ask).run()
        assert raised is None or raised.group_contains(SetBack)
    assert [(line["peer"], line["reason"]) for line in lines if line["event"] == "memory_doubted"] == [
        ("n2", "left:1: connection refused; n2:1: connection refused")
    ]
    assert not answers
    assert bool(node.driver.peer_handler.suspected_rollbacks) == ends  # a confirmed rollback is never cleared


def answer_from(address: str, reply: Status | None) -> RpcResult[Status]:
    return RpcResult(address=address, welcome=None, reply=reply, problem="" if reply else "connection refused")


async def fail_if_called(address: str) -> RpcResult[Status]:
    raise AssertionError(address)


async def test_operator_advice_is_logged_if_the_peer_has_no_known_address(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """If the node has no address for the peer, it logs advice for the operator once every ``TOLD_EACH_S``.

    This happens when all members that the node knew were replaced after its disk was copied.
    """
    node = Drivers()[1]
    node.driver.put(PeerOpened(NodeId(9), higher_watermark(node.driver)))
    node.turn()
    with capture_logs() as lines, trio.move_on_after(1.5 * TOLD_EACH_S):
        await rollback_check(node, fail_if_called).run()
    assert [(line["peer"], line["reason"], "`replog rejoin DIR`" in line["next"]) for line in lines] == 2 * [
        ("n9", "no address is known for this peer", True)
    ]
    assert node.driver.peer_handler.problem == (
        "it may have lost data that it acknowledged to n9, and has no address of n9 to verify that"
    )


def test_an_authenticated_peers_rollback_claim_needs_no_verification() -> None:
    """A claim from an authenticated peer needs no check, which would be impossible if all peers were replaced."""
    driver = Drivers()[1].driver
    with pytest.raises(SetBack, match="lost data that it acknowledged to n9"):
        driver.peer_handler.on_opened(PeerOpened(NodeId(9), higher_watermark(driver), is_proved=True), 0.0)


@pytest.mark.slow
async def test_a_rollback_claim_over_tls_stops_the_node_immediately(tmp_path: Path) -> None:
    """TLS authenticates the peer that makes the claim, so a node whose disk was rolled back stops at once."""
    certificates = cluster_certificates(tmp_path / "certificates", CLUSTER.hex())
    async with running_cluster(tmp_path, tls=certificates) as cluster:
        leader, member = await cluster.leader(), (await cluster.followers())[0]
        peers = leader.node.replica.peers
        await eventually(lambda: peers.remembered(member.number, b"").log_through, "the leader has heard what it has")
        await member.stop()
        member.log, member.state = MemoryLog(member.number, member.node.replica.membership), MemoryState()
        member.new_node().rollback_check._ask = fail_if_called
        await member.run()
        assert isinstance(await member.ended(), SetBack)


@pytest.mark.slow
async def test_the_status_distinguishes_a_suspected_rollback_from_a_damaged_disk(tmp_path: Path) -> None:
    """The status marks a suspected rollback, so that an operator does not recover a node that may be healthy."""
    async with running_cluster(tmp_path, count=1) as cluster:
        node = (await cluster.leader()).node
        assert not node.status().is_doubted
        node.put_and_run_turn(PeerOpened(NodeId(9), higher_watermark(node.driver)))
        status = node.status()
        assert (status.is_doubted, status.is_voting, status.role) == (True, False, "follower")


@pytest.mark.slow
async def test_the_rollback_query_needs_no_read_role(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The rollback query needs no read role, because a node without TLS has no identity to grant that role to."""
    shorten_founder_wait(monkeypatch)
    async with running_cluster(tmp_path, count=2, starts=False) as cluster:
        for member in cluster.members:
            member.config = evolve(member.config, access={"anonymous": ["write"]})
            await member.start()
        await cluster.leader()
        answer = await cluster[1].node.rollback_check._ask(cluster[2].address)
        assert cluster[1].node.rollback_check._watermark_from(N2, answer) is not None
        whole = await ask(cluster[2].address, StatusRequest(1), Status, timeout_s=DEADLINE_S)
        assert whole.problem.startswith("anonymous lacks the role read")
