"""The watches of a sandbox. They read the applier's change feed, so their batches and cursors are a node's."""

import sys
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final, cast

from replog import blocking
from replog.apply.applier import Applier
from replog.apply.change_feed import FIRST_PAGE, Position
from replog.client.arguments import timeout_checked
from replog.client.options import ClientOptions
from replog.client.request_steps import run_steps_blocking
from replog.client.watch import Watch, WatchBatch, WatchSource, slot_checked
from replog.paxos.ballot import Slot
from replog.recipes.clients.sandbox_activity import LOCK, SandboxActivity
from replog.wire.watch_messages import WatchChanges

HISTORY_BYTES: Final = 64 * 2**20
"""A watcher that is further behind gets a new snapshot."""


class SandboxWatch[K, V](Watch[K, V]):
    """An async watch of a sandbox. ``applier`` returns the current one, which a restart replaces."""

    def __init__(
        self,
        applier: Callable[[], Applier],
        activity: SandboxActivity,
        source: WatchSource,
        after: str | None,
        query: Callable[..., Awaitable[bytes]],
    ) -> None:
        super().__init__(cast("Any", None), lambda: None, source, after, ClientOptions().timeout_s, query)
        self._applier = applier
        self._activity = activity

    @property
    def slot(self) -> int:
        with LOCK:
            if self._state.digest or self._state.is_awaited:  # only a step takes the first snapshot
                self._has_news()
            return self._state.current_slot

    async def _wait_until(self, is_over: Callable[[], bool], slot: int) -> None:
        with self._listening():
            await self._activity.wait_async(lambda: self._is_closed or is_over())

    @contextmanager
    def _listening(self) -> Iterator[None]:
        self._state.listeners.append(self._activity.notify)
        try:
            yield
        finally:
            self._state.listeners.remove(self._activity.notify)

    async def _wait(self) -> WatchChanges:
        await self._activity.wait_async(self._has_news)
        if self._is_closed:
            raise StopAsyncIteration
        assert self._state.batch is not None
        return self._state.batch

    def _has_news(self) -> bool:
        """Fetch the next message unless one is waiting. Return whether there is one now, or the watch is closed."""
        state = self._state
        applier = self._applier()
        feed = applier.feed
        through = applier.applied_through
        while not self._is_closed and state.batch is None:
            found = feed.changes(Position(Slot(state.slot), state.digest), through, [state.prefix])
            if found is None:
                if not feed.history_slots:
                    feed.retain(HISTORY_BYTES, through, is_inside_slot=False)
                feed.close_snapshot(FIRST_PAGE)  # Ctrl-C may have interrupted an earlier call
                while (page := feed.first_page(state.parts or state.prefix, through, sys.maxsize)) is None:
                    pass
                state.slot = page.position.slot
                state.digest = page.position.digest
                state.batch = WatchChanges(0, page.rows, state.slot, state.digest, is_reset=True)
            elif found.position.slot == state.slot:
                state.current_slot = state.slot
                return False
            else:
                state.slot = found.position.slot
                state.digest = found.position.digest
                if writes := feed.select(found.by_prefix.get(0, []), state.parts or state.prefix):
                    state.batch = WatchChanges(0, writes, state.slot, state.digest)
        return True

    def _fetch_ahead(self) -> None:
        """Do nothing, because the state is at hand."""

    def close(self) -> None:
        self._is_closed = True
        self._activity.notify()

    async def aclose(self) -> None:
        self.close()

    def __del__(self) -> None:
        """Do nothing, because no node has to be told."""


class BlockingSandboxWatch[K, V](blocking.Watch[K, V]):
    """A blocking watch of a sandbox."""

    def __init__(self, watch: SandboxWatch[K, V], query: Callable[[bytes], bytes]) -> None:
        self._watch = watch
        self._query = query

    def __next__(self) -> WatchBatch[K, V]:
        watch = self._watch
        with watch._stepping():
            watch._activity.wait(watch._has_news)
        with LOCK:
            if watch._is_closed or watch._state.batch is None:
                raise StopIteration
            while (batch := watch._take(watch._state.batch, threading.current_thread())) is None:
                run_steps_blocking(watch._convert_newer_rows(watch._state.batch), self._query)
            return batch

    @property
    def slot(self) -> int:
        return self._watch.slot

    def _needs_batch(self, slot: int) -> bool:
        watch = self._watch
        slot = slot_checked(slot)
        with watch._stepping():
            watch._activity.wait(lambda: watch._is_closed or watch._is_decided(slot))
        return watch._is_before(slot)

    def wait_for(self, slot: int, *, timeout: float | None = None) -> None:
        watch = self._watch
        slot = slot_checked(slot)
        caller = threading.current_thread()
        end_s = time.monotonic() + (watch._timeout_s if timeout is None else timeout_checked(timeout))
        with watch._listening():
            watch._activity.wait(lambda: watch._is_closed or watch._has_applied(slot, caller), end_s)
        watch._check_applied(slot, caller)

    def close(self) -> None:
        self._watch.close()
