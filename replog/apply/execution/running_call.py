"""``RunningCall`` is the one way into the application's code that only this node runs (S2, S4).

It notes each call for those who time it (``process.call_clock``), and refuses a call that has recently run away
(``incidents``). A slot that every replica runs must not come here, because all must compute the same results.
"""

import math
import sys
import threading
from collections.abc import Callable
from threading import get_ident
from time import monotonic_ns
from typing import Any, Final

from xxhash import xxh3_64_intdigest

from replog.apply.machine_hooks import MachineHooks
from replog.process.call_clock import BEGAN, CODE, GIVEN_UP, MARK, THREAD, new_note
from replog.process.fork import own

from .incidents import DEATHS_MAX, Ending, Incidents

COMMAND: Final = 1
QUERY: Final = 2
"""Kinds of calls. That of a timer or of a migration step is a hash."""


class RunawayCall(BaseException):
    """A call has exceeded the time limit, or has ended a node's process. ``except Exception`` does not catch this."""


class TimeLimitExceeded(RunawayCall):
    """This run of a call has taken longer than ``[node] command_limit_s``."""


class CallRefused(RunawayCall):
    """A call did not run, because it has recently run away."""


class RunningCall:
    """The running call of one node. Only one call runs at a time, and calls are not nested.

    Args:
        note: The words that ``process.call_clock`` describes. A node maps them from a file, which outlives a crash.
    """

    def __init__(self, note: memoryview | None = None) -> None:
        self.note = note or new_note()
        self.lock = threading.Lock()
        """While another thread holds this, the call does not end."""
        self.incidents = Incidents()
        self.caller = 0
        """The caller of the running call."""
        self.overdue = ""
        """The error with which the running call must fail. Only the holder of ``lock`` sets it."""
        self.hooks = MachineHooks()
        """Those of the state machine, which identify a request and name its method."""
        self.node = 0
        """Tells this node's checks of its state from those of its peers."""
        own(self)

    def run[T](self, kind: int, request: bytes, caller: int, function: Callable[..., T], *arguments: Any) -> T:
        """Call ``function`` under the time limit. Its result clears the call of all earlier incidents.

        Args:
            kind: Together with ``request``, it identifies the repeats of this call.
            caller: Identifies who is refused after a first overrun, unless the request has an idempotency key.

        Raises:
            TimeLimitExceeded: The call has reached the limit, even if it has then returned.
            CallRefused: ``function`` was not called.
        """
        request, variant, key = self.hooks.identify(request)
        mark = xxh3_64_intdigest(request, kind ^ variant)
        caller = key or caller
        if mark in self.incidents.suspects:
            self._refuse(mark, request, caller)
        self.begin(mark, caller)
        try:
            result = function(*arguments)
        finally:
            self.end()
        if mark in self.incidents.suspects:
            self._clear(mark)
        return result

    def run_step[T](self, job: bytes, function: Callable[..., T], *arguments: Any) -> T:
        """Run one step of a background job as ``run`` does. Only ``end_job`` clears the job of its incidents.

        Any step may fail, so a job that starts again would otherwise be cleared by its first step.
        """
        mark = self._mark_of(job)
        self._refuse(mark, b"", 0)
        self.begin(mark, 0)
        try:
            return function(*arguments)
        finally:
            self.end()

    def run_check[T](self, name: str, function: Callable[..., T], *arguments: Any) -> T:
        """Run a check of this node's whole state as a job of one step. Its reads should call ``renew``."""
        job = f"{name} on {self.node}".encode()
        result = self.run_step(job, function, *arguments)
        self.end_job(job)
        return result

    def end_job(self, job: bytes) -> None:
        """Record that all steps of a background job have returned."""
        if (mark := self._mark_of(job)) in self.incidents.suspects:
            self._clear(mark)

    def _mark_of(self, job: bytes) -> int:
        """Return the mark of a job. It differs between builds, so that a bad one stops no other's job."""
        return xxh3_64_intdigest(job, self.note[CODE])

    def begin(self, mark: int, caller: int) -> None:
        """Start the clock for a call, or for the next time slice of one that has called ``end``."""
        self.caller = caller
        note = self.note
        note[MARK] = mark
        note[THREAD] = get_ident()
        note[BEGAN] = monotonic_ns()

    def renew(self) -> None:
        """Start the clock again, because a scan of the whole state has made progress."""
        if not self.overdue:
            self.note[BEGAN] = monotonic_ns()

    def end(self) -> None:
        """Stop the clock, unless it runs for another thread. Raise ``TimeLimitExceeded`` if the call is overdue."""
        note = self.note
        if note[THREAD] != get_ident():  # a paused query is unwinding by itself
            return
        if note[GIVEN_UP]:  # the process is restarting, and its signal for the stack may have cut a wait short
            threading.Event().wait()
        with self.lock:
            note[BEGAN] = note[MARK] = 0
        if overdue := self.overdue:
            self.overdue = ""
            if not isinstance(sys.exception(), TimeLimitExceeded):
                raise TimeLimitExceeded(overdue)

    def _refuse(self, mark: int, request: bytes, caller: int) -> None:
        if (refusal := self.incidents.refusal(mark, caller)) is None:
            return
        name = self.hooks.method_name(request) if request else "this step"
        reason = refusal.reason or (
            f"a node's process has ended inside {name} {DEATHS_MAX} times in a row, as by os._exit, a crash or a lack "
            "of memory"
        )
        raise CallRefused(
            f"{reason}. The nodes refuse the same call for another {math.ceil(refusal.left_s)} s, or until their code "
            "changes"
        )

    def _clear(self, mark: int) -> None:
        self.incidents.add(mark, monotonic_ns(), Ending.SUCCESS)

    def on_forked(self) -> None:
        """Keep a forked child from changing its parent's note, and from waiting for its parent's watchdog."""
        self.note = new_note()
        self.lock = threading.Lock()
