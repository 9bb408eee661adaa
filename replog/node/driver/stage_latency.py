"""Measure commit latency per slot, in four stages: queueing, local log write, quorum and apply.

The stages are contiguous, so their sum is a command's latency on the node that proposed it. A client also sees its own
time, the network, and the node's request and reply handling. Each slot costs five clock readings, which are added to
the histograms lazily. No protocol decision may depend on these measurements.
"""

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import Final

import msgspec

from replog.apply.execution.command_loop import Outcome
from replog.apply.outcomes import Replies
from replog.node.clients.registry import Clients
from replog.paxos.ballot import NodeId, Slot, node_name
from replog.paxos.messages import AcceptedSlot
from replog.paxos.replica import Replica
from replog.support.histogram import Histogram
from replog.wire.client_messages import SlotTiming
from replog.wire.status import SlowSlot

STAGES: Final = ("queue", "log_write", "quorum", "apply")
COUNTED_AT_ONCE: Final = 64
LONG_TURN_S: Final = 0.01
"""A driver iteration that takes at least this long is reported to ``on_long_turn``."""
SLOW_KEPT: Final = 16
SLOW_FOR_MS: Final = 600_000
"""The slowest slots are retained for at least this long, and at most twice as long."""


class _Slot(msgspec.Struct, gc=False):
    """The timestamps of a slot that this node proposed, in stopwatch seconds."""

    waits_since_s: float
    proposed_s: float
    bytes: int
    durable_s: float = 0.0
    chosen_s: float = 0.0
    applied_s: float = 0.0
    decisive: NodeId = NodeId(0)
    held_up_s: float = 0.0
    """The time spent waiting while the state machine applied other slots."""

    def hold_up(self, seconds: float, now_s: float) -> None:
        """Count ``seconds`` of this slot's latency as apply time, because a slow command blocked the event loop.

        The time is subtracted from the stage that the slot was in meanwhile, such as waiting for the quorum.
        """
        seconds = min(seconds, now_s - (self.chosen_s or self.durable_s or self.proposed_s))
        self.held_up_s += seconds
        self.waits_since_s += seconds
        self.proposed_s += seconds
        self.durable_s += seconds if self.durable_s else 0.0
        self.chosen_s += seconds if self.chosen_s else 0.0

    def stages_us(self) -> tuple[int, int, int, int]:
        """Return the microseconds that the slot spent in each stage: queue, log write, quorum and apply."""
        return (
            int(1e6 * (self.proposed_s - self.waits_since_s)),
            int(1e6 * (self.durable_s - self.proposed_s)),
            int(1e6 * (self.chosen_s - self.durable_s)),
            int(1e6 * (self.applied_s - self.chosen_s + self.held_up_s)),
        )


class StageLatency:
    """Measures the latency of the slots that this node proposes.

    Args:
        stopwatch: Returns seconds since an arbitrary origin.
    """

    def __init__(self, replica: Replica, clients: Clients, stopwatch: Callable[[], float]) -> None:
        self._replica = replica
        self._clients = clients
        self._stopwatch = stopwatch
        self._unapplied: dict[Slot, _Slot] = {}
        """The measurements of the proposed slots that are not applied yet."""
        self._writes: deque[tuple[int, list[_Slot]]] = deque()
        """The ticket of each unfinished log write, with the slots that it stores, oldest first."""
        self._uncounted: list[_Slot] = []
        """The finished measurements that ``_count`` has yet to add up."""
        self._whole = Histogram()
        self._stages = {stage: Histogram() for stage in STAGES}
        self.waits_since_s: float | None = None
        """The arrival time of the oldest waiting client request; None if no request is waiting."""
        self.time_ms = 0
        """The wall-clock time of the current driver iteration."""
        self.slowest = Slowest()

    @property
    def whole(self) -> Histogram:
        """The histogram of microseconds from the arrival of a slot's first command until the slot is applied."""
        self._count()
        return self._whole

    @property
    def stages(self) -> Mapping[str, Histogram]:
        """The latency histogram of each stage, in microseconds."""
        self._count()
        return self._stages

    @property
    def oldest_proposal_s(self) -> float:
        """How long this node's oldest proposal has been waiting to be chosen; 0 if none is waiting."""
        replica = self._replica
        if not replica.status().slots_in_flight:
            return 0.0
        slot = self._unapplied.get(Slot(replica.chosen_through + 1))  # slots have no gaps (P4)
        return self._stopwatch() - slot.proposed_s if slot else 0.0

    def on_arrived(self) -> None:
        """Start measuring queueing latency, because a client event has arrived and none was waiting."""
        self.waits_since_s = self._stopwatch()

    def on_inbox_empty(self) -> None:
        """Stop measuring queueing latency at the end of a turn, unless a submission still waits to be proposed."""
        if not self._replica.submissions_waiting:
            self.waits_since_s = None

    def on_long_turn(self, seconds: float) -> None:
        """Count a slow driver iteration, usually caused by a slow command, as apply time for all slots in flight."""
        now_s = self._stopwatch()
        for slot in self._unapplied.values():
            slot.hold_up(seconds, now_s)

    def on_proposed(self, ticket: int, records: Sequence[AcceptedSlot]) -> None:
        """Record that this leader has proposed ``records``. ``ticket`` identifies its local write of them."""
        now_s = self._stopwatch()
        waits_since_s = now_s if self.waits_since_s is None else self.waits_since_s
        self.waits_since_s = now_s  # for the requests that did not fit in these slots
        proposed = []
        for record in records:
            slot = self._unapplied[record.slot] = _Slot(waits_since_s, now_s, len(record.value))
            proposed.append(slot)
        self._writes.append((ticket, proposed))

    def on_written(self, ticket: int) -> None:
        """Record that the local log writes up to ``ticket`` are durable."""
        if not self._writes:
            return
        now_s = self._stopwatch()
        while self._writes and self._writes[0][0] <= ticket:
            for slot in self._writes.popleft()[1]:
                slot.durable_s = now_s

    def on_chosen(self, records: Sequence[AcceptedSlot]) -> None:
        """Record that these slots are chosen and locally durable."""
        if not self._unapplied:
            return
        replica = self._replica
        if not replica.is_leading:  # the next leader may or may not complete this node's proposals
            self._unapplied.clear()
            self._writes.clear()
            return
        now_s = self._stopwatch()
        decisive = replica.peers.decisive
        for record in records:
            slot = self._unapplied.get(record.slot)
            if slot is not None:
                slot.chosen_s = now_s
                slot.decisive = decisive

    def on_applied(self, number: Slot, outcomes: Sequence[Outcome]) -> None:
        """Record that a slot is applied, and send its outcomes to the clients, with any timings."""
        timing = None
        clients = self._clients
        slot = self._unapplied.pop(number, None)
        if slot is not None and slot.proposed_s <= slot.durable_s <= slot.chosen_s:  # else it was deposed meanwhile
            slot.applied_s = self._stopwatch()
            self._uncounted.append(slot)
            if clients.timed:
                timing = SlotTiming(number, *slot.stages_us(), slot.decisive)
            took_s = slot.applied_s - slot.waits_since_s + slot.held_up_s
            if self.slowest.wants(took_s, self.time_ms) and (commands := _commands(outcomes)):
                trace = _trace(outcomes, clients.timed)
                self.slowest.add(_slow_slot(number, slot, commands, trace, self.time_ms))
            if len(self._uncounted) >= COUNTED_AT_ONCE:
                self._count()
        clients.on_outcomes(outcomes, timing)

    def _count(self) -> None:
        """Add the finished slots to the histograms. Batching keeps the code and the buckets in the CPU cache."""
        add_whole = self._whole.add
        adds = [stage.add for stage in self._stages.values()]
        for slot in self._uncounted:
            stages_us = slot.stages_us()
            add_whole(sum(stages_us))
            for add, stage_us in zip(adds, stages_us, strict=True):
                add(stage_us)
        self._uncounted.clear()


