"""A coroutine made from a thread, for synchronous code that must give up control in the middle of its work.

The call and its owner take turns: each blocks while the other runs. So the call needs no lock to use the owner's
objects, and the order of their steps is deterministic.

There is one exception. A suspended call may hold a lock. If the owner then waits for that lock, neither could ever go
on. So a call whose owner seems to be stuck unwinds by itself, which releases its locks, and its next ``resume`` raises
``RuntimeError``.
"""

import os
import threading
import time
from collections.abc import Callable
from contextvars import Context
from typing import Final

from replog.process.fork import end_child

from . import fixed_stack
from .fixed_stack import get_limit, set_limit, start_fixed_stack_thread

OWNER_POLL_S: Final = 0.05
"""How often a suspended call looks at its owner. The limits count polls, so a stopped process does not use them up."""
BLOCKED_POLLS_MAX: Final = 20
"""The limit while the owner is in a command or query, and the process uses almost no CPU time: it waits for a lock."""
BUSY_POLLS_MAX: Final = 100
"""The limit while the owner is in a command or query, and the process computes. That may also be another thread."""
POLLS_MAX: Final = 600
"""The limit in any case. The owner's own code can need a lock too, such as that of a log handler."""
_IDLE_CPU_SHARE: Final = 0.05
_OVERDUE: Final = (
    "the query was paused and the node did not resume it in time, probably because another call waited for a lock that "
    "a paused query held; do not read a table while holding a lock"
)


class Interrupted(BaseException):
    """Unwinds a call whose result is no longer wanted. An ``except Exception`` in user code does not catch it."""


class SuspendableCall[T]:
    """Runs ``call`` in steps, in an empty ``contextvars`` context. The owner must finally ``cancel`` it."""

    def __init__(self, name: str, call: Callable[[], T]) -> None:
        self._name = name
        self._call = call
        self._resumed = threading.Lock()
        self._suspended = threading.Lock()
        """Releasing one of these locks wakes the other side."""
        self._resumed.acquire()
        self._suspended.acquire()
        self._owner_limit = get_limit()
        """The recursion limit to restore for the owner, which a lower one could crash."""
        self._has_thread = self._is_cancelled = False
        self.is_overdue = False
        """Whether the call unwinds by itself, beside its owner."""
        self._result: T | None = None
        self._error: BaseException | None = None

    @property
    def is_unwinding(self) -> bool:
        """Whether the call's result is no longer wanted."""
        return self._is_cancelled or self.is_overdue

    def resume(self) -> T | None:
        """Run the call until it suspends itself or ends. Return its result, or None if it is suspended.

        Raises the call's exception, or ``RuntimeError`` if the process cannot start a thread or the call is overdue.
        """
        if not self._has_thread:
            start_fixed_stack_thread(self._name, self._run)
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
            Interrupted: The owner has cancelled the call, or has not resumed it in time. In the second case the owner
                may be running, so the call must unwind without using the owner's objects.
        """
        if not self.is_unwinding:
            set_limit(self._owner_limit)
            self._suspended.release()
            self.is_overdue = not self._wait_for_owner()
        if self.is_unwinding:
            raise Interrupted

    def _wait_for_owner(self) -> bool:
        """Wait until the owner resumes the call, and return True. Return False if the owner seems to be stuck."""
        polls_in_call = 0
        cpu_s = 0.0
        for _ in range(POLLS_MAX):
            if self._resumed.acquire(timeout=OWNER_POLL_S):
                return True
            polls_in_call = polls_in_call + 1 if fixed_stack.limits_lock.locked() else 0
            if polls_in_call <= 1:
                cpu_s = time.process_time()
            is_idle = time.process_time() - cpu_s < _IDLE_CPU_SHARE * polls_in_call * OWNER_POLL_S
            if polls_in_call >= (BLOCKED_POLLS_MAX if is_idle else BUSY_POLLS_MAX):
                break
        return False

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
        if self.is_overdue:  # this also drops the traceback, whose frames may hold a generator that has a lock
            self._result = None
            self._error = RuntimeError(_OVERDUE)
            self._resumed.acquire()
        set_limit(self._owner_limit)
        if os.getpid() != process:
            end_child()  # the call forked, and its owner exists only in the parent
        self._has_thread = False
        self._suspended.release()
