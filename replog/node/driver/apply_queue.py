"""Released slots on their way to the Applier: in order, a bounded number in memory, as far as a turn's time goes.

Rule protected: slots are applied in order, once (P7).

Never: apply what is not released; apply over a damaged slot; begin a slot while a received state is swapped in.

Lets chosen slots gather for a moment where nobody waits for the state, so that several are applied in a row.

A follower hears that a slot is chosen together with the next one. Applied at once, each slot finds the processor's
caches cold, just when the leader needs a processor to answer. So a voter that follows a leader and has no client
applies once in ``gather_s``; a slot that comes after a pause is applied at once. What has gathered is applied in short
turns, since the next vote must not wait for all of it. A learner is there to be read, and lets nothing gather.

A reader that comes ends it; its first stale read may be answered between two of those turns.

Never: let anything gather at a leader, a candidate, or beside a client; change what is applied.
"""

from __future__ import annotations

import math
from collections import Counter, deque
from collections.abc import Callable, Collection
from typing import Final

from replog.apply.applier import Applier
from replog.apply.executor import Outcome
from replog.node.clients.registry import Clients
from replog.node.settings import NodeOptions
from replog.node.state_jobs.scheduler import StateJobs
from replog.paxos.ballot import BEFORE_LOG, Slot
from replog.paxos.messages import AcceptedSlot
from replog.paxos.replica import Replica
from replog.paxos.shared.outbox import Size

GATHERED_BYTES_MAX: Final = 128 * 1024
"""So much takes longer to apply than to begin with."""
SHORT_TURN_S: Final = 0.002
"""In the place of ``turn_s_max`` until what has gathered is applied."""


class ApplyDelay:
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


RELEASED_SLOTS_MAX = 1024
"""Released slots kept in memory until they are applied; the others are read from the log when their turn comes."""
RELEASED_BYTES_MAX = 16 * 2**20

COUNTED = (
    "commands_applied",
    "commands_failed",
    "commands_repeated",
    "sessions_expired",
    "slots_malformed",
    "submissions_malformed",
)
"""What an Applier counts, from 0 for each state that it is made over."""

ReadLog = Callable[[Slot, Slot, int], list[AcceptedSlot]]


