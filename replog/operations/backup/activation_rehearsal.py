"""Rehearses ``replog upgrade activate`` on a copy of the state: runs the whole migration, and checks its result.

The entries are those that a leader would propose, and the production applier runs them.
"""

import time
from collections.abc import Callable
from contextlib import closing
from typing import Any, Final

import attrs
import msgspec
from msgspec.structs import replace

from replog.apply.ahead.run_ahead import RunAhead
from replog.apply.deploys.versions import LOGGED_RESULTS, NEWEST_CLUSTER_VERSION
from replog.apply.execution.command_loop import Writes
from replog.apply.execution.state_access import Reader
from replog.apply.machine_hooks import TrialReport
from replog.apply.offline_replay import Replay
from replog.apply.submission_format import ActivateCluster, ActivateMachine, MigrateStep, Tick
from replog.errors import error_text
from replog.paxos.ballot import Ballot, NodeId
from replog.paxos.values import Batch, encode_value
from replog.service.tools.replay import row_check
from replog.service.tools.replay.stored_values import StoredValues
from replog.state_machine import Command, StateMachine, version_range
from replog.storage.state.interface import StateStore

from .replay_source import ReplaySource

SHOWN_ROWS_MAX: Final = 3
_BALLOT: Final = Ballot(1, NodeId(1))


@attrs.frozen(kw_only=True)
class SampledRow:
    """A row that the migration changed, as JSON data. ``before`` and ``after`` are None if the row did not exist."""

    key: Any
    before: Any
    after: Any
    is_deleted: bool


@attrs.define(kw_only=True)
class ChangedTable:
    """The changes that a rehearsed migration made to one table. A plain state machine counts as one table.

    Attributes:
        rows: How many times the migration wrote or deleted a row of the table.
        samples: The first changed rows, each with its value before and after.
    """

    name: str
    rows: int = 0
    samples: list[SampledRow] = attrs.field(factory=list)


@attrs.frozen(kw_only=True)
class Activation:
    """The result of an activation on a copy.

    Attributes:
        from_version, version: The oldest version of the rows before, and the activated version.
        steps: The migration's steps. On a cluster, each takes a slot.
        seconds: How long they took here.
        tables: What they changed.
        problems: Why the activation failed, or what is wrong with the state after it. Empty if nothing is.
        earlier_violations: The violations of invariants that the state had before.
        warnings: What the trial has warned of. A warning does not stop an activation.
    """

    from_version: int
    version: int
    steps: int
    seconds: float
    tables: list[ChangedTable]
    problems: list[str]
    earlier_violations: list[str]
    warnings: list[str]


def _run_entry(replay: Replay, entry: msgspec.Struct) -> None:
    """Run an entry as a leader does, and take it as chosen."""
    applier = replay.applier
    RunAhead(applier, _BALLOT).commit(Batch(applier.log_time_ms, [msgspec.msgpack.encode(entry)]))
    replay.flush_if_full()


def _raise_version(replay: Replay) -> None:
    """Apply a leader's first batches, which put the newest cluster version in force and record its indexes."""
    applier = replay.applier
    if applier.versions.cluster < LOGGED_RESULTS or not applier.has_timeline:  # this batch has no delta
        entry = msgspec.msgpack.encode(ActivateCluster(LOGGED_RESULTS))
        applier.apply(applier.next_slot, encode_value(Batch(max(applier.log_time_ms, 1), [entry])))
    applier.upkeep.sample_indexes()
    if applier.versions.cluster < NEWEST_CLUSTER_VERSION:
        _run_entry(replay, ActivateCluster(NEWEST_CLUSTER_VERSION))
    _run_entry(replay, Tick())


