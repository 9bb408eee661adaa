"""A trio clock that does not count the time for which the event loop was stalled.

A test that runs several nodes and their clients in one event loop depends on timeouts of 100 to 500 ms: elections,
the client's failure detector, handshakes. On the system clock, a busy machine or a garbage collection makes them
expire although the awaited message is ready. ``tests/conftest.py`` runs every async test on this clock instead.
"""

import time
from collections.abc import Awaitable, Callable, Sequence

import trio
import trio.testing

STEP_MAX_S = 0.002
"""The most that the clock advances between two readings while tasks run."""
JUMP_MAX_S = 0.005
"""The largest step of ``pass_time``."""
START_S = 100_000.0
"""Far from zero, like trio's own clock, so that code which confuses a time with a duration fails."""


class LoopClock(trio.abc.Clock, trio.abc.Instrument):
    """Follows real time, but skips stalls.

    A wait for I/O counts up to the timeout that the loop asked for. While tasks run, the time between two readings
    counts up to ``STEP_MAX_S``, so ``time.sleep`` barely moves the clock: use ``jump`` to simulate slow work.
    Otherwise the clock never runs faster than real time, so other threads and processes lose no time.
    """

    def __init__(self) -> None:
        self._is_waiting = False
        # The step's start on this clock, its start in real time, and its limit. Other threads read it as one value.
        self._step = (START_S, time.perf_counter(), STEP_MAX_S)

    def start_clock(self) -> None:
        pass

    def current_time(self) -> float:
        return self._advance(STEP_MAX_S)

    def deadline_to_sleep_time(self, deadline: float) -> float:
        return deadline - self.current_time()

    def before_io_wait(self, timeout: float) -> None:
        self._advance(timeout)
        self._is_waiting = True

    def after_io_wait(self, timeout: float) -> None:
        self._is_waiting = False
        self._advance(STEP_MAX_S)

    def jump(self, seconds: float) -> None:
        """Add ``seconds`` at once, as slow work on the event loop would."""
        began_s, real_began_s, limit_s = self._step
        self._step = (began_s + seconds, real_began_s, limit_s)

    def _advance(self, next_limit_s: float) -> float:
        began_s, real_began_s, limit_s = self._step
        real_now_s = time.perf_counter()
        now_s = began_s + min(real_now_s - real_began_s, limit_s)
        if not self._is_waiting:  # a reading by another thread does not end the wait
            self._step = (now_s, real_now_s, next_limit_s)
        return now_s


async def pass_time(seconds: float) -> None:
    """Let ``seconds`` pass on the ``LoopClock`` without waiting for them, in place of ``trio.sleep``.

    The clock jumps in small steps. Before each step, the other tasks handle their timers and their ready sockets.
    Other threads and processes get no time, so do not use this while a timeout depends on them.
    """
    clock = trio.lowlevel.current_clock()
    assert isinstance(clock, LoopClock)
    until_s = clock.current_time() + seconds
    while True:
        await trio.testing.wait_all_tasks_blocked()
        if (left_s := until_s - clock.current_time()) <= 0:
            return
        clock.jump(min(left_s, JUMP_MAX_S))


def run[T](
    test: Callable[[], Awaitable[T]],
    *,
    clock: trio.abc.Clock | None = None,
    instruments: Sequence[trio.abc.Instrument] = (),
) -> T:
    """Run ``test`` like ``trio.run``, on a ``LoopClock`` unless the test brings its own clock."""
    if clock is None:
        clock = LoopClock()
        instruments = [*instruments, clock]
    return trio.run(test, clock=clock, instruments=instruments)
