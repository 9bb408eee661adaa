"""The driver of a ``LeaseMachine`` for blocking clients. It uses only the client's public methods.

The caller's own thread acquires the lease and gives it back. One timer thread serves the whole process. It starts a
thread for a lease only when that is due for renewal, so a short block needs none.
"""

import math
import os
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Final, assert_never

import attrs

from replog import blocking
from replog.client.core.shed_exemptions import never_shed
from replog.errors import OutcomeUnknown
from replog.process.operating_system import register_at_fork
from replog.process.thread_start import start_thread

from .lease_machine import LeaseMachine, Outcome, Pause, Send, Step, Steps, Wait, WatchRow
from .lease_stop import Stop

CALL_S: Final = 2.0
"""The timeout of one blocking call. The driver notices a stop only between calls.

The timeout doubles whenever a command gets no reply in that time, so that a slow cluster can still answer.
"""
TIMER_IDLE_S: Final = 1.0
"""The timer thread exits after this long without a timer. It also wakes at least this often."""
_WAIT_S_MAX: Final = 3600.0
"""The longest single wait, because ``threading.Lock.acquire`` refuses very long timeouts."""


class ThreadDriver:
    """Runs the phases of leases on one blocking client."""

    now_s = staticmethod(time.monotonic)

    def __init__(self, client: blocking.Client) -> None:
        self._client = client
        self._process = 0
        """The id of the process that acquired the latest lease. It differs from the current one after a fork."""
        self._call_s = CALL_S

    def acquire(self, machine: LeaseMachine, timeout_s: float = math.inf, stop: Stop | None = None) -> bool:
        """Acquire a lease. After a timeout, a stop or an exception, give up any lease or place in the queue."""
        is_granted = False
        self._process = os.getpid()
        try:
            is_granted = bool(self._run(machine.acquire(timeout_s), stop)) and not (stop and stop.is_set)
        finally:
            if not is_granted:
                machine.end(Outcome.UNUSED)
                self.give_back(machine)
        return is_granted

    @contextmanager
    def renewing(self, machine: LeaseMachine) -> Iterator[None]:
        """Renew a lease during a blocking block, which cannot be cancelled."""

        def renew() -> None:
            try:
                self._run(machine.renew(), stop)
            finally:
                if not stop.is_set:
                    machine.lose()

        stop = Stop()
        timer = _Timer(machine.renew_at_s, renew)
        try:
            _timers.add(timer)
            yield
        finally:
            _timers.remove(timer)
            stop.set()

    def give_back(self, machine: LeaseMachine) -> None:
        """Give back a lease that has ended. If that takes long, go on in the background."""
        if os.getpid() != self._process:  # a forked child must not end its parent's lease
            return
        try:
            self._run(machine.give_back(machine.waits_until_s()))
        finally:
            if machine.is_owed:
                _timers.add(_Timer(0.0, lambda: self._run(machine.give_back())))

    def give_back_at(self, at_s: float, unused: Callable[[], Iterable[LeaseMachine]]) -> Callable[[], object]:
        """Give back leases in the background at ``at_s``. Return a function that cancels this."""
        timer = _Timer(at_s, lambda: [self._run(machine.give_back()) for machine in unused()])
        _timers.add(timer)
        return lambda: _timers.remove(timer)

    def _run[T](self, steps: Steps[T], stop: Stop | None = None) -> T | None:
        """Perform the steps and return their result, or return None after a stop."""
        try:
            step = next(steps)
            while stop is None or not stop.is_set:
                try:
                    result = self._perform(step, stop)
                except Exception as error:
                    step = steps.throw(error)
                else:
                    step = steps.send(result)
        except StopIteration as end:
            return end.value  # type: ignore[no-any-return]
        finally:
            steps.close()
        return None

    @never_shed()
    def _perform(self, step: Step, stop: Stop | None) -> Any:
        """Do the I/O that a ``LeaseMachine`` asks for, in the calling thread, and return the result for the machine."""
        left_s = max(0.0, step.until_s - time.monotonic())
        match step:
            case Send(request) if stop is None:
                return self._client.submit(request, timeout=None if left_s == math.inf else left_s).reply
            case Send(request):
                try:
                    reply = self._client.submit(request, timeout=min(left_s, self._call_s)).reply
                except OutcomeUnknown:
                    self._call_s *= 2
                    raise
                self._call_s = max(CALL_S, self._call_s / 2)
                return reply
            case WatchRow():
                return self._watch(step, stop or Stop())
            case Wait(flag):
                if flag is not None:
                    # A stop does not end this wait, or ``withdraw`` could overtake the batch of another thread.
                    bell = _Bell()
                    with flag.calling(bell.ring):
                        bell.wait(min(left_s, CALL_S))
                return None
            case Pause():
                self._client.submit_many([])  # sends nothing, but raises if the client is closed
                bell = _Bell()
                with (stop or Stop()).calling(bell.ring):
                    bell.wait(min(left_s, _WAIT_S_MAX))
                return None
            case _:
                assert_never(step)

    def _watch(self, step: WatchRow, stop: Stop) -> Any:
        with self._client.watch(step.row) as batches:
            timer = _Timer(step.until_s, batches.close)
            try:
                _timers.add(timer)
                with stop.calling(lambda: _timers.fire_now(timer)):
                    for batch in batches:
                        if step.is_news(value := batch.changes[-1].value if batch.changes else None):
                            return value
            finally:
                _timers.remove(timer)
        return None


