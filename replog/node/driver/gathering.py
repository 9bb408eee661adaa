"""Lets chosen slots gather for a moment where nobody waits for the state, so that several are applied in a row.

A follower hears that a slot is chosen together with the next one. Applied at once, each slot finds the processor's
caches cold, just when the leader needs a processor to answer. So a voter that follows a leader and has no client
applies once in ``gather_s``; a slot that comes after a pause is applied at once. What has gathered is applied in short
turns, since the next vote must not wait for all of it. A learner is there to be read, and lets nothing gather.

A reader that comes ends it; its first stale read may be answered between two of those turns.

Never: let anything gather at a leader, a candidate, or beside a client; change what is applied.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from typing import Final

from replog.paxos.ballot import BEFORE_LOG
from replog.paxos.replica import Replica

GATHERED_BYTES_MAX: Final = 128 * 1024
"""So much takes longer to apply than to begin with."""
SHORT_TURN_S: Final = 0.002
"""In the place of ``turn_s_max`` until what has gathered is applied."""


class Gathering:
    """See the top of the module.

    Parameters
    ----------
    clients: whoever is connected, as that changes.
    gather_s: seconds; 0: nothing gathers. Half a heartbeat at most, so that no round finds applying stalled.
    """

    def __init__(self, replica: Replica, clients: Collection[object], gather_s: float) -> None:
        self._replica = replica
        self._clients = clients
        self._gather_s = min(gather_s, replica.options.heartbeat_interval_s / 2)
        self._until_s = -math.inf
        self.through = BEFORE_LOG
        """The last slot that was left to wait."""

    @property
    def deadline_s(self) -> float:
        """When what waits needs a turn of its own; one that comes anyway is worth waiting for a little."""
        return self._until_s + self._gather_s / 2

    def goes_on(self, waiting_bytes: int, now_s: float) -> bool:
        """Whether what is chosen may wait; if not, it is applied now, and the next ones gather."""
        replica = self._replica
        is_early = now_s < self._until_s and waiting_bytes < GATHERED_BYTES_MAX
        if is_early and not self._clients and replica.standing.is_voting and replica.leader not in (None, replica.node):
            self.through = replica.chosen_through
            return True
        self._until_s = now_s + self._gather_s
        return False

    def end(self) -> None:
        """For good: the node stops, or the program that it lives in reads its state, and will again."""
        self._gather_s, self._until_s = 0.0, -math.inf
