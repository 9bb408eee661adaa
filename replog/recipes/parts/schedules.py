"""``Schedules``: the cron schedules of a queue.

Each schedule has one timer. Its command pushes a job and sets the next timer atomically, so a due time gives exactly
one job. The next time is the first one after the current log time, so all times missed in an outage give one job.
"""

from abc import ABC, abstractmethod
from datetime import UTC, datetime, timedelta, tzinfo
from functools import partial
from typing import Annotated, Any, ClassVar, Final

import attrs

from replog.apply.deploys.versions import ISOLATED_RECIPE_TIMERS, JOB_PRIORITIES, SCHEDULE_OVERLAP, SCHEDULES
from replog.errors import Rejected
from replog.recipes.job import PRIORITY_MAX
from replog.service.calls.methods import command, query
from replog.service.context import allow_on_full_disk, has_cluster_version
from replog.service.service import Part
from replog.service.values.time_zones import with_rules
from replog.service.values.value_codecs import Mismatch, Parsed

from .cluster_version_gate import added_in, not_finalized
from .cron import Cron
from .isolation import retried, run_isolated
from .value_table import Undecodable, ValueTable

SCHEDULES_MAX: Final = 1000
# The simulator uses these examples. They fire rarely, because a frequent timer would keep it from reaching a service's
# later timers.
CronExpression = Annotated[str, Parsed("cron expression", Cron, examples=("@yearly", "30 2 29 2 *"))]


@attrs.frozen
class Schedule[T = Any]:
    """A cron schedule of a ``Queue``.

    Attributes:
        name: The name that identifies it in its queue.
        cron: The cron expression.
        value: What each of its jobs gets.
        zone: The name of the time zone.
        due: When it pushes the next job, in UTC.
        overlap: Whether it pushes a job while its previous one is unfinished.
        priority: The priority of its jobs.
    """

    _replog_added_fields: ClassVar = ("overlap", "priority")

    name: str
    cron: str
    value: T
    zone: str
    due: datetime
    overlap: bool = True
    priority: int = 0


@attrs.frozen
class _Row[T = Any]:
    _replog_added_fields: ClassVar = ("overlap", "last_job", "priority")

    cron: str
    value: T
    zone: tzinfo
    due: datetime
    overlap: bool = True
    last_job: int = 0
    priority: int = 0


def check_priority(priority: int) -> None:
    """Raise an exception unless the cluster can store a job with this priority, which is not 0."""
    if not has_cluster_version(JOB_PRIORITIES):
        raise TypeError(not_finalized("a job's priority"))
    if abs(priority) > PRIORITY_MAX:
        raise Rejected(f"priority must be from {-PRIORITY_MAX} to {PRIORITY_MAX}, not {priority}")


class Schedules[T = Any](Part, ABC):
    """A part that calls its ``push`` at the times of cron expressions."""

    _replog_repair_with: ClassVar[tuple[str, ...]] = ("schedule", "unschedule")
    _cron_schedules = ValueTable[str, _Row[T]](name="cron_schedules")

    @abstractmethod
    def push(self, value: T, *, priority: int = 0) -> int:
        """Add a job, and return its id."""

    @abstractmethod
    def _is_unfinished(self, id: int) -> bool:
        """Return whether a job is delayed, ready or taken."""

    @command
    @added_in(SCHEDULES)
    @added_in(SCHEDULE_OVERLAP, "overlap")
    def schedule(
        self, name: str, cron: CronExpression, value: T, zone: tzinfo = UTC, *, overlap: bool = True, priority: int = 0
    ) -> datetime:
        """Push a job at each time that matches a cron expression. Return the next such time.

        A call replaces the schedule with the same name. Repeating it neither adds nor skips a job. After an outage, all
        missed times give one job. A time that daylight saving skips or repeats gives one job.

        Args:
            name: The name of the schedule.
            cron: Five fields as in crontab, such as ``30 2 * * MON-FRI``, or a shorthand such as ``@daily``.
            value: What each job gets.
            zone: The time zone of the expression, such as ``ZoneInfo("Europe/Berlin")``. Its rules are stored.
            overlap: With False, a due time gives no job while the schedule's previous job is delayed, ready or taken.
            priority: The priority of each job, as for ``push``.

        Raises:
            ValueError: At the caller, if the expression is invalid or never matches.
            Rejected: The queue already has 1,000 other schedules, or the priority is out of range.
        """
        if priority:
            check_priority(priority)
        last_job = 0
        if name in self._cron_schedules:
            allow_on_full_disk()  # workers repeat this call when they start, so it must work on a full disk
            self._push_scheduled(name)  # the timer may be overdue, because one slot fires a limited number of timers
            if row := self._cron_schedules.get(name):  # a subclass's ``push`` may have removed it
                last_job = row.last_job
        elif len(self._cron_schedules) >= SCHEDULES_MAX:
            raise Rejected(f"a queue has at most {SCHEDULES_MAX:,} schedules; remove one with unschedule")
        return self._plan_schedule(name, _Row(cron, value, zone, self.now, overlap, last_job, priority))

    @command
    @added_in(SCHEDULES)
    def unschedule(self, name: str) -> bool:
        """Remove a schedule, and keep the jobs that it has pushed. Return False if there is no such schedule."""
        allow_on_full_disk()  # removing frees space, so it is allowed even if this schedule is already gone
        self.cancel(self._push_scheduled, name)
        return self._cron_schedules.pop(name, None) is not None

    @query
    @added_in(SCHEDULES)
    def schedules(self) -> list[Schedule[T]]:
        """Return the schedules, ordered by name."""
        rows = list(self._cron_schedules.scan())
        for name, row in rows:
            if type(row.value) is Undecodable:
                raise ValueError(f"the value of the schedule {name!r} no longer fits its class; replace or remove it")
        return [
            Schedule(name, row.cron, row.value, str(row.zone), row.due, row.overlap, row.priority) for name, row in rows
        ]

    @command
    @added_in(SCHEDULES)
    @retried
    def _push_scheduled(self, name: str) -> None:
        row = self._cron_schedules.get(name)
        if row is None or row.due > self.now:
            return
        self._plan_schedule(name, row)
        if not has_cluster_version(ISOLATED_RECIPE_TIMERS):
            try:
                self.push(row.value)
            except Rejected:  # a separate timer repeats the push, so that its failure is reported
                self.after(timedelta(0), self.push, row.value)
        elif row.overlap or not self._is_unfinished(row.last_job):
            run_isolated(partial(self._push_from_schedule, name), f"{self._replog_path}push", schedule=name)

    def _push_from_schedule(self, name: str) -> None:
        pushed = self._cron_schedules[name]
        options = {"priority": pushed.priority} if pushed.priority else {}  # a subclass's ``push`` may lack it
        job_id = self.push(pushed.value, **options)
        if type(job_id) is int and (row := self._cron_schedules.get(name)):  # a subclass may return or do anything
            self._cron_schedules[name] = attrs.evolve(row, last_job=job_id)

    def _plan_schedule(self, name: str, row: _Row[T]) -> datetime:
        """Store a schedule, and set its timer to the first due time after now."""
        try:
            rules = with_rules(row.zone)
        except Mismatch as error:  # only in a direct call from another command
            raise error.of("schedule: zone") from None
        due = Cron(row.cron).next_after(self.now, rules)
        self._cron_schedules[name] = attrs.evolve(row, zone=rules, due=due)
        self.at(due, self._push_scheduled, name)
        return due
