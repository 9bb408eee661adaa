"""Matching snapshot chunks to their requests when messages are lost."""

import pytest

from replog.paxos.ballot import Slot
from replog.paxos.catch_up.snapshot_fetch import Transfer
from replog.paxos.messages import SnapshotChunk
from replog.paxos.shared.peers import Peer
from tests.unit.paxos.build import N2


def chunk(snapshot: bytes, position: int) -> SnapshotChunk:
    return SnapshotChunk(snapshot, Slot(9), position, 0, False, b"data")


@pytest.fixture
def transfer() -> Transfer:
    """Return a transfer that sent its first request twice, got one answer, and has requested the second chunk."""
    transfer = Transfer(Peer(N2), 0.25)
    transfer.want_next(0.0)
    transfer.on_no_answer()
    transfer.take(chunk(b"first", 0), 1.0)
    transfer.position, transfer.is_storing = 4, False
    transfer.want_next(1.0)
    return transfer


def test_a_late_reply_to_a_repeated_request_does_not_restart_the_transfer(transfer: Transfer) -> None:
    """The sender may open another snapshot for a repeated request. Accepting that would restart the transfer."""
    assert not transfer.is_next(chunk(b"other", 0))
    assert transfer.is_next(chunk(b"first", 4))


def test_a_new_snapshot_is_accepted_after_a_timeout(transfer: Transfer) -> None:
    """After a timeout, the sender may have closed the old snapshot. Waiting for that one would never end."""
    transfer.on_no_answer()
    assert transfer.is_next(chunk(b"other", 0))
