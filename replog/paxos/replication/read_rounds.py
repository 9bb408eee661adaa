"""Groups linearizable reads into numbered rounds, for the leader (``read_index``) and for followers.

A round's reads are fixed when it begins, and its number is never reused. An answer to a round covers that round and all
earlier ones, because their reads had all begun before its request was sent. It never covers a later round.

Rounds overlap, so that a read does not wait a round trip for its round to begin.
"""

import math
from collections import deque
from typing import Final

from replog.paxos.effects import Refusal

ROUND_SPACING_S: Final = 0.0005
"""The pause before the next round, for each round in flight. A round trip of 100 ms thus holds 14 rounds, 7 ms apart.
"""


class ReadRounds[NoteT]:
    """The reads that wait for a round, and the unanswered rounds. Each round has a note of the caller's."""

    def __init__(self, reads_max: int) -> None:
        self._reads_max = reads_max
        self.count = 0
        """The number of reads, whether they wait or are in a round."""
        self.waiting: list[int] = []
        """The ids of the reads that the next round will confirm."""
        self.in_flight: deque[tuple[int, list[int], NoteT]] = deque()
        """The number, the reads and the note of each round, oldest first."""
        self.number = 0
        """The number of the newest round."""
        self._round_start_s = -math.inf
        """When the last round began."""

    def add(self, read_id: int) -> Refusal | None:
        if self.count >= self._reads_max:
            return Refusal.OVERLOADED
        self.count += 1
        self.waiting.append(read_id)
        return None

    @property
    def next_at_s(self) -> float:
        """The earliest time at which another round may begin."""
        return self._round_start_s + ROUND_SPACING_S * len(self.in_flight)

    def begin(self, note: NoteT, now_s: float) -> None:
        """Move the waiting reads into a new round."""
        self.number += 1
        self.in_flight.append((self.number, self.waiting, note))
        self.waiting = []
        self._round_start_s = now_s

    def finish(self, answered: int) -> list[tuple[tuple[int, ...], NoteT]]:
        """Remove the rounds that an answer to round ``answered`` covers, and return their reads and notes."""
        finished = []
        while self.in_flight and self.in_flight[0][0] <= answered <= self.number:
            _, reads, note = self.in_flight.popleft()
            self.count -= len(reads)
            finished.append((tuple(reads), note))
        return finished

    def clear(self) -> list[int]:
        """Remove all reads, and return them."""
        reads = [*reads for reads, _ in self.finish(self.number)] + self.waiting
        self.waiting = []
        self.count = 0
        return reads
