"""Looks at the node twice a second: what it has done since, how late its event loop is, whether applying keeps up.

All is read from counts that are there anyway; what it keeps has a fixed size.

Never: change anything, or be asked by anything that decides.
"""

from __future__ import annotations

import os
import time
from collections import deque
from contextlib import suppress
from functools import partial
from operator import itemgetter
from typing import Any, Final, Protocol

import attrs
import trio

from replog.errors import StorageError
from replog.histogram import Quantiles
from replog.node.driver.driver import Driver
from replog.node.runtime.log_worker import LogPort
from replog.node.runtime.threads import in_thread
from replog.node.settings import ReplicaConfig
from replog.paxos.ballot import BEFORE_LOG, Slot
from replog.paxos.replica import Replica
from replog.paxos.values import stamp_of
from replog.storage.log.interface import LogStore
from replog.storage.state.interface import StateStore
from replog.wire.status import Activity

from .slow_turns import LongTurns

PULSE_S: Final = 0.5
PULSES_A_SPAN: Final = 4
STAMPLESS_MAX: Final = 16
"""So many slots are read to find one with a time: those that begin a ballot have none."""
SPANS_KEPT: Final = 300
"""Ten minutes."""
SYNC_SPANS: Final = 30
"""A minute."""


class Measured(Protocol):
    """The node, as far as its pulse is taken."""

    config: ReplicaConfig
    driver: Driver
    log_port: LogPort
    log_store: LogStore
    state_store: StateStore
    long_turns: LongTurns

    @property
    def replica(self) -> Replica: ...

    @property
    def applied_through(self) -> int: ...


@attrs.frozen(kw_only=True)
class _Counts:
    """Everything that a span is a difference of."""

    now_s: float
    commands: int
    reads: int
    busy_s: float
    commits: Quantiles
    whole: Quantiles
    stages_us: tuple[int, ...]


