"""``AsyncioScope``: a cancel scope for asyncio that may be left in any order, and in another task.

Like an anyio scope, it cancels every ``await`` of its block that no inner ``anyio.CancelScope`` shields. An anyio scope
cannot take its place, because a program may hold locks hand over hand, or release one in another task.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from itertools import takewhile
from types import TracebackType
from typing import Any, Final, Self

SHIELD_POLL_S: Final = 0.01
"""How often a cancelled scope checks whether its task has left a shield."""


class AsyncioScope:
    """Cancels the task that entered it, from ``cancel`` until the exit. The exit absorbs only these cancellations."""

    def __init__(self) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._task = task
        self._cancellations_before, self._cancellations = task.cancelling(), 0
        self._outer_scopes = set(_anyio_scopes(task))
        self._is_left = False

    def cancel(self) -> None:
        """Cancel the block's current ``await`` and all later ones. Call this from another task."""
        task = self._task
        if self._is_left or task.done():
            return
        inner_scopes = takewhile(lambda scope: scope not in self._outer_scopes, _anyio_scopes(task))
        if any(scope.shield for scope in inner_scopes):
            task.get_loop().call_later(SHIELD_POLL_S, self.cancel)
        else:
            self._cancellations += task.cancel()
            task.get_loop().call_soon(self.cancel)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool:
        self._is_left = True
        for _ in range(self._cancellations):
            self._task.uncancel()
        is_only_ours = self._cancellations > 0 and self._task.cancelling() <= self._cancellations_before
        return is_only_ours and isinstance(error, asyncio.CancelledError) and asyncio.current_task() is self._task


def _anyio_scopes(task: asyncio.Task[Any]) -> Iterator[Any]:
    """Yield the anyio cancel scopes that a task is in, the innermost first.

    anyio has no public way to ask this. If its internals change, no scope is found, and shields are ignored.
    """
    try:
        from anyio._backends._asyncio import _task_states

        scope = _task_states[task].cancel_scope
    except (ImportError, AttributeError, KeyError):
        return
    while scope is not None:
        yield scope
        scope = getattr(scope, "_parent_scope", None)
