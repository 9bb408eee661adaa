"""Log time: the timestamp that the leader puts on each batch, derived from the wall clocks of a quorum.

Timestamps never decrease along the log, even across leaders. They advance faster than monotonic time only if the clocks
of a quorum agree (P11). The safety of consensus does not depend on them.

Each peer's clock is stored as an offset from this node's monotonic clock, so it keeps running between heartbeats. The
*quorum clock* is the latest time that a quorum of voters has reached. A minority cannot push it ahead, so one clock
that is years ahead has no effect, even on the leader. Neither has a clock that is years behind, unless its node is
needed for the quorum.

Log time can be ahead of the quorum clock, because of an older release or a quorum of wrong clocks. It then runs 10%
slower (slews) until the clock catches up, so that it never goes back and the state machine's timeouts still expire.
"""

from __future__ import annotations

from replog.paxos.ballot import NodeId
from replog.paxos.effects import NoticeKind
from replog.paxos.options import PaxosOptions
from replog.paxos.shared.local_state import LocalState
from replog.paxos.shared.outbox import Outbox
from replog.paxos.shared.peers import Peer, Peers

_ROUNDS_REMEMBERED = 2
"""The number of election timeouts for which a peer's reported clock stays valid."""
SLEW = 0.1
"""The slew rate: how much log time slows while it is ahead, and how fast it follows an unconfirmed clock step."""