class _Migration:
    """Applies an activation and its migration steps, and samples the rows that they change."""

    def __init__(self, replay: Replay, store: StateStore, values: StoredValues, on_step: Callable[[int], None]) -> None:
        self._replay = replay
        self._store = store
        self._values = values
        self._on_step = on_step
        self.tables: dict[str, ChangedTable] = {}
        self.steps = 0
        self.warnings: list[str] = []
        self._has_written = False
        replay.applier.observe_writes(self._on_writes)

    def activate(self, version: int) -> str:
        """Activate ``version``, or resume its migration, and run that to the end. Return why it failed, or ""."""
        applier = self._replay.applier
        if problem := applier.queries.activation_problem(version):
            return f"the cluster would refuse the activation: {problem}"
        refusal = self._trial_refusal(version)  # the steps run anyway, because their changed rows are shown
        _run_entry(self._replay, ActivateMachine(version, applier.membership.version if applier.membership else 1))
        failure = self.run_steps(version) or refusal
        return failure or ("" if applier.versions.machine == version else f"version {version} did not take effect")

    def _trial_refusal(self, version: int) -> str:
        """Run the trial that a leader would run. Return why it refuses the version, or ""."""
        applier = self._replay.applier
        report = TrialReport()
        if applier.is_service and applier.versions.machine < version:
            while not report.is_done:
                report = applier.upkeep.resume_trial(0, version)
            applier.upkeep.end_trial(0)
        if report.warning:
            self.warnings.append(report.warning)
        return f"the cluster would refuse the activation: {report.problem}" if report.problem else ""

    def run_steps(self, version: int) -> str:
        """Run the unfinished migration to ``version``, or its abort, to the end. Return why it failed, or ""."""
        applier = self._replay.applier
        while (progress := applier.versions.migration) is not None:
            if progress.error:
                return f"step {progress.steps + 1:,} of the migration to version {version} failed: {progress.error}"
            before = applier.versions
            self._has_written = False
            _run_entry(self._replay, MigrateStep(version, progress.steps))
            self.steps += 1
            self._on_step(self.steps)
            unmoved = replace(before, migration=replace(progress, steps=progress.steps + 1))
            if applier.versions == unmoved and not self._has_written:
                return f"the migration never ends: a step writes nothing and returns its cursor {progress.cursor!r}"
        return ""

    def _on_writes(self, command: Command, writes: Writes, is_step: bool) -> None:
        """Count the rows that a migration step has changed in each table, and keep the first few as samples."""
        if not is_step:  # an overdue timer
            return
        self._has_written = True
        values = self._values
        for key, after in writes.items():
            name = values.table_of(key)
            if name is None:
                continue
            before = self._store.get(key)
            if before == after:
                continue
            table = self.tables.setdefault(name, ChangedTable(name=name))
            table.rows += 1
            if len(table.samples) < SHOWN_ROWS_MAX:
                old, new = (values.row(key, value, command.version) for value in (before, after))
                table.samples.append(SampledRow(key=values.key(key), before=old, after=new, is_deleted=after is None))


def rehearse_activation(
    machine: StateMachine, source: ReplaySource, store: StateStore, on_step: Callable[[int], None]
) -> Activation:
    """Activate the newest version of ``machine`` on ``store``, which has the replayed and flushed state of ``source``.

    A migration that is unfinished there runs first, and so does the build of an added or changed index.
    """
    replay = Replay(source.start(machine, store))
    _raise_version(replay)
    _, version = version_range(machine)
    versions = replay.applier.versions
    earlier_violations = _violations(replay)
    migration = _Migration(replay, store, StoredValues(machine), on_step)
    began_s = time.monotonic()
    finish = migration.run_steps if versions.is_aborting or versions.is_building_indexes else migration.activate
    failure = finish(versions.newest_machine) if versions.migration is not None else ""
    if not failure and replay.applier.versions.machine < version:
        failure = migration.activate(version)
    seconds = time.monotonic() - began_s
    with closing(Reader(store)) as view:
        problems = row_check.unusable_rows(machine, view, version)
        if failure:
            problems.insert(0, failure)
        elif not problems:
            problems = row_check.wrong_indexes(machine, view, version) + _violations(replay)
    return Activation(
        from_version=versions.oldest_machine,
        version=version,
        steps=migration.steps,
        seconds=round(seconds, 3),
        tables=list(migration.tables.values()),
        problems=problems,
        earlier_violations=earlier_violations,
        warnings=migration.warnings,
    )


def _violations(replay: Replay) -> list[str]:
    try:
        return [f"an invariant is violated: {message}" for message in replay.applier.violations()]
    except Exception as error:
        replay.applier.raise_failure()
        return [f"the check of the invariants raised {error_text(error).decode()}"]
