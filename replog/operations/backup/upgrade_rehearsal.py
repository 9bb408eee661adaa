"""Rehearses a deploy: runs new code on the commands of a log archive, and finds where the results differ.

A batch with a delta is compared command by command (``result_comparison``), and the replay then goes on from the logged
results. A batch without one is the shop's, or from before cluster version 17. The new code runs it, and the archive's
digests show only in which slots the state begins to differ.

The replay runs in a temporary directory, and no cluster is contacted.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final, Literal

import attrs

from replog.apply.checks.attributes import AttributeGuard
from replog.apply.checks.detector import Detector
from replog.apply.checks.startup_settings import NO_SETTINGS, Settings, SettingsDetector
from replog.apply.deltas.delta import Delta
from replog.apply.deploys.versions import VERSIONS_KEY, read_versions
from replog.apply.execution.command_loop import Writes
from replog.apply.machine_hooks import hooks_of
from replog.apply.offline_replay import Diverged
from replog.apply.timers.timer_table import TimerWrites
from replog.errors import Refused
from replog.paxos.ballot import BALLOT_ZERO, Slot
from replog.paxos.values import BatchName
from replog.service.tools.replay.comparable_values import ComparableValues
from replog.state_machine import Command, StateMachine, version_range
from replog.storage.state.backup_file import Progress
from replog.storage.state.interface import StateStore

from .activation_rehearsal import Activation, rehearse_activation
from .batch_rerun import BatchRerun, Run
from .replay_source import ReplaySource, stored_source
from .result_comparison import Mismatch, Verdict, compare

_CHANCES_MAX: Final = 4
"""How many calls of a method in a row must differ before a rare draw no longer explains it.