class Sampler:
    """One node's, as long as it lives."""

    def __init__(self, node: Measured) -> None:
        self._node = node
        self._goal = 0
        self._goal_at_s = 0.0
        self._behind_since_s: float | None = None
        self._late_s = 0.0
        self.activity = Activity()
        """The last whole span."""
        self._spans: deque[tuple[Any, ...]] = deque(maxlen=SPANS_KEPT)
        self._syncs_ms: deque[tuple[float, float]] = deque(maxlen=SYNC_SPANS)
        """Of the last spans in which the log's disk wrote: the median and the 99th percentile of how long it took."""
        self.disk_free_bytes = self.disk_size_bytes = 0
        """Of the disk under its log or its state, whichever has less left."""
        self.free_bytes: dict[str, int] = {}
        """Of the stores' files."""
        self._limiter = trio.CapacityLimiter(1)
        self._first_slot = BEFORE_LOG
        self.log_begins_ms = 0
        """Log time of the first batch that the log still has; 0: none that is known."""
        self._events: deque[dict[str, int]] = deque(maxlen=SPANS_KEPT)
        self._events_before: dict[type, int] = {}

    async def run(self) -> None:
        """Until cancelled."""
        self._look_at_disk()
        before = self._counts()
        while True:
            for _ in range(PULSES_A_SPAN):
                due_s = trio.current_time() + PULSE_S
                await trio.sleep_until(due_s)
                now_s = trio.current_time()
                self._late_s = max(self._late_s, now_s - due_s)
                self._look(now_s)
            self._look_at_disk()
            await self._look_at_log()
            counts = self._counts()
            self.activity = self._between(before, counts)
            self._spans.append(attrs.astuple(self.activity))
            if self.activity.commits:
                commits = counts.commits.since(before.commits)
                self._syncs_ms.append((commits.at(0.5) / 1000, self.activity.sync_p99_ms))
            before, self._late_s = counts, 0.0
            events = self._node.driver.told.copy()
            since = {kind.__name__: count - self._events_before.get(kind, 0) for kind, count in events.items()}
            self._events.append({name: count for name, count in since.items() if count})
            self._events_before = events

    def _look(self, now_s: float) -> None:
        """Whether all that was known to be chosen at the last look is applied by now."""
        replica = self._node.replica
        if self._node.applied_through >= self._goal:
            self._behind_since_s = None
        elif self._behind_since_s is None:
            self._behind_since_s = self._goal_at_s
        self._goal, self._goal_at_s = max(replica.goal, replica.chosen_through), now_s

    def _look_at_disk(self) -> None:
        with suppress(OSError, ValueError):  # ValueError: it has no folders yet
            disks = map(os.statvfs, self._node.config.data_dir.glob("*/"))
            self.disk_free_bytes, self.disk_size_bytes = min(
                (disk.f_bavail * disk.f_frsize, disk.f_blocks * disk.f_frsize) for disk in disks
            )
        node = self._node
        self.free_bytes = {"log": node.log_store.free_bytes, "state": node.state_store.free_bytes}

    async def _look_at_log(self) -> None:
        """How old its beginning is, in a thread: the page may be cold."""
        first = Slot(self._node.replica.compacted_through + 1)
        if first == self._first_slot or first > self._node.replica.chosen_through:
            return
        last = min(Slot(first + STAMPLESS_MAX), self._node.replica.chosen_through)
        read = partial(self._node.log_port.read, first, last, slots_max=STAMPLESS_MAX, bytes_max=2**16)
        with suppress(StorageError):  # whoever needs the slots says so
            stamps = [stamp_of(record.value) for record in await in_thread(read, limiter=self._limiter)]
            if begins_ms := next(filter(None, stamps), 0):
                self._first_slot, self.log_begins_ms = first, begins_ms

    @property
    def behind_s(self) -> float:
        """For how long slots that are chosen have waited here to be applied; 0 if none has for half a second."""
        return 0.0 if self._behind_since_s is None else trio.current_time() - self._behind_since_s

    @property
    def sync_ms(self) -> tuple[float, float] | tuple[None, None]:
        """Median and 99th percentile of how long the log's disk took, in the slowest span of its last minute of work.

        Of all writes together a disk that gets slow would hide behind the many that it did before.
        """
        return max(self._syncs_ms, key=itemgetter(1), default=(None, None))

    def history(self) -> dict[str, Any]:
        """The last ten minutes, span by span, as columns of ``Activity``."""
        return {"columns": [field.name for field in attrs.fields(Activity)], "rows": list(self._spans)}

    def driver_events(self) -> list[dict[str, int]]:
        """How many events of each kind the driver was told in each of these spans."""
        return list(self._events)

    def _counts(self) -> _Counts:
        node = self._node
        serving, times = node.driver.serving, node.driver.times
        return _Counts(
            now_s=trio.current_time(),
            commands=node.driver.applying.counts()["commands_applied"],
            reads=serving.reads + serving.reads_stale,
            busy_s=node.long_turns.total_s,
            commits=node.log_port.statistics().latencies_us,
            whole=times.whole.quantiles(),
            stages_us=tuple(stage.total for stage in times.stages.values()),
        )

    def _between(self, before: _Counts, after: _Counts) -> Activity:
        whole, commits = after.whole.since(before.whole), after.commits.since(before.commits)
        seconds, slots = after.now_s - before.now_s, whole.count
        queue_ms, log_write_ms, quorum_ms, apply_ms = (
            round((later - earlier) / 1000 / max(slots, 1), 3)
            for earlier, later in zip(before.stages_us, after.stages_us, strict=True)
        )
        node = self._node
        return Activity(
            at_ms=time.time_ns() // 1_000_000,
            seconds=round(seconds, 3),
            commands=after.commands - before.commands,
            reads=after.reads - before.reads,
            slots=slots,
            p50_ms=whole.at(0.5) / 1000,
            p99_ms=whole.at(0.99) / 1000,
            queue_ms=queue_ms,
            log_write_ms=log_write_ms,
            quorum_ms=quorum_ms,
            apply_ms=apply_ms,
            commits=commits.count,
            sync_p99_ms=commits.at(0.99) / 1000,
            busy=round((after.busy_s - before.busy_s) / seconds, 3) if seconds else 0.0,
            late_ms=round(1000 * self._late_s, 1),
            lag_slots=max(0, max(node.replica.goal, node.replica.chosen_through) - node.applied_through),
        )
