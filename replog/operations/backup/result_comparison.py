"""Judges whether other code gives the logged results of a batch.

The batch runs with the wall clock at its log time. If it differs, it runs again: first at other times within a minute,
and then in other time zones. ``field_comparison`` compares the log with those runs. Before a difference beside a random
id counts, many further runs look for a rare branch that could explain it.

Some results fit no run, although the code is the same: a rare random branch, a value from the environment or a file,
and the order of a set in another process. A difference with such a *doubt* is inconclusive.

There are up to 32 runs at other times and in other zones, and up to 1,000 that look for a rare branch. Those miss a
branch that fewer than about 1% of the ids take.

A command that differs is passed over in these cases:

- It draws from ``random`` or ``secrets``, or takes a rare branch for some random ids. That ends when four calls of its
  method in a row differ.
- A time zone, the environment or a file could explain the difference.
- It uses a setting that the code has read from the environment or a file, at import or in a cached function. A setting
  is recognized by its name in the application's own code.
- Only a field with ``Stored(default=...)`` differs: the log has the old default, and the new code has the new one.
  The declaration explains that, but so would a mistake.
- Only the order of a list differs, as in one that is made from a set.
- Its timers differ, and it may have cancelled or moved one with a random name from the same batch.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

import attrs

from replog.apply.checks.call_sites import ZONE_FILE_ACTION, CallSite
from replog.apply.checks.detector import Detector
from replog.apply.checks.sources import Kind

from .batch_rerun import BatchRerun, Result, Run
from .field_comparison import FieldComparison, Fields, result_fields, timer_fields
from .shifted_clock import Clock

_ZONES_H: Final = (-12, -11, *range(-9, 6), 5.5, *range(6, 12), 14)
"""These zones show every hour of the day, and the earliest and the latest date."""
_CLOCKS_ABROAD: Final = tuple(
    Clock(late_s, zone_h, is_slow_run=late_s == 60) for late_s, zone_h in zip(range(-60, 61, 5), _ZONES_H, strict=True)
)
_ROUNDS: Final = (
    (Clock(0),),
    (Clock(55), Clock(-58.7)),
    (Clock(1.1), Clock(60, is_slow_run=True), Clock(-2.3), Clock(23.2), Clock(7.5)),
    _CLOCKS_ABROAD,
)
"""The clocks of the runs, which are judged after each round. Three runs suffice to recognize a time or a random id."""
_WATCHED_ROUND: Final = _ROUNDS[2]
"""Only this round looks for doubts, because the detector slows a run down."""
_VARIED_BY_RUNS: Final = re.compile(
    r"\b(uuid\d|token_(bytes|hex|urlsafe)|urandom|now|utcnow|today|time|time_ns|(gm|local|c|asc|strf)time)\(\),?$"
)
"""The calls of random ids and of the wall clock."""
_FURTHER_RUNS_MAX: Final = 1_000
"""How often a batch runs before a difference beside a random id counts. That finds a branch which 1% of ids take."""
_FURTHER_COMMANDS_MAX: Final = 30_000
"""The number of commands in those runs. A large batch gets fewer runs."""


class Doubt(NamedTuple):
    """Why a command may differ from the log although the code is the same. ``is_chance`` if only a draw can."""

    reason: str
    is_chance: bool = False


_INEXACT_TIMERS: Final = Doubt("its batch has a repair, a failed timer or a secret argument")
_RANDOM_TIMER: Final = Doubt("an earlier command of its batch has set a timer with a random name")
_OTHER_ORDER: Final = Doubt("only the order of a list differs, as it can for a set")
_NEW_DEFAULT: Final = Doubt("a field has its new default in place of the old one")
_OTHER_ZONE: Final = Doubt("it may have run in another time zone")
_OTHER_BRANCH: Final = Doubt("it takes another branch from run to run")
_RARE_BRANCH: Final = Doubt("it takes a rare branch for some random ids", is_chance=True)


class Mismatch(NamedTuple):
    """A logged result that does not fit the runs.

    Attributes:
        offset: The command, or None if it is unknown which command has set other timers.
        fields: The fields that differ, as far as they are known.
        doubt: Why this proves nothing, or None.
        is_in_timers: Whether it is the batch's timers that differ.
    """

    offset: int | None
    fields: tuple[str, ...]
    doubt: Doubt | None
    is_in_timers: bool = False


@attrs.frozen
class Verdict:
    """The comparison of one batch.

    Attributes:
        run: The results of the other code at the batch's log time.
        mismatches: The results that differ, by offset. Only the last can be without a doubt.
        varying: The fields that vary from run to run, by offset.
    """

    run: Run
    mismatches: dict[int | None, Mismatch] = attrs.field(factory=dict)
    varying: dict[int, set[str]] = attrs.field(factory=dict)


def compare(rerun: BatchRerun, detector: Detector) -> Verdict:
    """Run a batch until it fits the log, or until further runs cannot change the verdict."""
    runs: dict[Clock, Run] = {}
    for clocks in _ROUNDS:
        is_watched = clocks is _WATCHED_ROUND
        for clock in clocks:
            runs[clock] = rerun.run(clock, detector if is_watched else None)
        verdict = _judge(rerun, runs)
        doubts = [mismatch.doubt for mismatch in _unexplained(verdict)]
        is_settled = is_watched and all(doubt is not None and not doubt.is_chance for doubt in doubts)
        if not doubts or is_settled:
            break
    return verdict


def _unexplained(verdict: Verdict) -> list[Mismatch]:
    """Return the mismatches, without those that a changed default explains in full."""
    return [mismatch for mismatch in verdict.mismatches.values() if mismatch.doubt is not _NEW_DEFAULT]


def _judge(rerun: BatchRerun, runs: dict[Clock, Run]) -> Verdict:
    """Compare the runs so far with the log: first each command's reply and writes, and then the batch's timers.

    The first difference without a doubt ends the comparison.
    """
    verdict = Verdict(runs[Clock(0)])
    # The log has no timers between two commands of a batch, so a run goes on with its own, which may be others.
    timer_doubt = None if rerun.has_exact_timers else _INEXACT_TIMERS
    for offset, first in verdict.run.results.items():
        logged = rerun.logged.results[offset]
        results = {clock: run.results[offset] for clock, run in runs.items()}
        sites = _call_sites(results.values())
        doubt = timer_doubt or _doubt(sites)
        if (logged.status, logged.reply, logged.writes) != (first.status, first.reply, first.writes):
            fields_of = partial(result_fields, rerun, offset)
            fields = {clock: fields_of(result) for clock, result in results.items()}
            further = (fields_of(run.results[offset]) for run in _further_runs(rerun))
            fit = _Sample(fields, sites, further).fit(fields_of(logged))
            verdict.varying[offset] = fit.varying
            if fit.differing:
                mismatch = verdict.mismatches[offset] = Mismatch(offset, fit.differing, fit.doubt or doubt)
                if mismatch.doubt is None:
                    return verdict
        if any(result.timers.keys() != first.timers.keys() for result in results.values()):
            timer_doubt = timer_doubt or _RANDOM_TIMER
        elif first.timers and doubt:
            timer_doubt = Doubt(doubt.reason)
    if verdict.run.results:
        _judge_timers(rerun, runs, verdict)
    return verdict


def _judge_timers(rerun: BatchRerun, runs: dict[Clock, Run], verdict: Verdict) -> None:
    """Add the comparison of a batch's timers. The log does not say which command has set one, so any doubt counts."""
    results = verdict.run.results
    sites = _call_sites(result for run in runs.values() for result in run.results.values())
    fields = {clock: timer_fields(rerun, run.timers) for clock, run in runs.items()}
    further = (timer_fields(rerun, run.timers) for run in _further_runs(rerun))
    fit = _Sample(fields, sites, further).fit(timer_fields(rerun, rerun.logged.timers))
    setters = [offset for offset, result in results.items() if result.timers]
    for offset in setters:
        verdict.varying.setdefault(offset, set()).update(fit.varying)
    if not fit.differing:
        return
    doubt = (fit.doubt or _doubt(sites)) if rerun.has_exact_timers else _INEXACT_TIMERS
    doubt = doubt or _doubt_from_commands(runs, verdict)
    if doubt is None:
        verdict.mismatches[None] = Mismatch(None, fit.differing, None, is_in_timers=True)
        return
    if len(results) > 1 and doubt.is_chance:  # one draw must not count against several calls
        doubt = Doubt(doubt.reason)
    for offset in setters or results:
        verdict.mismatches.setdefault(offset, Mismatch(offset, fit.differing, doubt, is_in_timers=True))