The chance that the leader drew an outcome which 33 runs all miss is at most 1 in 90, so this is 1 in 65 million.
"""


@attrs.frozen(kw_only=True)
class ChangedKey:
    """A key that the old and the new code wrote differently.

    Attributes:
        old, new: The written values. None if the key was deleted or not written.
        is_written_by_old, is_written_by_new: Whether that code wrote or deleted the key.
    """

    key: bytes
    old: bytes | None
    new: bytes | None
    is_written_by_old: bool
    is_written_by_new: bool


@attrs.frozen(kw_only=True)
class ChangedTimer:
    """A timer that the old and the new code set differently.

    Attributes:
        old, new: The time and the payload. None if the timer was cancelled or not touched.
        is_written_by_old, is_written_by_new: Whether that code set or cancelled the timer.
    """

    name: bytes
    old: tuple[int, bytes] | None
    new: tuple[int, bytes] | None
    is_written_by_old: bool
    is_written_by_new: bool


@attrs.frozen(kw_only=True)
class Difference:
    """A place where the new code's results differ, or a call that could not be compared.

    Attributes:
        first_slot, slot: The range of slots that contains the difference. They are equal if the log has the results.
        methods: The method of the command, or else the methods that ran in those slots.
        offset, payload: The command and its position in its slot, if it is known.
        is_timer: Whether a timer has run the command.
        fields: The fields that differ, such as ``result`` or ``orders[].total``. It is empty if the call did not run.
        old_reply, new_reply: The logged reply, and the new reply or error text. A timer has no logged reply.
        keys, timers: The keys and the timers that were written differently.
        version: The state machine version that was in force.
    """

    first_slot: Slot
    slot: Slot
    methods: tuple[str, ...] = ()
    offset: int | None = None
    payload: bytes | None = None
    is_timer: bool = False
    fields: tuple[str, ...] = ()
    old_reply: bytes | None = None
    new_reply: bytes | None = None
    has_new_failed: bool = False
    keys: tuple[ChangedKey, ...] = ()
    timers: tuple[ChangedTimer, ...] = ()
    version: int | None = None


@attrs.frozen(kw_only=True)
class Rehearsal:
    """The result of a rehearsal.

    Attributes:
        verdict: INCONCLUSIVE if nothing differs, but a call was passed over or none was compared.
        first_slot, last_slot: The slots that were replayed.
        commands: The number of commands in them.
        compared_through: The last slot up to which the comparison has found no difference.
        difference: The first difference, or None.
        inconclusive: How many commands were passed over, by their method and the reason.
        passed_over: The first of those commands, by the same keys.
        varying: By method, the fields that vary from run to run. A time is compared to within a minute, others not.
        not_run: How many commands did not run again, because they have failed on the cluster, or may have.
        gap: Why the replay ended before the archive did; empty if it did not.
        warnings: What else is wrong with the archive.
        version: The state machine version in force after the replay.
        activation: What activating the new version did, or None if that was not rehearsed.
    """

    verdict: Literal["SAME", "DIFFERENT", "INCONCLUSIVE"]
    first_slot: Slot
    last_slot: Slot
    commands: int
    compared_through: Slot
    difference: Difference | None
    inconclusive: dict[str, int] = attrs.field(factory=dict)
    passed_over: dict[str, Difference] = attrs.field(factory=dict)
    varying: dict[str, list[str]] = attrs.field(factory=dict)
    not_run: int = 0
    gap: str = ""
    warnings: tuple[str, ...] = ()
    version: int = 1
    activation: Activation | None = None


def rehearse(
    backup: Path,
    archive: Path | None,
    machine: StateMachine,
    progress: Progress = lambda _done, _all: None,
    *,
    settings: Settings = NO_SETTINGS,
    is_activated: bool = False,
    on_step: Callable[[int], None] = lambda _steps: None,
) -> Rehearsal:
    """Replay ``archive`` on top of ``backup`` with ``machine``, and stop at the first difference.

    Args:
        settings: What ``machine`` has read when it was loaded. The cluster may have had other values.
        is_activated: If there is no difference, also activate the newest version of ``machine`` on the replayed state.
            The archive is then optional.
        on_step: Called with the number of steps so far during that version's migration.

    Raises:
        Refused: There is nothing to replay or to compare with.
        ConfigError: A node with ``machine`` could not start on the replayed state.
        Damaged, StorageError, OSError: A file is corrupt, or cannot be read or written.
    """
    source = stored_source(backup, archive)
    after = source.began_after
    if not source.segments:
        if source.obstacle is not None:
            raise source.obstacle
        if not is_activated:
            reason = source.gap or f"the archive {archive} has no slot after the backup's slot {after:,}"
            raise Refused(f"{reason}; use an older backup.")
    with source.temporary_state(progress) as store:
        result = _replay(source, store, machine, settings, progress)
        if result.difference is not None:
            return result
        if is_activated:
            return attrs.evolve(result, activation=rehearse_activation(machine, source, store, on_step))
        source.start(machine, store)
    if result.compared_through <= after:
        raise Refused(
            f"the archive {archive} records no digest after the backup's slot {after:,}, so there is nothing to "
            "compare with. Use an older backup or a longer archive."
        )
    return result


def _replay(
    source: ReplaySource, store: StateStore, machine: StateMachine, settings: Settings, progress: Progress
) -> Rehearsal:
    """Replay ``source`` on its state ``store`` until a result differs. Flush the state."""
    guard = _guard_attributes(machine)
    replay = source.begin(machine, store)
    applier = replay.applier
    deltas = _DeltaComparison(machine, store, SettingsDetector(settings))
    applier.rehearse(deltas.compare)
    warnings = list(source.warnings)
    difference = None
    has_compared_digest = False
    uncompared: deque[tuple[Slot, set[str]]] = deque()  # the slot and methods of each batch since the last digest
    for slot, value in source.slots(progress):
        commands_before = applier.counters.commands_applied
        diverged_at = None
        try:
            replay.apply(slot, value)
        except Diverged as error:
            diverged_at = error.slot
        if applier.last_batch == BatchName(slot, BALLOT_ZERO) and applier.counters.commands_applied != commands_before:
            uncompared.append((slot, set(applier.counters.take_method_counts()["command"])))
        while uncompared and uncompared[0][0] <= replay.compared_through:
            uncompared.popleft()
            has_compared_digest = True
        difference = deltas.difference or _refused_command(guard)
        if diverged_at is not None:
            suspects = {slot: methods for slot, methods in uncompared if slot <= diverged_at} or {diverged_at: set()}
            methods = tuple(sorted(set().union(*suspects.values())))
            difference = difference or Difference(first_slot=min(suspects), slot=max(suspects), methods=methods)
            warnings += source.doubts_between(replay.compared_through, diverged_at)
        if difference is not None:
            break
    replay.finish()
    compared_through = Slot(uncompared[0][0] - 1) if uncompared else applier.applied_through
    verdict: Literal["SAME", "DIFFERENT", "INCONCLUSIVE"] = "SAME"
    if difference is not None:
        verdict = "DIFFERENT"
        compared_through = min(compared_through, Slot(difference.first_slot - 1))
    elif deltas.inconclusive or not (deltas.compared or has_compared_digest):
        verdict = "INCONCLUSIVE"
    return Rehearsal(
        verdict=verdict,
        first_slot=Slot(source.began_after + 1),
        last_slot=applier.applied_through,
        commands=applier.counters.commands_applied,
        compared_through=compared_through,
        difference=difference,
        inconclusive=dict(deltas.inconclusive),
        passed_over=deltas.passed_over,
        varying={method: sorted(fields) for method, fields in deltas.varying.items()},
        not_run=deltas.not_run,
        gap=source.gap,
        warnings=tuple(warnings),
        version=read_versions(store).machine,
    )


def _guard_attributes(machine: StateMachine) -> AttributeGuard:
    """Make a command fail if it changes a variable, as it will on a leader. That holds for the old slots too (D5)."""
    guard = AttributeGuard(machine, is_rehearsal=True)
    apply = machine.apply
    if guard.is_needed:
        vars(machine)["apply"] = lambda state, command: guard.around(apply)(state, command)
    return guard


def _refused_command(guard: AttributeGuard) -> Difference | None:
    if guard.refused is None:
        return None
    command, message = guard.refused
    return Difference(
        first_slot=command.slot,
        slot=command.slot,
        offset=command.offset,
        payload=command.payload,
        is_timer=not command.session,
        new_reply=f"TypeError: {message}".encode(),
        has_new_failed=True,
        version=command.version,
    )


class _DeltaComparison:
    """Compares each delta with the results of ``machine``, just before the delta is stored in ``store``.

    Attributes:
        compared: How many commands have run again.
    """

    def __init__(self, machine: StateMachine, store: StateStore, detector: Detector) -> None:
        self._machine = machine
        self._detector = detector
        self._store = store
        self._method_name = hooks_of(machine).method_name
        self._chances = Counter[str]()
        """For each method, how many of its latest calls have differed in a way that only a draw could explain."""
        self.difference: Difference | None = None
        self.inconclusive = Counter[str]()
        self.passed_over: dict[str, Difference] = {}
        self.varying = defaultdict[str, set[str]](set)
        self.compared = 0
        self.not_run = 0

    def compare(self, ran: list[tuple[Command, Writes, bool]], delta: Delta) -> None:
        """Run a batch again with the new code, and keep the first difference from the logged ``delta``.

        Args:
            ran: Each command of the batch, with its writes and whether it is internal.
        """
        commands = {command.offset: command for command, _, is_internal in ran if not is_internal}
        if not commands:
            return
        if obstacle := self._obstacle(delta):
            for command in commands.values():
                self._pass_over(self._call(command), obstacle)
            return
        rerun = BatchRerun(self._machine, self._store, ran, delta)
        verdict = compare(rerun, self._detector)
        self.compared += len(verdict.run.results)
        for offset, command in commands.items():
            if offset in rerun.blanked:
                self._pass_over(self._call(command), "the log lacks its secret argument")
            elif offset not in verdict.run.results:
                self.not_run += 1
            elif self.difference is None:
                self._judge_call(command, rerun, verdict)
        if self.difference is None and None in verdict.mismatches:
            self.difference = self._other_timers(commands, rerun, verdict)

    def _obstacle(self, delta: Delta) -> str:
        """Return why the commands of a batch cannot run as they did, or ""."""
        oldest, newest = version_range(self._machine)
        versions = read_versions(self._store)
        if versions.oldest_machine < oldest or versions.newest_machine > newest:
            return "it ran at a version that this code lacks"
        if VERSIONS_KEY in delta.records:
            return "it shares its batch with a step of a migration"
        return ""

    def _judge_call(self, command: Command, rerun: BatchRerun, verdict: Verdict) -> None:
        """Record whether a command that has run again is the same, different or inconclusive."""
        method = self._method_name(command.payload)
        if fields := verdict.varying.get(command.offset):
            self.varying[method] |= fields
        mismatch = verdict.mismatches.get(command.offset)
        if mismatch is None:
            self._chances[method] = 0
            return
        difference = self._describe(command, rerun, verdict.run, mismatch)
        doubt = mismatch.doubt
        if doubt is not None and doubt.is_chance:
            self._chances[method] += 1
        if doubt is None or self._chances[method] == _CHANCES_MAX:
            self.difference = difference
        else:
            self._pass_over(difference, doubt.reason)

    def _pass_over(self, call: Difference, reason: str) -> None:
        [method] = call.methods
        cause = f"{method}: {reason}"
        self.inconclusive[cause] += 1
        self.passed_over.setdefault(cause, call)

    def _other_timers(self, commands: dict[int, Command], rerun: BatchRerun, verdict: Verdict) -> Difference:
        """Describe a batch that sets other timers. Blame the last command that has set one of them."""
        timers = _changed_timers(rerun, verdict.run)
        names = {timer.name for timer in timers}
        setters = [offset for offset, result in verdict.run.results.items() if result.timers.keys() & names]
        if setters or len(commands) == 1:
            return self._describe(commands[max(setters or commands)], rerun, verdict.run, verdict.mismatches[None])
        command = commands[min(commands)]
        methods = tuple(sorted({self._method_name(one.payload) for one in commands.values()}))
        return Difference(
            first_slot=command.slot, slot=command.slot, methods=methods, timers=timers, version=command.version
        )

    def _call(self, command: Command) -> Difference:
        """Describe a command without its results."""
        return Difference(
            first_slot=command.slot,
            slot=command.slot,
            methods=(self._method_name(command.payload),),
            offset=command.offset,
            payload=command.payload,
            is_timer=not command.session,
            version=command.version,
        )

    def _describe(self, command: Command, rerun: BatchRerun, new: Run, mismatch: Mismatch) -> Difference:
        """Describe a command with its logged and its new results."""
        old_result = rerun.logged.results[command.offset]
        new_result = new.results[command.offset]
        keys = (ChangedKey(key=key, **sides) for key, sides in _changed(old_result.writes, new_result.writes))
        return attrs.evolve(
            self._call(command),
            fields=mismatch.fields,
            old_reply=old_result.reply,
            new_reply=new_result.reply,
            has_new_failed=new_result.status == "failed",
            keys=tuple(change for change in keys if not _is_read_alike(change, rerun.values)),
            timers=_changed_timers(rerun, new) if mismatch.is_in_timers else (),
        )


def _is_read_alike(change: ChangedKey, values: ComparableValues) -> bool:
    """Return whether both sides have written a key, and the new code reads the same value from either."""
    is_written_by_both = change.is_written_by_old and change.is_written_by_new
    return is_written_by_both and bool(values.row(change.key, change.old) == values.row(change.key, change.new))


def _changed_timers(rerun: BatchRerun, new: Run) -> tuple[ChangedTimer, ...]:
    """Return the timers that differ, except those that both sides have set alike under different names."""

    def calls_of(timers: TimerWrites) -> dict[bytes, str]:
        """Return the time and the call of each timer whose name can depend on a changed field, as text."""
        decoded = {one: rerun.values.timer(one.payload) for one in timers.values() if one is not None}
        return {one.name: repr((one.at_ms, call.request)) for one, call in decoded.items() if call.has_changed_fields}

    old_calls, new_calls = calls_of(rerun.logged.timers), calls_of(new.timers)
    common_calls = set(old_calls.values()) & set(new_calls.values())
    unlike = {name for calls in (old_calls, new_calls) for name, call in calls.items() if call not in common_calls}
    alike = (old_calls.keys() | new_calls.keys()) - unlike
    changed = _changed(_timer_values(rerun.logged.timers), _timer_values(new.timers))
    return tuple(ChangedTimer(name=name, **sides) for name, sides in changed if name not in alike)


def _timer_values(timers: TimerWrites) -> dict[bytes, tuple[int, bytes] | None]:
    return {name: None if timer is None else (timer.at_ms, timer.payload) for name, timer in timers.items()}


def _changed(old: Mapping[bytes, Any], new: Mapping[bytes, Any]) -> Iterator[tuple[bytes, dict[str, Any]]]:
    """Yield each name that two sets of writes treat differently, with the fields that describe both sides."""
    for name in {**old, **new}:
        if (name in old, old.get(name)) != (name in new, new.get(name)):
            written = {"is_written_by_old": name in old, "is_written_by_new": name in new}
            yield name, {"old": old.get(name), "new": new.get(name), **written}
