"""A simulated watcher, which keeps a copy of one or several key prefixes over its application's connection.

It is sometimes slow, and it stores its cursor with its copy, so that it resumes after the application restarts.
A watcher of several prefixes also waits for the slots that its application has seen, as ``Watch.wait_for`` does.
"""

import math
import random as random_module
from collections import Counter

from replog.apply.execution.state_access import scan_range
from replog.client.core.watches import WatchState
from replog.errors import Overloaded, Unavailable
from replog.storage.state.interface import StateStore
from tests.simulator.checkers.linearizability import History
from tests.simulator.checkers.violations import violation
from tests.simulator.checkers.watches import Current, Received, WatchRecord
from tests.simulator.scheduler import Scheduler

from .io_loop import SimIoLoop

PREFIXES = ((b"",), (b"",), (b"r",), (b"count/r1", b"count/r2", b"r1"), (b"r1",))
"""The prefixes that one watcher may have. All but the empty one belong to the built-in workload."""
WATCHERS_MAX = 2
"""The most clients that watch in one simulation."""
RETRY_S = 0.1
UNREAD_WATCH_S = 1.0
"""How long an application keeps the watches that it never reads."""


class Watcher:
    """One watch of a simulated application.

    Args:
        count: Counts resets, resumptions and errors, by kind.
    """

    def __init__(
        self,
        scheduler: Scheduler,
        history: History,
        random: random_module.Random,
        count: Counter[str],
        *,
        is_export: bool,
    ) -> None:
        self._is_export = is_export
        self._scheduler = scheduler
        self._history = history
        self._random = random
        self._count = count
        self._prefixes = random.choice(PREFIXES)
        self.pause_s_max = random.choice((0.0, 0.02, 0.5))
        """The longest time that the watcher takes to handle a batch."""
        self._timeout_s = random.choice((0.5, math.inf))
        self.copy: dict[bytes, bytes] | None = None
        """The watcher's copy of its prefixes, or None before its first batch."""
        self._cursor = 0, b""
        self._record = WatchRecord(self._prefixes, [])
        history.watched.append(self._record)

    def start(self, io_loop: SimIoLoop) -> None:
        """Create the watch from the stored cursor, as an application does each time it starts."""
        self._io_loop = io_loop
        self.state = WatchState.of(self._prefixes, *self._cursor)
        self.state.listeners.append(self._record_slot)
        self.state.is_export = self._is_export
        self._floor = self._history.floor[0]
        if self._scheduler.stream("unread watches").random() < 0.1:
            self._start_unread_watches()
        self._ask(self.state)

    def _start_unread_watches(self) -> None:
        """Use up the watches of a node with a low limit for a while, so that it refuses the real one."""
        for _ in range(WATCHERS_MAX):
            unread = WatchState.of(self._prefixes, 0, b"")
            self._io_loop.watches.want(unread, math.inf)
            self._scheduler.after(UNREAD_WATCH_S, self._io_loop.watches.close, unread)

    def has_copy_of(self, store: StateStore) -> bool:
        """Return whether the copy equals ``store``, and the watch has reported the slot that was waited for."""
        rows = (row for prefix in self._prefixes for row in store.scan(*scan_range(prefix, None, None)))
        return self.state.current_slot >= self.state.awaited_slot and self.copy == dict(rows)

    def await_latest_slot(self) -> None:
        """Wait for the highest slot that any client has seen. The request leaves with the client's next message."""
        if self.state.parts:
            self._io_loop.watches.await_slot(self.state, self._history.floor[0])

    def _record_slot(self) -> None:
        if self.state.current_slot:
            self._record.received.append(Current(self.state.current_slot))

    def _ask(self, state: WatchState) -> None:
        if state is self.state:
            self._io_loop.watches.want(state, self._timeout_s)
            self._io_loop.wake_up()

    def on_woken(self) -> None:
        """Handle the batch or the error that the watch has received, after a pause."""
        self._scheduler.after(self.pause_s_max * self._random.random() ** 3, self._take, self.state)

    def _take(self, state: WatchState) -> None:
        if state is not self.state:
            return  # the application has restarted
        batch = state.batch
        error = state.error
        state.error = None
        if batch is not None:
            self._record.received.append(Received(batch, self._floor))
            state.on_taken(batch)
            self._record_slot()
            self._count["watch_reset"] += batch.is_reset and self.copy is not None
            self._count["watch_page" if not batch.is_complete else "watch_batch"] += 1
            merged = ({} if batch.is_reset else self.copy or {}) | dict(batch.changes)
            self.copy = {key: value for key, value in merged.items() if value is not None}
            self._cursor = (batch.slot, batch.digest) if batch.is_complete else (0, b"")
            if error is None:
                self._ask(state)
        if error is not None:
            if not isinstance(error, Unavailable | Overloaded):
                raise violation("watch", f"a client's watch failed with an unexpected error: {error!r}")
            self._count[f"watch_{type(error).__name__}"] += 1
            self._scheduler.after(RETRY_S, self._ask, state)
