"""Reads that wait for a client which does not read its replies block no other client."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, cast

import pytest

from replog.node.clients.position import NodePosition
from replog.node.clients.quotas import MemoryQuota
from replog.node.clients.reads import ANSWERS_BYTES_MAX, ClientReads
from replog.node.interface.authorization import ConnectedClient
from replog.node.interface.client_link import ClientLink
from replog.wire.client_messages import Query

COUNT = 1_000


class Link:
    """A fake connection whose count of unsent bytes the test controls."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.unsent_bytes, self.write_buffer_bytes_max = 0, 2**26


class FakeConnections:
    """A fake of the node's client connections that records replies and counts the calls of ``is_here``."""

    def __init__(self) -> None:
        self.looked = 0
        self.told: list[tuple[Link, int]] = []
        self._said: list[tuple[Link, int]] = []

    def is_here(self, link: Link) -> bool:
        self.looked += 1
        return True

    def say(self, link: Link, message: Any, weight_bytes: int = 0) -> None:
        self.told.append((link, message.first_id))
        self._said.append((link, weight_bytes))

    def send(self) -> None:
        """Add the replies to their connections' unsent bytes, as happens at the end of a driver iteration."""
        for link, weight_bytes in self._said:
            link.unsent_bytes += weight_bytes
        self._said.clear()

    def attempt(self, link: Link, serve: Callable[..., int], *arguments: object) -> int:
        return serve(*arguments)


class Position:
    applied_through = 1
    can_answer = True
    applier = SimpleNamespace(refutation=None, is_stateless=False, applied_through=0)


def new_reads(connections: Any, quota: MemoryQuota) -> ClientReads:
    return ClientReads(
        cast("NodePosition", Position()),
        quota,
        send=connections.say,
        redirect=lambda _link: None,
        attempt=connections.attempt,
        is_connected=connections.is_here,
    )


def submit_reads(reads: ClientReads, link: Link, count: int) -> None:
    caller = ConnectedClient(cast("ClientLink", link), "", frozenset())
    for number in range(count):
        reads.answer_soon(caller, Query(number, True, [b"x"]))


def answer(reads: ClientReads, connections: FakeConnections) -> bool:
    """Answer reads for one driver iteration. Each answer takes a quarter of a connection's limit of unsent bytes."""
    is_more = reads.answer(lambda *_: (bytes(ANSWERS_BYTES_MAX // 4), False), lambda: False)
    connections.send()
    return is_more


@pytest.mark.slow
def test_reads_of_a_blocked_connection_are_not_rescanned() -> None:
    """Scanning all reads of a blocked connection in each driver iteration would delay every client's commands."""
    connections, kept = FakeConnections(), MemoryQuota(2**26, 65_536)
    reads = new_reads(connections, kept)
    slow, other = Link(1), Link(2)
    submit_reads(reads, slow, COUNT)
    answer(reads, connections)
    assert connections.told == [(slow, number) for number in range(4)]
    connections.looked = 0
    for _ in range(10):
        assert not reads.are_ready()
        submit_reads(reads, other, 1)
        assert not answer(reads, connections)
        assert connections.told.pop() == (other, 0)
        other.unsent_bytes = 0
    assert connections.looked == 10

    while len(connections.told) < COUNT:
        slow.unsent_bytes = 0
        assert reads.are_ready()
        answer(reads, connections)
    assert connections.told == [(slow, number) for number in range(COUNT)]
    assert connections.looked < 3 * COUNT
    assert kept.bytes == 0


def test_closing_a_connection_releases_the_quota_of_its_unanswered_reads() -> None:
    """Closing a connection immediately releases the quota of its unanswered reads."""
    connections, kept = FakeConnections(), MemoryQuota(2**26, 65_536)
    reads = new_reads(connections, kept)
    slow = Link(1)
    submit_reads(reads, slow, COUNT)
    answer(reads, connections)
    assert kept.bytes > 0
    reads.forget(cast("ClientLink", slow))
    assert kept.bytes == 0
    assert not reads.are_ready()
