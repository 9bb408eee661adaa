"""A service for the simulator whose timers often meet a ``down`` that raises before the activation.

Each such timer must stay pending, and the invariant fails if one is lost. Run it with ``make sim-migration``.
"""

from datetime import timedelta

import replog
from replog.apply.deploys.versions import CLUSTER_VERSION_12
from replog.service.calls.method_lookup import method_of
from replog.service.context import current_frame, has_cluster_version
from replog.service.timer_calls import prepare_timer


def down(number):
    if number % 2:
        raise ValueError("an awkward row")
    return str(number)


class Second(replog.Service, version=2):
    rows = replog.Table[int, int]()
    rows.migrate(to=2, old=str, up=int, down=down)
    waiting = replog.Table[int, bool]()

    @replog.command
    def save_later(self, number: int) -> None:
        number = number % 4 if has_cluster_version(CLUSTER_VERSION_12) else 0  # earlier versions drop such a timer
        for earlier in list(self.waiting):  # an invariant cannot see the timers of the running slot
            self.waiting[earlier] = self._has_timer(earlier)
        self.waiting.setdefault(number, True)
        self.after(timedelta(milliseconds=20), self._save, number)

    @replog.command(internal=True)
    def _save(self, number: int) -> None:
        self.rows[number] = number
        del self.waiting[number]

    def _has_timer(self, number):
        frame = current_frame("a command")
        return frame.staged.has_timer(prepare_timer(frame, method_of(self._save), (number,), {})[0])

    @replog.invariant
    def no_timer_is_lost(self):
        yield from (f"the timer of {number} is lost" for number, has_timer in self.waiting.items() if not has_timer)