class ApplyQueue:
    """What is released and not applied yet, and the Applier it goes to.

    Parameters
    ----------
    make_applier: an Applier over the state as it stands.
    clients: who may wait for the state.
    """

    def __init__(
        self,
        make_applier: Callable[[], Applier],
        replica: Replica,
        options: NodeOptions,
        clients: Clients,
    ) -> None:
        self._make_applier = make_applier
        self._replica = replica
        self._standing = replica.standing
        self._options = options
        self._are_reads_ready = clients.reads.are_ready
        self._gathering = ApplyDelay(replica, clients.links, options.gather_s)
        self._now_s = 0.0
        self.deadline_s = math.inf
        """When the slots that gather are due; infinite: none does."""
        self.applier = make_applier()
        self._counted_before: Counter[str] = Counter()
        """By the Appliers before this one."""
        self._released: deque[AcceptedSlot] = deque()
        self._released_bytes = 0
        self._is_stopped = False
        self.is_awaited = False
        """This program reads the state as soon as the slot under way is done: no other is begun before it has."""
        self.is_first = False
        """This turn begins with applying, before it takes anything in."""
        self._is_late = self._has_begun = False
        """Whether there is more to apply; whether anything was looked at in this turn."""
        self._has_told_settings = False
        """Since this node leads."""

    def sizes(self) -> list[Size]:
        return [Size("released slots", len(self._released), RELEASED_SLOTS_MAX + self._options.apply_slots_max)]

    def begin_anew(self) -> None:
        """Over a state that came from a peer. One of a release before does not say how the cluster began."""
        self._counted_before = self.counts()
        genesis = self.applier.genesis
        self.applier = self._make_applier()
        self.applier.genesis = self.applier.genesis or genesis
        self._released.clear()
        self._released_bytes = 0

    def counts(self) -> Counter[str]:
        """What was ``COUNTED`` since the node started; where a record is replayed, nothing is."""
        return self._counted_before + Counter({name: getattr(self.applier, name, 0) for name in COUNTED})

    def keep(self, released: list[AcceptedSlot]) -> None:
        """Applying may wait for a long time; the log has what there is no room for here."""
        for record in released:
            if len(self._released) >= RELEASED_SLOTS_MAX or self._released_bytes >= RELEASED_BYTES_MAX:
                return
            self._released.append(record)
            self._released_bytes += len(record.value)

    def begin_turn(self, turn: int, now_s: float) -> float:
        """What comes in may take all the time of every turn; so every other one begins with what is left to apply.

        Returns how long this one may take, in seconds.
        """
        self.is_awaited = self.is_awaited and self.applier.is_inside_slot
        self.is_first = self._is_late and turn % 2 == 1
        self._has_begun = False
        self._now_s, self.deadline_s = now_s, math.inf
        if self._standing.applied_through < self._gathering.through:
            return min(SHORT_TURN_S, self._options.turn_s_max)
        return self._options.turn_s_max

    def on_awaited(self) -> None:
        """This program is about to read the state."""
        self.is_awaited = self.applier.is_inside_slot
        self._gathering.end()

    def stop(self) -> None:
        """The node is about to stop: what has gathered is applied, and nothing behind it."""
        self._is_stopped = True
        self._gathering.end()

    def tell(self) -> None:
        """The core hears how far the state machine is."""
        applier = self.applier
        self._replica.on_applied(applier.applied_through, *applier.checkpoint(), applier.log_time_ms)

    def apply(
        self,
        jobs: StateJobs,
        read_log: ReadLog,
        on_outcomes: Callable[[list[Outcome]], None],
        is_over: Callable[[], bool],
    ) -> bool:
        """Apply what is released, in each turn something in any case; what an earlier life left is read from the log.
        Whether more could be applied at once: what was left once in a turn waits for the next, since it may have been
        left for somebody who reads the state before that."""
        if self._has_begun and (self._is_late or is_over()):
            return True
        was_late, self._has_begun, self._is_late = self._is_late, True, False
        if not self.applier.is_inside_slot and (
            self.is_awaited or jobs.is_installing or self.applier.applied_through >= self._standing.chosen_through
        ):
            return False
        if not was_late and self._gathering.goes_on(self._released_bytes, self._now_s):
            self.deadline_s = self._gathering.deadline_s
            return False
        is_more = self._apply(jobs, read_log, on_outcomes, is_over)
        self.tell()
        self._is_late = self._tell_settings() or is_more
        return self._is_late

    def _tell_settings(self) -> bool:
        """A leader that has applied all that was chosen before it tells the log the settings that decide what is run,
        where others are in force; whether it has just done so."""
        replica, established_at = self._replica, self._replica.established_at
        if established_at is None:
            self._has_told_settings = False
        elif not self._has_told_settings and self.applier.applied_through >= established_at:
            told = self.applier.settings_to_tell()
            self._has_told_settings = not told or replica.submit(told) is None
            return bool(told) and self._has_told_settings
        return False

    def _apply(
        self,
        jobs: StateJobs,
        read_log: ReadLog,
        on_outcomes: Callable[[list[Outcome]], None],
        is_over: Callable[[], bool],
    ) -> bool:
        applier, goal = self.applier, self._gathering.through if self._is_stopped else self._standing.chosen_through
        if applier.is_inside_slot:
            if not self._finish(on_outcomes, is_over):
                return True
            jobs.set_aside()  # a busy node's turns may all end inside a slot, where no flush can begin
            if self.is_awaited or self._are_reads_ready():
                return True  # nor can a read be answered there
        if applier.applied_through >= goal or jobs.is_installing:
            return False
        if self._standing.is_witness and not applier.is_bare:
            applier.strip()
        if applier.applied_through + 1 in self._standing.damaged:
            return False  # until it is repaired, or a state that goes over it is installed
        last = min(goal, applier.applied_through + self._options.apply_slots_max)
        while applier.applied_through < last and not jobs.is_behind():
            record = self._next(Slot(applier.applied_through + 1), read_log)
            if record is None:
                return False
            applier.begin(record.slot, record.value)
            if not self._finish(on_outcomes, is_over):
                return True
            if applier.applied_through < last and is_over():
                break
        return applier.applied_through < goal and not jobs.is_behind()

    def _finish(self, on_outcomes: Callable[[list[Outcome]], None], is_over: Callable[[], bool]) -> bool:
        """Whether the slot under way is done."""
        outcomes = self.applier.run(is_over)
        if outcomes is None:
            return False
        on_outcomes(outcomes)
        return True

    def _next(self, slot: Slot, read_log: ReadLog) -> AcceptedSlot | None:
        released = self._released
        while released and released[0].slot <= slot:
            record = released.popleft()
            self._released_bytes -= len(record.value)
            if record.slot == slot:
                return record
        last = Slot(released[0].slot - 1) if released else self._replica.chosen_through
        found = read_log(slot, last, self._options.apply_slots_max)
        if not found:
            return None
        released.extendleft(reversed(found[1:]))
        self._released_bytes += sum(len(record.value) for record in found[1:])
        return found[0]
