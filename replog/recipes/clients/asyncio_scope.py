"""``AsyncioScope``: a cancel scope for asyncio that may be left in any order, and in another task.

It is made of anyio scopes, so it cancels every ``await`` of its block that no inner ``anyio.CancelScope`` shields.
anyio requires a task to leave its own scopes, the innermost first. To leave an outer one, the task therefore leaves the
inner ones too, and enters them again. A scope that another task has left is disabled, and its own task leaves it when
it next enters or leaves a scope.
"""

import asyncio
from types import TracebackType
from typing import Any, Self
from weakref import WeakKeyDictionary

import anyio

_stacks: WeakKeyDictionary[asyncio.Task[Any], list[AsyncioScope]] = WeakKeyDictionary()
"""The scopes that each task is in, the innermost last."""


class AsyncioScope:
    """Cancels the ``await`` expressions of a ``with`` block once ``cancel`` is called.

    The end of the block suppresses the cancellations that this scope caused, and lets all others through.
    """

    def __init__(self) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._task = task
        self._stack = _stacks.setdefault(task, [])
        self._is_cancelled = self._is_left = False

    def cancel(self) -> None:
        """Cancel the block's current ``await`` and all later ones."""
        if not self._is_left:
            self._is_cancelled = True
            self._scope.cancel()

    def __enter__(self) -> Self:
        self._unwind(None)
        self._push()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool:
        self._is_left = True
        self._barrier.shield = self._is_cancelled
        return asyncio.current_task() is self._task and self._unwind(error)

    def _push(self) -> None:
        scope = anyio.CancelScope().__enter__()
        barrier = anyio.CancelScope().__enter__()
        self._scope = scope
        self._barrier = barrier
        self._stack.append(self)
        if self._is_cancelled:
            self._scope.cancel()

    def _unwind(self, error: BaseException | None) -> bool:
        """Take the task out of all scopes that were left. Return whether this one has absorbed ``error``."""
        is_absorbed = False
        open_scopes = []
        try:
            while any(scope._is_left for scope in self._stack):
                try:
                    self._stack[-1]._barrier.__exit__(None, None, None)
                except RuntimeError:  # the task is inside another anyio scope
                    break
                top = self._stack.pop()
                if not top._is_left:
                    open_scopes.append(top)
                if top is self and error is not None:
                    is_absorbed = top._scope.__exit__(type(error), error, error.__traceback__)
                else:
                    top._scope.__exit__(None, None, None)
        finally:
            for scope in reversed(open_scopes):
                scope._push()
        return is_absorbed