def _doubt_from_commands(runs: dict[Clock, Run], verdict: Verdict) -> Doubt | None:
    """Return why the commands of a batch may have set other timers although the code is the same, or None."""
    if _may_replace_random_timer(runs):
        return _RANDOM_TIMER
    earlier = _unexplained(verdict)  # a command that has differed may have set other timers too
    return earlier[0].doubt if earlier else None


def _may_replace_random_timer(runs: dict[Clock, Run]) -> bool:
    """Return whether a command may have cancelled or moved a timer that an earlier one has set under a random name.

    It finds the leader's name in the logged rows. The timer of a run has another name, and so stays.
    """
    has_random_timer = False
    for offset, result in runs[Clock(0)].results.items():
        names = [run.results[offset].timers.keys() for run in runs.values()]
        common_names = set(result.timers).intersection(*names)
        if has_random_timer and common_names:
            return True
        has_random_timer |= common_names != result.timers.keys()
    return False


def _further_runs(rerun: BatchRerun) -> Iterator[Run]:
    """Run a batch again at its log time, as often as the caller asks and the limits allow."""
    count = min(_FURTHER_RUNS_MAX, _FURTHER_COMMANDS_MAX // len(rerun.logged.results))
    for _ in range(count):
        yield rerun.run(Clock(0), None)


def _call_sites(results: Iterable[Result]) -> list[CallSite]:
    return [finding.site for result in results for finding in result.findings]


def _doubt(sites: list[CallSite]) -> Doubt | None:
    """Describe a call whose result can be equal in every run here and yet differ from the leader's."""
    doubts = (
        Doubt(f"{site.place} {site.action.removesuffix(',')}", is_chance=site.kind is Kind.RANDOMNESS)
        for site in sites
        if not _is_varied_by_runs(site)
    )
    return min(doubts, key=lambda doubt: doubt.is_chance, default=None)


def _is_varied_by_runs(site: CallSite) -> bool:
    """Return whether the runs show all that a call can do to a result."""
    if site.kind is Kind.TIME_ZONE:
        return site.action != ZONE_FILE_ACTION
    return site.kind is Kind.SLEEP or _VARIED_BY_RUNS.search(site.action) is not None


class _Fit(NamedTuple):
    """The fields that vary and those that differ. ``doubt`` says what the runs themselves offer as a cause."""

    varying: set[str]
    differing: tuple[str, ...]
    doubt: Doubt | None = None


class _Sample:
    """What several runs have given for one command, or for the timers of a batch.

    Args:
        runs: The fields of each run so far.
        sites: Where the runs have called a clock, drawn a random value or the like.
        further: Makes more runs on demand, in the search for a rare branch.
    """

    def __init__(self, runs: Mapping[Clock, Fields], sites: list[CallSite], further: Iterable[Fields]) -> None:
        self._runs = runs
        self._sites = sites
        self._further = further
        self._local = {clock: run for clock, run in runs.items() if clock.zone_h is None}
        self._abroad = {clock: run for clock, run in runs.items() if clock.zone_h is not None}
        """The runs in other time zones. Only the last round has them."""

        call_kinds = {site.kind for site in sites}
        self._draws = Kind.RANDOMNESS in call_kinds
        self._only_draws = call_kinds == {Kind.RANDOMNESS}
        """Whether the code draws random values and reads no clock, so that a run in any time zone counts."""

    def fit(self, logged: Fields) -> _Fit:
        """Compare the log with the runs in this time zone. If it differs, look for a harmless cause."""
        comparable = self._runs if self._only_draws else self._local
        comparison = _compare_alike(logged, comparable, in_any_order=False)
        if differing := tuple(sorted(comparison.differing)):
            return _Fit(comparison.varying, differing, self._harmless_cause(logged, differing))
        if defaulted := tuple(sorted(comparison.defaulted)):
            return _Fit(comparison.varying, defaulted, _NEW_DEFAULT)
        return _Fit(comparison.varying, ())

    def _harmless_cause(self, logged: Fields, differing: Sequence[str]) -> Doubt | None:
        """Return the first cause that the runs offer for a difference, or None. The costliest test comes last."""
        if _fits_in_any_order(logged, self._local):
            return _OTHER_ORDER
        if self._abroad and not self._only_draws and _fits_in_any_order(logged, self._abroad):
            return _OTHER_ZONE
        if _doubt(self._sites) is not None:  # the caller names that call, which says more than the causes below
            return None
        branches = {frozenset(run) for run in self._runs.values()}
        if len(branches) > 1:  # too few runs may be alike to show what varies
            return _OTHER_BRANCH
        is_last_round = bool(self._abroad)
        if is_last_round and self._draws and self._has_rare_branch(differing):
            return _RARE_BRANCH
        return None

    def _has_rare_branch(self, fields: Sequence[str]) -> bool:
        """Return whether a further run differs from the earlier runs in all these fields, as the log does."""
        return any(
            _compare_alike(run, self._local, in_any_order=False).differing.issuperset(fields) for run in self._further
        )


def _fits_in_any_order(logged: Fields, runs: Mapping[Clock, Fields]) -> bool:
    """Return whether the log fits the runs if the order of a list does not count."""
    return not _compare_alike(logged, runs, in_any_order=True).differing


def _compare_alike(logged: Fields, runs: Mapping[Clock, Fields], *, in_any_order: bool) -> FieldComparison:
    """Compare the log with the runs that have its outcome and write its tables.

    A run that took another branch, such as a rejection after a deadline, would make every field vary.
    """
    in_clock_order = [runs[clock] for clock in sorted(runs, key=lambda clock: clock.late_s)]
    alike = [run for run in in_clock_order if run.keys() == logged.keys()]
    comparison = FieldComparison(in_any_order, is_bounded=len(alike) == len(runs))
    if alike:
        comparison.compare(logged, alike)
    else:
        comparison.differing.update(logged.keys() ^ in_clock_order[0].keys())
    return comparison
