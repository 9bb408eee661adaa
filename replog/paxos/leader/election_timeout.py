"""The election timeout, which decides whether the leader has failed.

A follower awaits a sign of its leader in each heartbeat round. A leader or a candidate awaits a sign of its quorum. A
round without that sign is *missed*. The timeout counts rounds, so a pause of this node adds only one.

By default, a round lasts 0.1 s. A follower or a candidate waits for 3 missed rounds, and a leader for 10.

While several voters pause, the timeout begins with an *extra wait*, whose length ``pause_tracker`` derives. It runs by
the clock from the last timely answer. A reply is *timely* if its heartbeat is younger than the configured election
timeout.

After the leader's connection has closed, the node is *suspicious*: its rounds are short, and it may campaign before the
timeout has expired. In those rounds, only replies to new requests count. A neighbour with a live leader ends them.
"""

import enum
import math

from replog.paxos.options import PaxosOptions

from .failure_detector import QUARTERS


class Verdict(enum.Enum):
    """The state of the awaited leader or quorum, for a timeout of some number of rounds."""

    LIVE = enum.auto()
    """It gave a sign in the last round, or an extra wait excuses its silence until the timeout's last round."""
    WAITING = enum.auto()
    """It is silent without an excuse, but the timeout is still running."""
    EXPIRED = enum.auto()
    """It has missed that many rounds. After an extra wait, as many heartbeat intervals have passed too."""


class ElectionTimeout:
    """Turns the events that ``Election`` reports into a ``Verdict``.

    ==============================================  ==================  ==============================================
    Event                                           Method              Effect
    ==============================================  ==================  ==============================================
    A round shows a live leader or quorum           ``reset``           LIVE, and the suspicion ends.
    This node promises a ballot or wins its own     ``reset``           The same.
    A round shows neither                           ``miss_round``      WAITING, and EXPIRED after enough of them.
    The awaited nodes are connected but silent      ``excuse_silence``  LIVE for the extra wait, if voters pause.
    They answer in time, or a new ballot begins     ``on_answered``     The extra wait starts again.
    The leader disconnects or loses its vote        ``suspect``         Suspicious, and no extra wait applies.
    A suspicion has lasted one configured timeout   ``miss_round``      The suspicion ends, and the count goes on.
    This node's ballot fails                        ``expire_soon``     One more missed round completes the count.
    ==============================================  ==================  ==============================================
    """

    def __init__(self, options: PaxosOptions) -> None:
        self._options = options
        self._missed_rounds = 0
        """The number of consecutive missed rounds."""
        self.answered_at_s = -math.inf
        """When the awaited leader, candidate or quorum last answered in time. The extra wait runs from then."""
        self._extra_wait_until_s = -math.inf
        """The end of the extra wait. It is minus infinity unless shared pauses may explain the last round's silence."""
        self.is_suspicious = False
        """Whether the connection to the leader has just closed."""
        self.first_valid_round = 0
        """The first round of the last suspicion. Replies to earlier rounds may still report the lost leader."""

    @property
    def rounds_per_interval(self) -> int:
        """How many heartbeat rounds fit in one heartbeat interval. They are short while the leader is suspected."""
        return QUARTERS if self.is_suspicious else 1

    def verdict(self, rounds: int, now_s: float) -> Verdict:
        """Return the verdict for a timeout of ``rounds`` heartbeat rounds."""
        if not self._missed_rounds or self._is_extended(rounds - 1, now_s):
            return Verdict.LIVE
        return Verdict.WAITING if self._missed_rounds < rounds or self._is_extended(rounds, now_s) else Verdict.EXPIRED

    def needs_reply(self, now_s: float) -> bool:
        """Return whether only a timely reply shows a live leader, because only the extra wait keeps it in office.

        Its other messages count again if no election has followed within two more timeouts.
        """
        rounds = self._options.election_rounds
        return self._missed_rounds >= rounds and self._is_extended(3 * rounds, now_s)

    def _is_extended(self, rounds: int, now_s: float) -> bool:
        """Return whether the extra wait, followed by ``rounds`` heartbeat intervals, is still running."""
        return now_s < self._extra_wait_until_s + rounds * self._options.heartbeat_interval_s

    def reset(self) -> None:
        self._missed_rounds = 0
        self.is_suspicious = False

    def miss_round(self) -> None:
        self._missed_rounds += 1
        if self.is_suspicious and self._missed_rounds > QUARTERS * self._options.election_rounds:
            self.is_suspicious = False  # only this node lost its connection; resume normal rounds
            self._missed_rounds //= QUARTERS

    def excuse_silence(self, extra_wait_s: float) -> None:
        """Set the extra wait for the round that is being judged. Pass 0 if no pause can explain a silence."""
        self._extra_wait_until_s = self.answered_at_s + extra_wait_s if extra_wait_s else -math.inf

    def on_answered(self, at_s: float) -> None:
        self.answered_at_s = max(self.answered_at_s, at_s)

    def suspect(self, next_round: int) -> None:
        self.is_suspicious = True
        self.first_valid_round = next_round
        self.answered_at_s = -math.inf

    def expire_soon(self) -> None:
        self.reset()
        self._missed_rounds = self._options.election_rounds - 1
