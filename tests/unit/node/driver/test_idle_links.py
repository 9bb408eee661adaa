"""Both ends close and reopen a peer connection on which nothing arrives."""

import socket
from pathlib import Path

import attrs
import pytest
import trio
from structlog.testing import capture_logs

from replog.net.link import Link
from replog.node.driver.peer_handler import SilentLinks
from replog.paxos.ballot import NodeId, Slot
from replog.paxos.messages import Message, SnapshotChunk
from replog.wire.codec import Hello, Kind, Welcome, decode_payload, encode_frame
from tests.polling import eventually
from tests.unit.node.in_process_cluster import DEADLINE_S, ROOT_HOST, Member, running_cluster
from tests.unit.node.transport.test_transport import ANYTHING, hello_of, is_dropped, say_hello

N2, N3 = NodeId(2), NodeId(3)
ROUNDS_MAX = 5


@attrs.define
class Links:
    """A fake ``ports.PeerPort`` that records which connections were closed."""

    received: dict[NodeId, int]
    closed: list[NodeId] = attrs.field(factory=list)

    def send(self, peer: NodeId, messages: list[Message]) -> None:
        raise AssertionError("nothing is said")

    def bytes_received(self, peer: NodeId) -> int:
        return self.received[peer]

    def reset(self, peer: NodeId) -> None:
        self.closed.append(peer)


class NullEventLog:
    """An ``EventLog`` that discards all events."""

    def info(self, event: str, **facts: object) -> None: ...

    def warning(self, event: str, **facts: object) -> None: ...


def rounds_until_closed(links: Links, role: SilentLinks, first: int = 1) -> int:
    """Report silent heartbeat rounds for n2 until its connection is closed, and return the last round's number."""
    for rounds in range(first, first + 50):
        role.on_silence(N2, rounds)
        if links.closed:
            return rounds
    raise AssertionError("never closed")


def test_a_silent_connection_is_closed_after_the_round_limit() -> None:
    """Counting starts at the end of the first silent round, because the bytes received during it are unknown."""
    links = Links({N2: 700})
    assert rounds_until_closed(links, SilentLinks(links, ROUNDS_MAX, NullEventLog())) == 1 + ROUNDS_MAX
    assert links.closed == [N2]


def test_incoming_bytes_keep_a_connection_open_without_a_complete_heartbeat() -> None:
    """A connection that still receives bytes is not silent, because a heartbeat may be behind a large message."""
    links = Links({N2: 0})
    role = SilentLinks(links, ROUNDS_MAX, NullEventLog())
    for rounds in range(1, 100):
        links.received[N2] += rounds % (ROUNDS_MAX - 1) == 0
        role.on_silence(N2, rounds)
    assert not links.closed
    assert rounds_until_closed(links, role, 100) < 100 + ROUNDS_MAX


def test_silence_is_tracked_separately_for_each_peer() -> None:
    """Silence is tracked separately for each peer's connection."""
    links = Links({N2: 0, N3: 0})
    role = SilentLinks(links, ROUNDS_MAX, NullEventLog())
    for rounds in range(1, 2 + ROUNDS_MAX):
        links.received[N3] += 1
        role.on_silence(N3, rounds)
        role.on_silence(N2, rounds)
    assert links.closed == [N2]


def test_the_round_count_restarts_with_each_period_of_silence() -> None:
    """The count restarts with each period of silence, even if the byte count is unchanged, as after a reconnect."""
    links = Links({N2: 40})
    role = SilentLinks(links, ROUNDS_MAX, NullEventLog())
    for _ in range(5):
        for rounds in range(1, 1 + ROUNDS_MAX):
            role.on_silence(N2, rounds)
    assert not links.closed


def test_silence_of_a_peer_without_a_connection_closes_nothing() -> None:
    """A peer without a connection is already being dialed or awaited, so there is nothing to reset."""
    links = Links({N2: -1})
    role = SilentLinks(links, ROUNDS_MAX, NullEventLog())
    for rounds in range(1, 100):
        role.on_silence(N2, rounds)
    assert not links.closed


# --- over sockets ---


async def listener_at(member: Member) -> trio.SocketListener:
    (listener,) = await trio.open_tcp_listeners(member.port, host=ROOT_HOST)
    return listener


async def accepted(listener: trio.SocketListener, member: Member) -> Link:
    """Accept the next peer connection in the member's place, complete the handshake, and send nothing more."""
    with trio.fail_after(DEADLINE_S):
        stream = await listener.accept()
    plain = socket.socket(fileno=stream.socket.detach())
    link = Link(plain, ANYTHING)
    with trio.fail_after(DEADLINE_S):
        ((kind, payload), *_) = await link.receive()
    assert kind is Kind.HELLO
    if not decode_payload(kind, payload, Hello).node:  # a founder's status request, not a peer link
        link.close()
        return await accepted(listener, member)
    own = hello_of(member)
    welcome = Welcome(own.cluster, own.node, own.incarnation, terms=own.terms, profile=own.profile)
    link.write(encode_frame(Kind.WELCOME, welcome))
    return link


@pytest.mark.slow
async def test_the_dialing_node_closes_a_silent_connection_and_redials(tmp_path: Path) -> None:
    """n1 dials n3, which completes every handshake and then stays silent."""
    async with running_cluster(tmp_path, starts=False, node={"silent_rounds_max": ROUNDS_MAX}) as cluster:
        listener = await listener_at(cluster[3])
        with capture_logs() as lines:
            await cluster[1].start()
            first = await accepted(listener, cluster[3])
            assert await is_dropped(first)
            second = await accepted(listener, cluster[3])
            await eventually(lambda: cluster[1].node.transport.peers_connected == {N3})
        assert {line["peer"] for line in lines if line["event"] == "peer_silent"} == {"n3"}
        assert cluster[1].node.transport.counts["peer_links_reset"] == 1
        second.close()
        await listener.aclose()


@pytest.mark.slow
async def test_the_accepting_node_closes_a_silent_connection(tmp_path: Path) -> None:
    """Otherwise a half-open connection would keep buffering messages for a peer that is gone."""
    async with running_cluster(tmp_path, starts=False, node={"silent_rounds_max": ROUNDS_MAX}) as cluster:
        await cluster[3].start()
        link, _ = await say_hello(cluster[3], hello_of(cluster[1]))
        assert await is_dropped(link)
        await eventually(lambda: not cluster[3].node.transport.peers_connected)


@pytest.mark.slow
async def test_a_connection_stays_open_while_a_large_frame_arrives_slowly(tmp_path: Path) -> None:
    """The connection stays open while bytes arrive, although no message is completed for many heartbeat rounds."""
    async with running_cluster(tmp_path, starts=False, node={"silent_rounds_max": ROUNDS_MAX}) as cluster:
        await cluster[3].start()
        link, _ = await say_hello(cluster[3], hello_of(cluster[1]))
        frame = encode_frame(Kind.PEER, [SnapshotChunk(bytes(16), Slot(1), 0, False, 10_000, bytes(10_000))])
        election = cluster[3].node.replica._election
        ends_at, sent = election.round + 4 * ROUNDS_MAX, 0
        while election.round < ends_at:
            assert link.write(frame[sent : sent + 1])
            sent += 1
            await trio.sleep(0.01)
        assert cluster[3].node.transport.counts["peer_links_reset"] == 0
        link.close()
