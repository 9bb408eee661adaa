"""The order and the limits in which snapshot chunks are served."""

from typing import Any, cast

from replog.node.interface.state_store_jobs import SendPiece
from replog.node.state_jobs.snapshot_requests import SAVERS_MAX, SnapshotRequests
from replog.paxos.ballot import NodeId
from replog.paxos.effects import SendChunk

PEER = NodeId(2)


def saver(name: str) -> Any:
    return cast(Any, name)  # a link is only compared here


def taken(askers: SnapshotRequests) -> list[tuple[object, int]]:
    found = []
    while askers.waiting:
        asked = askers.take()
        found.append((asked.target, asked.position))
    return found


def test_a_requesters_second_request_waits_behind_other_requesters() -> None:
    askers = SnapshotRequests()
    for position in (0, 10):
        askers.add(SendPiece(saver("a"), b"s", position))
    askers.add(SendChunk(PEER, b"s", 5))
    assert taken(askers) == [("a", 0), (PEER, 5), ("a", 10)]


def test_newer_requests_replace_a_requesters_older_ones(monkeypatch: Any) -> None:
    monkeypatch.setattr("replog.node.state_jobs.snapshot_requests.SAVER_ASKS_MAX", 2)
    askers = SnapshotRequests()
    for position in (0, 10, 10, 20):
        askers.add(SendPiece(saver("a"), b"s", position))
        askers.add(SendChunk(PEER, b"s", position))
    assert taken(askers) == [("a", 10), (PEER, 20), ("a", 20)]


def test_the_oldest_backup_requests_are_dropped_at_the_limit() -> None:
    askers = SnapshotRequests()
    askers.add(SendChunk(PEER, b"s", 0))
    for number in range(SAVERS_MAX + 3):
        askers.add(SendPiece(saver(f"{number}"), b"s", 0))
    assert [target for target, _ in taken(askers)] == [PEER, *(f"{number}" for number in range(3, SAVERS_MAX + 3))]


def test_an_unfinished_request_is_requeued_at_the_back() -> None:
    """An unfinished request is requeued at the back, unless its node has sent a newer request meanwhile."""
    askers = SnapshotRequests()
    askers.add(SendPiece(saver("a"), b"s", 0))
    askers.add(SendChunk(PEER, b"s", 0))
    askers.put_off(saver("b"), b"s", 2**62)
    askers.put_off(PEER, b"s", 2**62)
    assert taken(askers) == [("a", 0), (PEER, 0), ("b", 2**62)]


def test_a_returned_request_goes_first_unless_it_was_superseded() -> None:
    askers = SnapshotRequests()
    askers.add(SendPiece(saver("a"), b"", 0))
    asked = askers.take()
    askers.add(SendChunk(PEER, b"s", 0))
    askers.give_back(asked)
    assert taken(askers) == [("a", 0), (PEER, 0)]
    askers.add(SendPiece(saver("a"), b"s", 7))
    askers.give_back(asked)
    assert taken(askers) == [("a", 7)]