def _commands(outcomes: Sequence[Outcome]) -> int:
    return sum(len(message.replies) for _, message, _ in outcomes if type(message) is Replies)


def _trace(outcomes: Sequence[Outcome], timed: Mapping[bytes, tuple[int, str]]) -> str:
    """Return the trace id that a client attached to a command in this slot, or an empty string."""
    for key, message, _ in outcomes:
        if type(message) is Replies and key in timed:
            first, trace = timed[key]
            if trace and message.first_sequence <= first < message.first_sequence + len(message.replies):
                return trace.split("-")[1] if trace.count("-") == 3 else ""
    return ""


def _slow_slot(number: Slot, slot: _Slot, commands: int, trace: str, time_ms: int) -> SlowSlot:
    """Return the report of a slow slot, with each stage's time in milliseconds."""
    queue_ms, log_write_ms, quorum_ms, apply_ms = (stage_us / 1000 for stage_us in slot.stages_us())
    return SlowSlot(
        at_ms=time_ms,
        slot=number,
        commands=commands,
        bytes=slot.bytes,
        total_ms=sum(slot.stages_us()) / 1000,
        queue_ms=queue_ms,
        log_write_ms=log_write_ms,
        quorum_ms=quorum_ms,
        apply_ms=apply_ms,
        decisive=node_name(slot.decisive),
        trace=trace,
    )


class Slowest:
    """Tracks the slowest slots of the current and the previous time window, in fixed memory."""

    def __init__(self) -> None:
        self._spans: tuple[list[SlowSlot], list[SlowSlot]] = ([], [])
        """The slowest slots of the current window, and those of the previous window."""
        self._window_end_ms = 0
        """When the current window ends."""
        self._above_s = 0.0
        """The latency that a slot must exceed to be added in the current window."""

    def wants(self, took_s: float, time_ms: int) -> bool:
        """Return whether a slot's latency is among the slowest of the current time window, and so worth recording."""
        return took_s > self._above_s or not self._is_in_span(time_ms)

    def _is_in_span(self, time_ms: int) -> bool:
        """Return whether ``time_ms`` is in the current window for tracking slow slots, allowing a small clock step
        back.
        """
        return self._window_end_ms - 2 * SLOW_FOR_MS < time_ms < self._window_end_ms

    def add(self, slot: SlowSlot) -> None:
        """Record a slow slot. If the current time window's list is full, drop the slot with the lowest latency."""
        if not self._is_in_span(slot.at_ms):
            self._spans = ([], self._spans[0] if 0 <= slot.at_ms - self._window_end_ms < SLOW_FOR_MS else [])
            self._window_end_ms = slot.at_ms + SLOW_FOR_MS
        newest = self._spans[0]
        newest.append(slot)
        newest.sort(key=_total_ms, reverse=True)
        del newest[SLOW_KEPT:]
        self._above_s = newest[-1].total_ms / 1000 if len(newest) == SLOW_KEPT else 0.0

    def slots(self, time_ms: int) -> list[SlowSlot]:
        """Return up to ``SLOW_KEPT`` of the slowest slots of at least the last ten minutes, slowest first."""
        found = sorted((*span for span in self._spans), key=_total_ms, reverse=True)
        return [slot for slot in found if slot.at_ms > time_ms - 2 * SLOW_FOR_MS][:SLOW_KEPT]


def _total_ms(slot: SlowSlot) -> float:
    return slot.total_ms
