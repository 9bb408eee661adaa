"""Below cluster version 17, a rejected command gives the same digest on every replica, whatever its rejection contains.

Two classes that reject differently stand for two replicas, or for one node before and after a deploy.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import msgspec
import pytest

import replog
from replog.apply.applier import Applier
from replog.apply.deploys.versions import CLUSTER_VERSION_10, CLUSTER_VERSION_11
from replog.apply.execution import command_loop
from replog.apply.limits import FAILURE_BYTES_MAX, OFFSET_BITS, REPLIES_PIECE_BYTES, REPLY_BYTES_MAX
from replog.apply.metadata import SESSION_PREFIX
from replog.apply.outcomes import Replies
from replog.apply.sessions import session_table
from replog.apply.sessions.rejection_limits import SLOT_UNCOUNTED_BYTES_MAX
from replog.apply.submission_format import ActivateCluster, Commands, FoundCluster, OpenSession
from replog.paxos.ballot import Slot
from replog.paxos.values import Batch, encode_value
from replog.service.calls.method_lookup import method_of
from replog.storage.state.memory_store import MemoryStateStore
from replog.testing import Sandbox
from replog.wire.codec import FRAME_BYTES_MAX

KEY = b"k" * 16
SESSION = 1 << OFFSET_BITS


class Unknown(replog.Rejected):
    def __init__(self, detail: object) -> None:
        super().__init__("unknown")
        self.detail = detail


class Shop(replog.Service):
    stock = replog.Table[str, int]()

    def refuse(self) -> None:
        raise replog.Rejected("unknown items: {'tea', 'jam'}")

    @replog.command
    def put(self, item: str) -> str:
        self.stock[item] = 1
        return item

    @replog.command
    def order(self) -> None:
        self.stock["ordered"] = 1
        self.after(timedelta(0), self.put, "ordered")
        self.refuse()

    @replog.command
    def order_twice(self) -> None:
        self.put("first")
        self.order()

    @replog.command
    def order_later(self) -> None:
        self.after(timedelta(0), self.order)

    @replog.query
    def price(self) -> None:
        self.refuse()

    @replog.command
    def try_order(self) -> str:
        try:
            self.refuse()
        except replog.Rejected as rejection:
            return str(rejection)
        return ""


def raising(make: Callable[[], Exception | None]) -> Shop:
    class Other(Shop):
        def refuse(self) -> None:
            if error := make():
                raise error

    return Other()


OTHERS: dict[str, Callable[[], Exception]] = {
    "text": lambda: replog.Rejected("unknown items: {'jam', 'tea'}"),
    "address": lambda: replog.Rejected(repr(object())),
    "class and attribute": lambda: Unknown(["jam", "tea"]),
    "long": lambda: replog.Rejected("x" * 2 * FAILURE_BYTES_MAX),
    "not encodable": lambda: Unknown(object()),
    "failure": lambda: KeyError("tea"),
}


def request(method: Any, *args: Any) -> bytes:
    return method_of(method).encode_call(args, {})


PUT, ORDER = request(Shop.put, "tea"), request(Shop.order)


class Node:
    """An applier with one session, whose client acknowledges no reply."""

    def __init__(self, machine: Shop, cluster_version: int = CLUSTER_VERSION_11) -> None:
        self.store = MemoryStateStore()
        self.applier = Applier(machine, self.store)
        self.sequence = 1
        self.slot(FoundCluster(cluster_version, 1), OpenSession(KEY))

    def slot(self, *entries: msgspec.Struct) -> list[Replies]:
        value = encode_value(Batch(1, [msgspec.msgpack.encode(entry) for entry in entries]))
        self.outcomes = self.applier.apply(Slot(self.applier.applied_through + 1), value)
        return [message for key, message, _ in self.outcomes if key == KEY and isinstance(message, Replies)]

    def submit(self, *payloads: bytes) -> list[Replies]:
        self.sequence += len(payloads)
        return self.retry(self.sequence - len(payloads), *payloads)

    def retry(self, sequence: int, *payloads: bytes) -> list[Replies]:
        return self.slot(Commands(SESSION, sequence, 1, list(payloads), KEY))

    def restart(self, machine: Shop) -> None:
        assert self.applier.begin_flush()
        self.applier.flush()
        self.applier.end_flush()
        self.applier = Applier(machine, self.store)


@pytest.mark.parametrize("other", OTHERS)
@pytest.mark.parametrize("method", [Shop.order, Shop.order_twice, Shop.order_later, Shop.price])
def test_the_digest_does_not_depend_on_a_rejection(method: Any, other: str) -> None:
    """The rejection comes from a command, a nested command, a timer, or a query that was submitted as a command."""
    nodes = Node(Shop()), Node(raising(OTHERS[other]))
    for node in nodes:
        node.submit(PUT, request(method), PUT)
        node.submit(PUT)
        assert node.applier.summary().timers_pending == 0
    assert nodes[0].applier.digest == nodes[1].applier.digest


def test_the_digest_shows_whether_a_command_was_rejected() -> None:
    nodes = Node(Shop()), Node(raising(lambda: None))
    for node in nodes:
        node.submit(request(Shop.price))
    assert nodes[0].applier.digest != nodes[1].applier.digest


def test_the_result_after_a_rejection_is_compared() -> None:
    """A command that catches a rejection has an ordinary result, and so does the next command of a submission."""
    nodes = Node(Shop()), Node(raising(OTHERS["text"]))
    for node in nodes:
        node.submit(ORDER, request(Shop.try_order))
    assert nodes[0].applier.digest != nodes[1].applier.digest


@pytest.mark.parametrize("first", [1, 2, 3])
def test_a_retry_after_a_restart_with_other_wording_gets_the_stored_rejection(first: int) -> None:
    payloads = PUT, PUT, ORDER, PUT
    nodes = Node(Shop()), Node(raising(OTHERS["long"]))
    for node in nodes:
        (replies,) = node.submit(*payloads)
        node.restart(raising(OTHERS["text"]))
        (again,) = node.retry(first, *payloads[first - 1 :])
        assert (again.replies, again.failed) == (replies.replies[first - 1 :], [])
    assert nodes[0].applier.digest == nodes[1].applier.digest


@pytest.mark.slow
@pytest.mark.parametrize(("size", "count"), [(REPLIES_PIECE_BYTES, 20), (REPLY_BYTES_MAX, 2), (5000, 1100)])
def test_the_size_of_a_rejection_decides_neither_which_commands_run_nor_their_groups(size: int, count: int) -> None:
    nodes = Node(Shop()), Node(raising(lambda: replog.Rejected("x" * size)))
    groups = [[len(group.replies) for group in node.submit(*[ORDER] * count, PUT)] for node in nodes]
    assert groups[0] == groups[1]
    assert sum(groups[0]) == count + 1
    assert nodes[0].applier.digest == nodes[1].applier.digest


def test_a_caller_gets_a_large_rejection_whole() -> None:
    detail = b"x" * (REPLY_BYTES_MAX - 1000)
    with pytest.raises(Unknown) as caught:
        Sandbox(raising(lambda: Unknown(detail))).call(Shop.order)
    assert caught.value.detail == detail


def test_rejections_beyond_the_limit_of_a_slot_become_failures(monkeypatch: pytest.MonkeyPatch) -> None:
    assert SLOT_UNCOUNTED_BYTES_MAX + REPLIES_PIECE_BYTES + 2 * REPLY_BYTES_MAX < FRAME_BYTES_MAX
    monkeypatch.setattr(command_loop, "SLOT_UNCOUNTED_BYTES_MAX", 25_000)
    small, large = Node(Shop()), Node(raising(lambda: replog.Rejected("x" * 11_000)))
    for _slot in range(2):
        assert [replies.failed for replies in small.submit(*[ORDER] * 4)] == [[]]
        (replies,) = large.submit(*[ORDER] * 4)
        assert replies.failed == [2, 3]
        assert b"was rejected" in replies.replies[2]
        ((_, _, size_bound),) = large.outcomes
        assert sum(map(len, replies.replies)) <= size_bound
    assert small.applier.digest == large.applier.digest


@pytest.mark.parametrize("is_restarted", [False, True])
def test_the_session_table_drops_the_oldest_large_rejections(
    monkeypatch: pytest.MonkeyPatch, is_restarted: bool
) -> None:
    monkeypatch.setattr(session_table, "KEPT_UNCOUNTED_BYTES_MAX", 25_000)
    machines = Shop(), raising(lambda: replog.Rejected("x" * 11_000))
    small, large = nodes = [Node(machine) for machine in machines]
    sent = []
    for node, machine in zip(nodes, machines, strict=True):
        sent = node.submit(PUT, ORDER) + node.submit(PUT, ORDER)
        if is_restarted:
            node.restart(machine)
        sent += node.submit(PUT, ORDER)
    assert [replies.failed for replies in sent] == [[], [], []]
    assert [replies.failed for replies in small.retry(1, *[PUT, ORDER] * 3)] == [[], [], []]
    dropped, *kept = large.retry(1, *[PUT, ORDER] * 3)
    assert (dropped.replies[0], dropped.failed, kept) == (sent[0].replies[0], [1], sent[1:])
    assert len(dropped.replies[1]) <= FAILURE_BYTES_MAX
    assert small.applier.digest == large.applier.digest


def test_below_cluster_version_11_a_rejection_is_an_ordinary_reply() -> None:
    """The expected values were computed by release 0.2."""
    node = Node(Shop(), CLUSTER_VERSION_10)
    (replies,) = node.submit(PUT, ORDER, request(Shop.order_later), request(Shop.price))
    node.retry(2, ORDER)
    node.restart(Shop())
    ((_, stored),) = node.store.scan_records(SESSION_PREFIX)
    found = node.applier.digest.hex(), hashlib.sha256(stored).hexdigest()[:32]
    assert found == ("e4906a9c4cd97d3cfb7e381920f6a0b5", "695c4cc89d5c2064b9c9d3ea1e9a7ed3")
    assert replies.replies == Node(Shop()).submit(PUT, ORDER, request(Shop.order_later), request(Shop.price))[0].replies


@pytest.mark.parametrize("is_restarted", [False, True])
def test_the_activation_of_cluster_version_11_ends_the_comparison(is_restarted: bool) -> None:
    machines = Shop(), raising(OTHERS["text"])
    nodes = [Node(machine, CLUSTER_VERSION_10) for machine in machines]
    for node, machine in zip(nodes, machines, strict=True):
        node.submit(PUT)
        node.slot(ActivateCluster(CLUSTER_VERSION_11))
        if is_restarted:
            node.restart(machine)
        node.submit(ORDER)
    assert nodes[0].applier.digest == nodes[1].applier.digest
