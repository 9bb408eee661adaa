"""A cancel scope that uses the running event loop's own kind of cancellation.

anyio's scope cancels every ``await`` in the block, including those in ``finally`` clauses, and must be left in the task
that entered it. asyncio code expects neither, so under asyncio the task is cancelled once, as ``asyncio.timeout`` does.
"""

import asyncio
from types import TracebackType

import sniffio
import trio


class TaskScope:
    """A block of an asyncio task that ``cancel`` ends. The block's exit absorbs that cancellation and no other."""

    def __init__(self) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._task = task
        self._cancellations_before = task.cancelling()
        self._scheduled: asyncio.Handle | None = None
        self._has_cancelled = self._is_left = False

    def cancel(self) -> None:
        """Cancel the block at its current or next ``await``. Do nothing if it was already cancelled or left."""
        if self._scheduled is None and not self._is_left:
            # If the task cancelled itself, the cancellation could arrive after the block has ended.
            self._scheduled = self._task.get_loop().call_soon(self._cancel_task)

    def _cancel_task(self) -> None:
        self._has_cancelled = self._task.cancel()

    def __enter__(self) -> TaskScope:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool:
        self._is_left = True
        if self._scheduled is not None:
            self._scheduled.cancel()
        is_only_ours = self._has_cancelled and self._task.uncancel() <= self._cancellations_before
        return is_only_ours and isinstance(error, asyncio.CancelledError)


def cancel_scope() -> trio.CancelScope | TaskScope:
    """Return a cancel scope for the current task."""
    return trio.CancelScope() if sniffio.current_async_library() == "trio" else TaskScope()