class LogTime:
    """Tracks the voters' clocks and computes the next timestamp from them."""

    def __init__(
        self, options: PaxosOptions, outbox: Outbox, local_state: LocalState, peers: Peers, now_s: float, time_ms: int
    ) -> None:
        self._offset_max_ms = options.clock_offset_max_s * 1000
        self._outbox = outbox
        self._local_state = local_state
        self._peers = peers
        self.astray: frozenset[NodeId] = frozenset()
        """The nodes whose clocks were more than ``clock_offset_max_s`` from the quorum clock in both recent rounds."""
        self._suspected: frozenset[NodeId] = frozenset()
        self._now_s = now_s
        self._time_ms = time_ms
        self._answer_max_s = options.election_timeout_s + options.heartbeat_interval_s
        """The longest round trip of a reply whose clock is still used: one election timeout plus one round."""
        self._heard_max_s = _ROUNDS_REMEMBERED * options.election_timeout_s
        self._believed_ms = self._own_lead_ms
        """The last known offset of the quorum clock. It stays in use without a quorum, and on a sole voter."""
        self.is_frozen = False
        """Whether batches repeat the previous stamp. Only batches without commands may."""
        self._stamp_ms = 0.0
        self._stamped_at_s = now_s
        self._is_astray_reported = False
        self._is_ahead_reported = False

    # --- inputs ---

    def tick(self, now_s: float, time_ms: int) -> None:
        """Update this node's clocks: ``now_s`` is monotonic time, and ``time_ms`` is wall-clock time."""
        if self._local_state.is_lone_voter:
            self._follow(time_ms - now_s * 1000, now_s - self._now_s)
        self._time_ms = time_ms
        self._now_s = now_s

    def _follow(self, own_ms: float, elapsed_s: float) -> None:
        """Follow this node's own wall clock when it is the only voter.

        No peer can confirm a large clock jump, so such a jump is applied gradually (slewed).
        """
        step_ms = own_ms - self._believed_ms
        if abs(step_ms) > self._offset_max_ms:
            step_max_ms = SLEW * elapsed_s * 1000
            step_ms = max(-step_max_ms, min(step_max_ms, step_ms))
        self._believed_ms += step_ms

    @property
    def _own_lead_ms(self) -> float:
        return self._time_ms - self._now_s * 1000

    def on_clock(self, peer: Peer, time_ms: int) -> None:
        """Record a peer's wall clock. An older release sends 0, which counts as agreeing with this node."""
        peer.clock_lead_ms = time_ms - self._now_s * 1000 if time_ms else self._own_lead_ms
        peer.clock_heard_s = self._now_s
        if (lead_ms := self._quorum_lead_ms()) is not None:
            self._believed_ms = lead_ms

    def on_reply(self, peer: Peer, time_ms: int) -> None:
        """Record the clock in a heartbeat reply, unless the reply is stale, for example after a process pause."""
        if self._now_s - peer.asked_at_s <= self._answer_max_s:
            self.on_clock(peer, time_ms)

    def on_promise(self, peer: Peer, time_ms: int, asked_at_s: float) -> None:
        """Record the wall clock reading ``time_ms`` from a peer's Promise message.

        The reading is ignored if the Promise was slow to arrive, or if a recent reading exists. Heartbeat replies give
        more accurate readings, because they do not wait for an fsync.
        """
        if self._now_s - asked_at_s <= self._answer_max_s and not self.is_known(peer):
            self.on_clock(peer, time_ms)

    def is_known(self, peer: Peer) -> bool:
        """Return whether the peer's clock reading is recent. An old one is ignored, as clocks get corrected."""
        return self._now_s - peer.clock_heard_s <= self._heard_max_s

    def on_stamp(self, stamp_ms: int) -> None:
        """Record the timestamp of a batch in the log. No later batch may have a lower one."""
        if stamp_ms > self._stamp_ms:
            self._stamp_ms = stamp_ms
            self._stamped_at_s = self._now_s

    # --- results ---

    def next_stamp_ms(self) -> int:
        """Return the timestamp for a batch that is proposed now."""
        if self.is_frozen:
            return int(self._stamp_ms)
        stamp_ms = self._current_ms(self._believed_ms)
        assert stamp_ms >= self._stamp_ms, (stamp_ms, self._stamp_ms)  # P11
        self._stamp_ms = stamp_ms
        self._stamped_at_s = self._now_s
        return int(stamp_ms)

    def seconds_until(self, time_ms: int) -> float:
        """Return how long it takes until a new batch is stamped with at least ``time_ms``; 0 or less if it would be."""
        by_clock_s = (time_ms - self._believed_ms) / 1000 - self._now_s
        by_slewing_s = (time_ms - self._stamp_ms) / 1000 / (1 - SLEW) - (self._now_s - self._stamped_at_s)
        return min(by_clock_s, by_slewing_s)

    def _current_ms(self, lead_ms: float) -> float:
        """Return the current log time, given ``lead_ms``, the quorum's clock minus this node's monotonic clock."""
        elapsed_ms = (self._now_s - self._stamped_at_s) * 1000
        return max(self._stamp_ms + elapsed_ms * (1 - SLEW), lead_ms + self._now_s * 1000)

    def _quorum_lead_ms(self) -> float | None:
        local_state = self._local_state
        if local_state.is_lone_voter:
            return self._believed_ms
        known = [peer.clock_lead_ms for peer in self._peers.voters if self.is_known(peer)]
        if local_state.node in local_state.membership.voters:
            known.append(self._own_lead_ms)
        known.sort()
        count = local_state.membership.quorum_count
        return known[-count] if len(known) >= count else None

    def _far_from(self, lead_ms: float) -> frozenset[NodeId]:
        """Return the nodes, this one included, whose wall clocks are too far from the quorum's clock.

        ``lead_ms`` is the quorum's clock minus this node's monotonic clock. Only recent readings count.
        """
        far = [self._local_state.node] if abs(self._own_lead_ms - lead_ms) > self._offset_max_ms else []
        for peer in self._peers.values():
            if abs(peer.clock_lead_ms - lead_ms) > self._offset_max_ms and self.is_known(peer):
                far.append(peer.node)
        return frozenset(far)

    @property
    def offset_ms(self) -> int | None:
        """How far this node's clock is ahead of the quorum clock (negative if behind), or None if that is unknown."""
        lead_ms = self._quorum_lead_ms()
        return None if lead_ms is None else round(self._own_lead_ms - lead_ms)

    @property
    def ahead_ms(self) -> int:
        """How far log time is ahead of the quorum's clock; 0 if it is not."""
        lead_ms = self._quorum_lead_ms()
        return 0 if lead_ms is None else self._ahead_of_ms(lead_ms)

    def _ahead_of_ms(self, lead_ms: float) -> int:
        return round(self._current_ms(lead_ms) - lead_ms - self._now_s * 1000)

    @property
    def is_ahead(self) -> bool:
        """Whether log time is ahead of the quorum clock by more than ``clock_offset_max_s``."""
        return self.ahead_ms > self._offset_max_ms

    def judge(self) -> None:
        """Check all clocks and log time against the quorum clock, and report changes. Call once per round.

        A clock counts as wrong only after two rounds. If all clocks are set together, this node sees its own step one
        round before its peers' steps.
        """
        lead_ms = self._quorum_lead_ms()
        if lead_ms is None:
            return  # no quorum to compare with; keep the last result
        before, self._suspected = self._suspected, self._far_from(lead_ms)
        self.astray = before & self._suspected
        is_astray, is_ahead = self._local_state.node in self.astray, self._ahead_of_ms(lead_ms) > self._offset_max_ms
        if is_astray != self._is_astray_reported:
            kind = NoticeKind.CLOCK_ASTRAY if is_astray else NoticeKind.CLOCK_AGREES
            self._outbox.notice(kind, offset_ms=self.offset_ms)
        if is_ahead and not self._is_ahead_reported:
            self._outbox.notice(NoticeKind.LOG_TIME_AHEAD, ahead_ms=self.ahead_ms)
        self._is_astray_reported, self._is_ahead_reported = is_astray, is_ahead
