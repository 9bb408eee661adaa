"""Where the time of a command goes, slot by slot: waiting, the own disk, the quorum, the state machine.

The four stages follow on one another without a gap, so together they are what a command takes at the node that
proposed it; what a client sees beyond that is its own, the network's, and the node's reading and answering. Work is per
slot: five readings of a clock; they are added up when somebody looks, or when there are many.

Never: decide anything, or let anything that decides see it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import Final, Protocol

import msgspec

from replog.apply.executor import Outcome
from replog.apply.outcomes import Replies
from replog.histogram import Histogram
from replog.node.clients.registry import Clients
from replog.paxos.ballot import NodeId, Slot, node_name
from replog.paxos.messages import AcceptedSlot
from replog.paxos.replica import Replica
from replog.wire.client_messages import SlotTiming
from replog.wire.status import SlowSlot

from .client_dispatch import ClientDispatcher

STAGES: Final = ("queue", "log_write", "quorum", "apply")
COUNTED_AT_ONCE: Final = 64
LONG_TURN_S: Final = 0.01
"""A turn as long as this is told with ``on_long_turn``."""
SLOW_KEPT: Final = 16
SLOW_FOR_MS: Final = 600_000
"""The slowest slots are kept for this long at least, and for twice as long at most."""


class _Slot(msgspec.Struct, gc=False):
    """A slot that was proposed here and is not counted yet; times on the stopwatch, in seconds."""

    waits_since_s: float
    proposed_s: float
    bytes: int
    durable_s: float = 0.0
    chosen_s: float = 0.0
    applied_s: float = 0.0
    decisive: NodeId = NodeId(0)
    held_up_s: float = 0.0
    """By the state machine, which ran something else."""

    def hold_up(self, seconds: float, now_s: float) -> None:
        """It waited up to ``seconds`` until now for the state machine, and not for what it is at."""
        seconds = min(seconds, now_s - (self.chosen_s or self.durable_s or self.proposed_s))
        self.held_up_s += seconds
        self.waits_since_s += seconds
        self.proposed_s += seconds
        self.durable_s += seconds if self.durable_s else 0.0
        self.chosen_s += seconds if self.chosen_s else 0.0

    def stages_us(self) -> tuple[int, int, int, int]:
        """How long it was in each of ``STAGES``, in microseconds."""
        return (
            int(1e6 * (self.proposed_s - self.waits_since_s)),
            int(1e6 * (self.durable_s - self.proposed_s)),
            int(1e6 * (self.chosen_s - self.durable_s)),
            int(1e6 * (self.applied_s - self.chosen_s + self.held_up_s)),
        )


class Timed(Protocol):
    """The driver, as far as it is looked at here."""

    replica: Replica
    clients: Clients
    serving: ClientDispatcher

    @property
    def applied_through(self) -> Slot: ...


class SlotTimes:
    """Of the slots that this node has proposed.

    Parameters
    ----------
    stopwatch: seconds, from any beginning.
    """

    def __init__(self, driver: Timed, stopwatch: Callable[[], float]) -> None:
        self._driver = driver
        self._stopwatch = stopwatch
        self._open: dict[Slot, _Slot] = {}
        self._writes: deque[tuple[int, list[_Slot]]] = deque()
        self._uncounted: list[_Slot] = []
        self._whole = Histogram()
        self._stages = {stage: Histogram() for stage in STAGES}
        self.waits_since_s: float | None = None
        """Since when something of clients waits; None: nothing does."""
        self.time_ms = 0
        """Wall clock of this turn."""
        self.slowest = Slowest()

    @property
    def whole(self) -> Histogram:
        """Microseconds from the first command's arrival until all of the slot's are applied."""
        self._count()
        return self._whole

    @property
    def stages(self) -> Mapping[str, Histogram]:
        """The parts of that."""
        self._count()
        return self._stages

    @property
    def oldest_proposal_s(self) -> float:
        """For how long the oldest slot that this node has proposed has waited to be chosen; 0: none does."""
        replica = self._driver.replica
        if not replica.statistics().slots_in_flight:
            return 0.0
        slot = self._open.get(Slot(replica.chosen_through + 1))  # slots have no gaps (P4)
        return self._stopwatch() - slot.proposed_s if slot else 0.0

    def on_arrived(self) -> None:
        """What a client has done waits for a turn, and nothing did before."""
        self.waits_since_s = self._stopwatch()

    def on_turn_ended(self) -> None:
        """What has arrived by now has a slot, or waits for one."""
        if self.waits_since_s is not None:
            is_waiting = self._driver.replica.submissions_waiting or self._driver.serving.is_awaited()
            self.waits_since_s = self.waits_since_s if is_waiting else None

    def on_long_turn(self, seconds: float) -> None:
        """The node did nothing else for ``seconds``: mostly a command that takes long."""
        now_s = self._stopwatch()
        for slot in self._open.values():
            slot.hold_up(seconds, now_s)

    def on_proposed(self, ticket: int, records: Sequence[AcceptedSlot]) -> None:
        """This node leads, and the write of this ticket is its acceptance of what it proposes."""
        now_s = self._stopwatch()
        waits_since_s = now_s if self.waits_since_s is None else self.waits_since_s
        self.waits_since_s = now_s  # whatever had no room in these slots
        proposed = []
        for record in records:
            slot = self._open[record.slot] = _Slot(waits_since_s, now_s, len(record.value))
            proposed.append(slot)
        self._writes.append((ticket, proposed))

    def on_written(self, ticket: int) -> None:
        """The write of this ticket and all before it are durable here."""
        if not self._writes:
            return
        now_s = self._stopwatch()
        while self._writes and self._writes[0][0] <= ticket:
            for slot in self._writes.popleft()[1]:
                slot.durable_s = now_s

    def on_chosen(self, records: Sequence[AcceptedSlot]) -> None:
        """These are chosen, and durable here."""
        if not self._open:
            return
        replica = self._driver.replica
        if not replica.is_leading:  # others may make something of what was proposed here, or nothing
            self._open.clear()
            self._writes.clear()
            return
        now_s, decisive = self._stopwatch(), replica.peers.decisive
        for record in records:
            slot = self._open.get(record.slot)
            if slot is not None:
                slot.chosen_s, slot.decisive = now_s, decisive

    def on_applied(self, outcomes: Sequence[Outcome]) -> None:
        """The state machine has run a slot: whoever waits for it is told, and where the time went, if he asked."""
        timing, clients = None, self._driver.clients
        if self._open:
            number = self._driver.applied_through
            slot = self._open.pop(number, None)
            if slot is not None and slot.proposed_s <= slot.durable_s <= slot.chosen_s:  # else it was deposed meanwhile
                slot.applied_s = self._stopwatch()
                self._uncounted.append(slot)
                if clients.timed:
                    timing = SlotTiming(number, *slot.stages_us(), slot.decisive)
                took_s = slot.applied_s - slot.waits_since_s + slot.held_up_s
                if self.slowest.wants(took_s, self.time_ms) and (commands := _commands(outcomes)):
                    trace = _trace(outcomes, clients.timed)
                    self.slowest.add(_told(number, slot, commands, trace, self.time_ms))
                if len(self._uncounted) >= COUNTED_AT_ONCE:
                    self._count()
        clients.on_outcomes(outcomes, timing)

    def _count(self) -> None:
        """Many at once: the code and the buckets are in the CPU's cache for all but the first."""
        add_whole, adds = self._whole.add, [stage.add for stage in self._stages.values()]
        for slot in self._uncounted:
            stages_us = slot.stages_us()
            add_whole(sum(stages_us))
            for add, stage_us in zip(adds, stages_us, strict=True):
                add(stage_us)
        self._uncounted.clear()


