"""Run commands on trial, to estimate what they would do to the size of the state. Their writes are discarded.

A leader that is short of disk space uses this for admission control. The result only decides whether a submission is
proposed, so it need not be exact: each command sees the current state, without the writes of the commands before it.
"""

from collections.abc import Callable, Generator, Iterable, Iterator
from itertools import takewhile
from typing import NamedTuple

from msgspec.structs import replace

from replog.apply.idempotency_table import RECORD_OVERHEAD_BYTES
from replog.apply.limits import SLOT_WRITES_BYTES_MAX, TIMERS_PER_SLOT_MAX
from replog.apply.timers.timer_table import Timer, TimerTable
from replog.state_machine import Command
from replog.storage.state.interface import StateStore

from .fixed_stack import call_with_moved_limit, in_place
from .state_access import StagedState

type _Apply = Callable[[StagedState, Command], bytes]


class SpaceEstimate(NamedTuple):
    """The effect of some commands on the state.

    Attributes:
        written_bytes: The size of the rows and timers that they store.
        growth_bytes: The same, minus the size of the rows and timers that they replace or delete.
        leads_to_space: Whether space can be freed only after they have run, as a job is leased before it is deleted.
    """

    written_bytes: int = 0
    growth_bytes: int = 0
    leads_to_space: bool = False


type _Steps = Iterator[SpaceEstimate | None]
"""Yields None between two commands, and then the result. Raises ``StorageError``."""


class SlicedEstimate:
    """Runs one estimate in time slices, so that the node can send heartbeats and answer reads, as during a slot."""

    def __init__(self) -> None:
        self._unfinished: tuple[object, _Steps] | None = None
        """The subject and the remaining steps of the estimate that the last time slice did not finish."""

    def run(self, subject: object, steps: _Steps, is_late: Callable[[], bool]) -> SpaceEstimate | None:
        """Continue the unfinished estimate of ``subject``, or else begin ``steps``. Return None if time ends."""
        if self._unfinished is not None and self._unfinished[0] == subject:
            steps = self._unfinished[1]
        estimate: SpaceEstimate | None = in_place(lambda: next(one for one in steps if one is not None or is_late()))
        self._unfinished = (subject, steps) if estimate is None else None
        return estimate


def estimate_space(trial: Trial, commands: Iterable[Command]) -> _Steps:
    """Run ``commands`` on trial, up to the limit of one slot's writes."""
    each = yield from trial.run_all(commands)
    other_growth_bytes = sum(one.growth_bytes for one in each if not one.leads_to_space)
    yield trial.total(leads_to_space=other_growth_bytes <= 0 and any(one.leads_to_space for one in each))


def estimate_timer_space(trial: Trial, timers: TimerTable, template: Command) -> _Steps:
    """Estimate the effect of the timers that are due at the log time of ``template``.

    Timers fire in order, so a timer that helps to free space can run only after the earlier ones. The result therefore
    has ``leads_to_space`` if any timer has it, or if further timers may be waiting for the next slot.
    """
    due = enumerate(timers.due(template.time_ms, TIMERS_PER_SLOT_MAX))
    each = yield from trial.run_all(replace(template, payload=timer.payload, offset=offset) for offset, timer in due)
    frees_space = any(one.leads_to_space or one.growth_bytes < 0 for one in each)
    yield trial.total(leads_to_space=frees_space or len(each) == TIMERS_PER_SLOT_MAX)


class Trial:
    """Runs commands without effect, and adds up their writes."""

    def __init__(self, apply: _Apply, store: StateStore, timers: TimerTable) -> None:
        self._apply = apply
        self._store = store
        self._timers = timers
        self._row_sizes: dict[bytes, int] = {}
        self._timer_sizes: dict[bytes, int] = {}
        self._key_sizes: dict[bytes, int] = {}
        self._written_bytes = self._growth_bytes = 0

    def run_all(self, commands: Iterable[Command]) -> Generator[None, None, list[SpaceEstimate]]:
        """Run commands until they would fill a slot. Yield between two commands, and return the effect of each."""
        each: list[SpaceEstimate] = []
        for command in takewhile(lambda _: self._written_bytes < SLOT_WRITES_BYTES_MAX, commands):
            if each:
                yield
            each.append(self.run(command))
        return each

    def total(self, *, leads_to_space: bool) -> SpaceEstimate:
        return SpaceEstimate(self._written_bytes, self._growth_bytes, leads_to_space)

    def run(self, command: Command) -> SpaceEstimate:
        """Run one command, discard its writes, and return how they would change the size of the state.

        The sizes are also added to the trial's total. A command that fails writes nothing, so it counts as zero.
        """
        written_before = self._written_bytes
        growth_before = self._growth_bytes
        state = StagedState(self._store, self._timers)
        state.begin()
        has_succeeded = call_with_moved_limit(_try_command, self._apply, state, command, is_fixed=False)
        if has_succeeded:
            for key, value in state.staged.items():
                self._count(self._row_sizes, key, _row_bytes(key, self._store.get(key)), _row_bytes(key, value))
            for name, timer in state.timer_writes.items():
                self._count(self._timer_sizes, name, _timer_bytes(self._timers.get(name)), _timer_bytes(timer))
            if (record := state.key_record) is not None:
                self._count(self._key_sizes, record.key, 0, RECORD_OVERHEAD_BYTES + len(record.reply))
        state.forget()
        state.end()
        if state.failure is not None:
            raise state.failure
        growth_bytes = self._growth_bytes - growth_before
        is_allowed = state.full_disk_bytes_max > 0 and growth_bytes <= state.full_disk_bytes_max
        return SpaceEstimate(self._written_bytes - written_before, growth_bytes, is_allowed)

    def _count(self, sizes: dict[bytes, int], key: bytes, stored_bytes: int, new_bytes: int) -> None:
        """Add one write to the totals.

        Several commands may write the same key, and its growth must count only once. So ``sizes`` remembers the size
        that each key was last given in this trial.
        """
        self._written_bytes += new_bytes
        self._growth_bytes += new_bytes - sizes.get(key, stored_bytes)
        sizes[key] = new_bytes


def _try_command(apply: _Apply, state: StagedState, command: Command) -> bool:
    """Run a command, and return whether it has succeeded."""
    try:
        apply(state, command)
    except BaseException:  # a failed command writes nothing
        return False
    return True


def _row_bytes(key: bytes, value: bytes | None) -> int:
    return 0 if value is None else len(key) + len(value)


def _timer_bytes(timer: Timer | None) -> int:
    return 0 if timer is None else len(timer.name) + len(timer.payload)
