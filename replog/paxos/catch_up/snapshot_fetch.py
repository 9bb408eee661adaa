"""A state on its way here, one chunk at a time: what has come, what is wanted next, and how long an answer may take.

A chunk may need seconds, over a slow link or from a slow disk. Whoever asks for it again too soon has it sent twice,
which makes a slow link slower, and whoever gives up too soon never gets a state at all. So an answer may take twice as
long as the last one did, and each time that none came, twice as long again.

Never: hold a chunk; ask by itself.
"""

from __future__ import annotations

from typing import Final

import attrs

from replog.paxos.ballot import BEFORE_LOG, Slot
from replog.paxos.messages import FetchSnapshot, SnapshotChunk
from replog.paxos.shared.peers import Peer

WAITS_MAX: Final = 32
"""No answer is waited for longer than so many of the shortest waits: a sender lets go of a snapshot that nobody asks
for."""


@attrs.define(eq=False)
class Transfer:
    """From one peer.

    ``wait_min_s``: no answer may take less than that.
    """

    peer: Peer
    wait_min_s: float
    wait_s: float = attrs.field(default=attrs.Factory(lambda self: self.wait_min_s, takes_self=True))
    snapshot: bytes = b""
    applied_through: Slot = BEFORE_LOG
    position: int = 0
    is_storing: bool = False
    failures: int = 0
    _wanted_since_s: float = 0.0
    _late_count: int = 0
    """Answers that may come still, to a question that was asked again: each may begin another snapshot."""

    def go_on(self, peer: Peer) -> Transfer:
        """After it was given up: the same peer goes on where it was, another one is given as much time."""
        if peer is not self.peer:
            return Transfer(peer, self.wait_min_s, self.wait_s)
        self.failures = 0
        return self

    def want_next(self, now_s: float) -> FetchSnapshot:
        """The question for the next chunk, asked for the first time."""
        self._wanted_since_s = now_s
        return self.question

    @property
    def question(self) -> FetchSnapshot:
        return FetchSnapshot(self.snapshot, self.position)

    def on_no_answer(self) -> None:
        """Nothing came for a whole wait, so nothing late is under way any more."""
        self.failures += 1
        self._late_count = 0
        self._wait_for(2 * self.wait_s)

    def on_link_closed(self) -> None:
        """Nothing is under way any more, so how long it took says nothing; also while a piece is being stored."""
        self.failures += 1
        self.wait_s = self.wait_min_s
        self._late_count = 0

    def is_next(self, chunk: SnapshotChunk) -> bool:
        """Whether it is what was asked for; a sender that lost the snapshot begins another one at position 0."""
        is_other = chunk.snapshot != self.snapshot
        if is_other and self._late_count:
            self._late_count -= 1
            return False
        return not self.is_storing and chunk.position == (0 if is_other else self.position)

    def take(self, chunk: SnapshotChunk, now_s: float) -> None:
        """It is on its way to the disk."""
        self.snapshot, self.applied_through, self.position = chunk.snapshot, chunk.applied_through, chunk.position
        self.is_storing = True
        self._late_count, self.failures = self.failures, 0
        self._wait_for(2 * (now_s - self._wanted_since_s))

    def _wait_for(self, wait_s: float) -> None:
        self.wait_s = min(max(wait_s, self.wait_min_s), WAITS_MAX * self.wait_min_s)
