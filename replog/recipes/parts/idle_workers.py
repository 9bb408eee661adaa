"""``IdleWorkers``: the workers that wait for a job of one ``Queue``, so that a job wakes one of them and not all.

Each idle worker has a row, which it watches. Deleting the row wakes the worker, which then asks for a job again. The
worker that asked last is woken first, because it is the least likely to have crashed. A wake-up reserves no job, so a
crashed worker costs only time: while jobs stay ready, a timer wakes twice as many workers in each round.
"""

from datetime import datetime, timedelta
from itertools import islice
from typing import Final

from replog.service.calls.methods import command
from replog.service.context import allow_on_full_disk
from replog.service.service import Part
from replog.service.tables.table import Selection, Table

ROUND: Final = timedelta(milliseconds=250)
"""How long jobs may stay ready before more workers are woken."""
WOKEN_MAX: Final = 1024
"""The most workers that one round wakes."""
IDLE_MAX: Final = timedelta(minutes=10)
"""A worker is woken after this time even without a job, which removes the rows of crashed workers."""


class IdleWorkers(Part):
    """The idle workers of a queue, by the id of their request. The queue adds a worker only while no job is ready."""

    _replog_repair_with = ()
    _since = Table[str, datetime](name="since")
    _order = _since.index(lambda since: since)
    _woken = Table[None, int](name="woken")
    """How many workers the last round woke. The row exists only while ready jobs and idle workers are both waiting."""

    def only(self, taker: str) -> Selection[str, datetime]:
        """Select a worker's row, for ``watch``."""
        return self._since.only(taker)

    def add(self, taker: str) -> None:
        self._since[taker] = self.now
        self.after(IDLE_MAX, self.remove, taker)

    @command
    def remove(self, taker: str) -> bool:
        """Wake a worker. Return False if it was not idle."""
        if is_idle := taker in self._since:
            del self._since[taker]
            self.cancel(self.remove, taker)
        return is_idle

    def on_ready(self, ready: int) -> None:
        """Wake one worker for a job that has become ready. ``ready`` is the number of ready jobs, including it."""
        if None in self._woken:
            if not self._wake(1):
                self.stop_waking()
        # If other jobs were already ready and no round is pending, every worker is already awake.
        elif ready == 1 and self._wake(1):
            self._woken[None] = 1
            self.after(ROUND, self._next_round)

    def stop_waking(self) -> None:
        """Stop waking workers, because no job is ready or no worker is idle."""
        if self._woken.pop(None, 0):
            self.cancel(self._next_round)

    @command
    def _next_round(self) -> None:
        allow_on_full_disk()
        count = min(2 * self._woken.pop(None, 0), WOKEN_MAX)
        if count and self._wake(count) == count:
            self._woken[None] = count
            self.after(ROUND, self._next_round)

    def _wake(self, count: int) -> int:
        """Wake up to ``count`` workers, and return how many there were."""
        takers = [taker for taker, _ in islice(self._order.scan(reverse=True), count)]
        return sum(map(self.remove, takers))