def _commands(outcomes: Sequence[Outcome]) -> int:
    return sum(len(message.replies) for _, message, _ in outcomes if type(message) is Replies)


def _trace(outcomes: Sequence[Outcome], timed: Mapping[bytes, tuple[int, str]]) -> str:
    """The id of a trace that a command of this slot is part of, if a client has named one with it."""
    for key, message, _ in outcomes:
        if type(message) is Replies and key in timed:
            first, trace = timed[key]
            if trace and message.first_sequence <= first < message.first_sequence + len(message.replies):
                return trace.split("-")[1] if trace.count("-") == 3 else ""
    return ""


def _told(number: Slot, slot: _Slot, commands: int, trace: str, time_ms: int) -> SlowSlot:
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
    """The slowest slots lately, in fixed memory: those of a span of time, and of the one before."""

    def __init__(self) -> None:
        self._spans: tuple[list[SlowSlot], list[SlowSlot]] = ([], [])
        self._ends_ms = 0
        self._above_s = 0.0
        """Within this span only a slot that took longer is worth adding."""

    def wants(self, took_s: float, time_ms: int) -> bool:
        """Whether a slot is worth adding: what was slow in one span is no measure for another."""
        return took_s > self._above_s or not self._is_in_span(time_ms)

    def _is_in_span(self, time_ms: int) -> bool:
        """A clock that was set back a little still is."""
        return self._ends_ms - 2 * SLOW_FOR_MS < time_ms < self._ends_ms

    def add(self, slot: SlowSlot) -> None:
        """Keep it as long as it is among the slowest."""
        if not self._is_in_span(slot.at_ms):
            self._spans = ([], self._spans[0] if 0 <= slot.at_ms - self._ends_ms < SLOW_FOR_MS else [])
            self._ends_ms = slot.at_ms + SLOW_FOR_MS
        newest = self._spans[0]
        newest.append(slot)
        newest.sort(key=_total_ms, reverse=True)
        del newest[SLOW_KEPT:]
        self._above_s = newest[-1].total_ms / 1000 if len(newest) == SLOW_KEPT else 0.0

    def slots(self, time_ms: int) -> list[SlowSlot]:
        """The slowest first; those of the last ``SLOW_FOR_MS`` are all among them, as far as there is room."""
        found = sorted((slot for span in self._spans for slot in span), key=_total_ms, reverse=True)
        return [slot for slot in found if slot.at_ms > time_ms - 2 * SLOW_FOR_MS][:SLOW_KEPT]


def _total_ms(slot: SlowSlot) -> float:
    return slot.total_ms
