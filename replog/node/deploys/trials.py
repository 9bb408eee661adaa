"""The read-only trials of a service's next version that a leader runs for its operators (``service.versions.trial``).

A trial exists only in the leader's memory, and only while a client keeps asking for it. So it leaves nothing, however
it ends, and a new leader starts it again.
"""

from __future__ import annotations

import itertools
from typing import Final, NamedTuple

import attrs

from replog.apply.machine_hooks import TrialReport
from replog.node.clients.position import NodePosition

UNASKED_S_MAX: Final = 5.0
"""How long a leader keeps its work for a client that has stopped asking. A client asks ten times a second."""


class TrialKey(NamedTuple):
    """What a trial is for. Clients that ask for the same share one."""

    version: int
    is_dry_run: bool


@attrs.define
class _Running:
    number: int
    asked_at_s: float
    report: TrialReport


class Trials:
    """Starts, advances and forgets trials."""

    def __init__(self, position: NodePosition) -> None:
        self._position, self._numbers = position, itertools.count()
        self.running: dict[TrialKey, _Running] = {}
        """The trials in progress, and those whose result is kept."""

    def ask(self, key: TrialKey, now_s: float, *, is_first: bool) -> TrialReport:
        """Return the state of a trial, and start it if necessary.

        Args:
            is_first: Whether a new command asks. It gets no earlier failure, because the data may have been repaired.
        """
        if is_first and key in self.running and self.running[key].report.problem:
            self.end(key)
        if key not in self.running:
            number = next(self._numbers)
            self.running[key] = _Running(number, now_s, self._position.applier.resume_trial(number, key.version))
        self.running[key].asked_at_s = now_s
        return self.running[key].report

    def step(self, now_s: float) -> bool:
        """Run one time slice of each unfinished trial. Return whether more work is left."""
        for key, trial in list(self.running.items()):
            if now_s > trial.asked_at_s + UNASKED_S_MAX:
                self.end(key)
            elif not trial.report.is_done:
                trial.report = self._position.applier.resume_trial(trial.number, key.version)
        return not all(trial.report.is_done for trial in self.running.values())

    def end(self, key: TrialKey) -> None:
        self._position.applier.end_trial(self.running.pop(key).number)

    def end_all(self) -> None:
        for key in list(self.running):
            self.end(key)
