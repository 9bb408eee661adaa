"""A coroutine made from a thread, for synchronous code that must give up control in the middle of its work.

The call and its owner take turns: each blocks while the other runs. So the call needs no lock to use the owner's
objects, and the order of their steps is deterministic.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from contextvars import Context
from typing import Generic, TypeVar

from replog.process.fork import end_child

from .fixed_stack import get_limit, set_limit, start_thread

_T = TypeVar("_T")


class Interrupted(BaseException):
    """Unwinds a call whose result is no longer wanted. An ``except Exception`` in user code does not catch it."""


class SuspendableCall(Generic[_T]):
    """Runs ``call`` in steps, in an empty ``contextvars`` context. The owner must finally ``cancel`` it."""

    def __init__(self, name: str, call: Callable[[], _T]) -> None:
        self._name, self._call = name, call
        self._resumed, self._suspended = threading.Lock(), threading.Lock()
        """Releasing one of these locks wakes the other side."""
        self._resumed.acquire()
        self._suspended.acquire()
        self._owner_limit = get_limit()
        """The recursion limit to restore for the owner, which a lower one could crash."""
        self._has_thread = self._is_cancelled = False
        self._result: _T | None = None
        self._error: BaseException | None = None

    def resume(self) -> _T | None:
        """Run the call until it suspends itself or ends. Return its result, or None if it is suspended.

        Raises the call's exception, or ``RuntimeError`` if the process cannot start a thread.
        """
        if not self._has_thread:
            start_thread(self._name, self._run)
            self._has_thread = True
        self._switch()
        if self._error is not None:
            try:
                raise self._error
            finally:
                self._error = None  # the traceback refers to this object
        return self._result

    def suspend(self) -> None:
        """Hand control to the owner until it resumes the call. Only the call itself may use this.

        Raises:
            Interrupted: The owner has cancelled the call.
        """
        if not self._is_cancelled:
            set_limit(self._owner_limit)
            self._suspended.release()
            self._resumed.acquire()
        if self._is_cancelled:
            raise Interrupted

    def cancel(self) -> None:
        """Unwind the call if it is suspended, and discard its outcome. Call this once, also after its end."""
        self._is_cancelled = True
        if self._has_thread:
            self._switch()
        self._result = self._error = None
        del self._call  # it may refer to this object, and must not wait for the garbage collector

    def _switch(self) -> None:
        self._owner_limit = get_limit()
        self._resumed.release()
        self._suspended.acquire()

    def _run(self) -> None:
        process = os.getpid()
        self._resumed.acquire()
        try:
            self._result = Context().run(self._call)
        except BaseException as error:
            self._error = error
        set_limit(self._owner_limit)
        if os.getpid() != process:
            end_child()  # the call forked, and its owner exists only in the parent
        self._has_thread = False
        self._suspended.release()