class _Bell:
    """Wakes one waiting thread. Unlike ``threading.Event``, it is safe to ring in a signal handler."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._lock.acquire()

    def ring(self) -> None:
        with suppress(RuntimeError):  # it has been rung already
            self._lock.release()

    def wait(self, timeout_s: float) -> None:
        self._lock.acquire(timeout=max(0.0, timeout_s))


@attrs.define(eq=False)
class _Timer:
    at_s: float
    run: Callable[[], object]


class _Timers:
    """Runs each timer's function in a new thread, when it is due."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Forget all timers, and the timer thread."""
        self._timers: set[_Timer] = set()
        self._lock = threading.RLock()  # a signal handler may take a lock while its thread is in ``add``
        self._bell: _Bell | None = None
        """Wakes the timer thread. It is None while there is no such thread."""
        self._wake_at_s = math.inf

    def add(self, timer: _Timer) -> None:
        with self._lock:
            self._timers.add(timer)
            if self._bell is None:
                bell = _Bell()
                self._wake_at_s = min(timer.at_s, time.monotonic() + TIMER_IDLE_S)
                start_thread("replog lease timers", partial(self._serve, bell))
                self._bell = bell
            elif timer.at_s < self._wake_at_s:
                self._bell.ring()

    def remove(self, timer: _Timer) -> None:
        self._timers.discard(timer)

    def fire_now(self, timer: _Timer) -> None:
        """Make a timer due. A signal handler may call this."""
        timer.at_s = 0.0
        if (bell := self._bell) is not None:
            bell.ring()

    def _serve(self, bell: _Bell) -> None:
        """Start a thread for each timer that is due. Return once no timer is left."""
        while True:
            bell.wait(self._wake_at_s - time.monotonic())
            with self._lock:
                if self._bell is not bell:  # ``add`` was interrupted while it started this thread
                    return
                if not (timers := self._timers.copy()):
                    self._bell = None
                    return
                now_s = time.monotonic()
                due = [timer for timer in timers if timer.at_s <= now_s]
                self._wake_at_s = min([now_s + TIMER_IDLE_S, *(timer.at_s for timer in timers.difference(due))])
            for timer in due:
                with suppress(RuntimeError):  # No thread can start now. The timer stays for the next round.
                    start_thread("replog lease step", timer.run)
                    self._timers.discard(timer)


_timers: Final = _Timers()
register_at_fork(after_in_child=_timers.reset)
