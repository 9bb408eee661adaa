"""The leader's part in changing versions: founding a cluster, finalizing, activating, and driving a migration.

``apply.deploys.version_gate`` defines what the log entries do. ``Upgrades`` decides when to propose them, from the
profiles that the members sent in their handshakes. A member that is not connected has no known profile, so it blocks
every change.

Finalizing takes two phases, because release 0.1 would skip the activation and then misapply later slots. First every
member durably marks its state (``PrepareCluster``). From then on the old release refuses that state, and the member
refuses peers of the old release. Only then is ``ActivateCluster`` proposed, so no old node can ever receive it, not
even one that joins or is rolled back meanwhile.

Activating a machine version takes one phase, because code that lacks the version stops before its slot. The entry names
the membership that was checked, and has no effect if another membership precedes it in the log.

A service's activation is proposed only after its read-only trial has passed (``trials``). A dry run is only that.

An abort always goes through the log, because an activation may be in the log and not applied yet. Its client
may also have begun the trial under another leader.

An abort is done only when every member has flushed its last step. A member that restarts replays its log from the last
flush, and the old code would stop at the slots of the preparation. A member that reaches those slots anyway, such as
one that joins, fetches a snapshot from after the abort.
"""

from __future__ import annotations

import math
import platform
from collections.abc import Callable, Iterable
from typing import Any, Final

import attrs
import msgspec

from replog.apply.deploys.versions import (
    BASE_CLUSTER_VERSION,
    BOUNDED_STEP_RANGES,
    FULL_PREPARATIONS,
    MACHINE_VERSIONS,
    NEWEST_CLUSTER_VERSION,
    REINDEXING,
    MigrationProgress,
    Versions,
    describe_range,
    unsupported_machine,
    waiting_commands,
)
from replog.apply.machine_hooks import TrialReport
from replog.apply.metadata import Safe
from replog.apply.submission_format import (
    AbortActivation,
    ActivateCluster,
    ActivateMachine,
    BeginActivation,
    FoundCluster,
    MigrateStep,
    PrepareCluster,
    Reindex,
    RestartableStep,
)
from replog.errors import UnsupportedVersion
from replog.node.clients.position import NodePosition
from replog.node.event_log import EventLog
from replog.node.interface.applier_port import ApplierPort
from replog.paxos.ballot import NodeId, node_name
from replog.paxos.replica import Replica
from replog.wire.upgrade_messages import UpgradeAction, UpgradeAnswer, UpgradeRequest, UpgradeState
from replog.wire.version_negotiation import CLIENT_PROFILE, TEXT_CHARACTERS_MAX, Profile

from .command_list import CommandList, hash_of_commands
from .conversion_samples import ConversionSampler, awaited_members, sample_difference
from .trials import UNASKED_S_MAX, TrialKey, Trials

REPEAT_S: Final = 1.0
"""How long a leader waits for a proposed entry to take effect before it proposes the entry again."""
OUTDATED_WAIT_S: Final = 5.0
"""How long a node whose code does not fit its state waits for a member that can send it a newer state."""
KEYS_PER_EXTRA_STEP: Final = 32
EXTRA_STEPS_MAX: Final = 1024
"""The leader adds a step of a service for each so many keys that commands have written since its last steps.

This backpressure keeps a bulk writer from adding rows faster than the steps get through them. A step handles 64
rows, so the steps gain on a writer even if each of its keys is a new row.
"""
_PYTHON: Final = platform.python_version()
_NOT_APPLIED: Final = "the log entry is not applied yet"
_AUDITED_NAMES: Final = {
    UpgradeAction.ACTIVATE: "activate_version",
    UpgradeAction.DRY_RUN: "try_version",
    UpgradeAction.ABORT: "abort_activation",
    UpgradeAction.ABORT_DRY_RUN: "abort_activation",
    UpgradeAction.REINDEX: "reindex",
}

_ClusterEntry = FoundCluster | PrepareCluster | ActivateCluster
_Entry = _ClusterEntry | ActivateMachine | BeginActivation | AbortActivation | Reindex | MigrateStep
_Plan = tuple[UpgradeState, str, _Entry | None]
"""How far a request has come, the reason to report, and the entry to propose."""


@attrs.define
class _Term:
    """What a leader remembers of its operators' requests. Each election and each new state resets it.

    Attributes:
        begun: The version of an activation that this leader has proposed and not applied, or 0.
        is_cancelled: Whether an abort has come after the last new request for an activation.
        abort_entries: The value of ``LocalVersions.abort_entries`` when the leader proposed an abort without knowing of
            a migration, or None. The abort is applied once that number has changed.
        has_stopped_activation: Whether that abort has met a trial or a proposed activation.
        abort_asked_at_s: When a client last asked for that abort.
        dry_run_version: The version of the last dry run that has ended, or 0.
    """

    established_at: int | None
    applier: ApplierPort
    begun: int = 0
    is_cancelled: bool = False
    abort_entries: int | None = None
    has_stopped_activation: bool = False
    abort_asked_at_s: float = 0.0
    dry_run_version: int = 0

    @property
    def awaits_abort(self) -> bool:
        return self.abort_entries == self.applier.local_versions.abort_entries


def own_profile(applier: ApplierPort) -> Profile:
    """Return the release and supported versions that this node announces to its peers and clients."""
    local = applier.local_versions
    return msgspec.structs.replace(
        CLIENT_PROFILE,
        cluster_max=NEWEST_CLUSTER_VERSION,
        cluster_version=0 if _is_empty(applier) else applier.versions.cluster,
        prepared_version=local.durable,
        founding_version=local.founding,
        python=_PYTHON,
        machine="" if applier.is_stateless else local.machine[-TEXT_CHARACTERS_MAX:],
        machine_min=local.machine_min,
        machine_max=local.machine_max,
        oldest_machine=applier.versions.oldest_machine,
        durable_aborts=local.durable_aborts,
        commands_hash=hash_of_commands(local.commands),
    )


def audited_name(request: UpgradeRequest) -> str:
    """Return the name of an operator's request in the audit log."""
    if request.action is UpgradeAction.ACTIVATE and not request.machine_version:
        return "finalize_upgrade"
    return _AUDITED_NAMES[request.action]


def _is_empty(applier: ApplierPort) -> bool:
    """Return whether this node has applied no batch of commands yet, so that its cluster version may still be unset."""
    return not applier.log_time_ms and applier.versions.cluster == BASE_CLUSTER_VERSION


def _is_outdated(applier: ApplierPort) -> bool:
    """Return whether the applier has stopped because its state needs a machine version that the code lacks."""
    return applier.refutation is not None and applier.refutation.is_outdated


def _machine_versions(versions: Versions) -> tuple[int, ...]:
    return versions.oldest_machine, versions.machine, versions.newest_machine, versions.aborts


def _unsupported(applier: ApplierPort) -> UnsupportedVersion:
    assert applier.refutation is not None
    return unsupported_machine(applier.local_versions, applier.versions, applier.refutation.first_slot)


def _phase(versions: Versions) -> tuple[object, ...]:
    """Return a value that changes when a migration begins, stops, resumes, ends or moves on to its next phase."""
    progress = versions.migration
    stops = progress and (progress.failures, progress.is_stopped)
    return *_machine_versions(versions), versions.reindexes, versions.activation_phase, stops


def _step_entry(applier: ApplierPort, number: int) -> MigrateStep:
    versions, state = applier.versions, applier.code_state
    if not versions.has_restartable_steps:
        return MigrateStep(versions.newest_machine, number)
    return RestartableStep(versions.newest_machine, number, applier.code, state.in_force if state else "")


def _trying(report: TrialReport) -> _Plan:
    return UpgradeState.PROPOSED, f"the trial is running, and {report.rows:,} rows are done", None


def _running(what: str, progress: MigrationProgress) -> str:
    rows = f"{progress.rows:,} rows and " if progress.rows else ""
    return f"the {what} is running, and {rows}{progress.steps:,} steps are done"


class Upgrades:
    """Tracks what the members support, and proposes the log entries that change a version.

    Args:
        flush_soon: Makes a flush of the state due.
        is_paused: Returns whether a deploy keeps the leader from changing the state, and so from migrating.
    """

    due_s = -math.inf

    def __init__(
        self,
        replica: Replica,
        position: NodePosition,
        log: EventLog,
        flush_soon: Callable[[], None],
        is_paused: Callable[[], bool],
    ) -> None:
        self._replica = replica
        self._position = position
        self._log = log
        self._flush_soon, self._is_paused = flush_soon, is_paused
        applier = position.applier
        self.profile = own_profile(applier)
        """This node's profile. The object is replaced when the profile changes, and the peers must then be told."""
        self.profiles: dict[NodeId, Profile] = {}
        """The profiles of the connected peers."""
        self.command_list = CommandList(replica, position, self.profiles)
        self._founding_version = min(self.profile.founding_version, self.profile.cluster_max)
        """A new cluster's first version: the newest that this node and every voter that it has met allow.

        It never rises, because a witness would obey a second ``FoundCluster`` that the other members ignore.
        """
        self._versions, self._local = applier.versions, applier.local_versions
        self._is_busy = True
        """Whether ``step`` has work even if no version has changed."""
        self._proposed: _Entry | None = None
        self._repeat_at_s = 0.0
        """When the last proposed entry counts as lost, so that it may be proposed again."""
        self._unaudited: dict[str, Any] | None = None
        """The audit fields of the change that this node proposed and has not seen in force."""
        self._give_up_at_s = math.inf
        """When a node with an outdated state stops waiting for a snapshot."""
        self._trials, self._term = Trials(position), _Term(None, applier)
        self._sampler = ConversionSampler(position)
        self._tried_version = 0
        """The version whose conversions a trial has last found in order, with this process's code."""
        self._extra_steps_end = self._paced_keys = 0
        """The number after the last extra step that was proposed, and ``keys_beside_steps`` at that time."""
        if _is_outdated(applier) and len(replica.membership.members) == 1:
            raise _unsupported(applier)

    def on_peer_profile(self, peer: NodeId, profile: Profile) -> None:
        self.profiles[peer] = profile
        self._is_busy |= bool(profile.wanted_sample)
        if peer in self._replica.membership.voters:
            # A newer release may have formatted the peer's directory.
            self._founding_version = min(self._founding_version, profile.founding_version, profile.cluster_max)

    def on_peer_closed(self, peer: NodeId) -> None:
        self.profiles.pop(peer, None)

    def step(self, now_s: float) -> bool:
        """Follow the applier's versions, and propose the next entry that is due. Return whether work is left.

        Raises:
            UnsupportedVersion: The code does not fit this node's state, and no member has a newer state that it fits.
        """
        applier = self._position.applier
        is_unchanged = applier.versions is self._versions and applier.local_versions is self._local
        if is_unchanged and not self._is_busy and applier.refutation is None and not self._trials.running:
            return False
        asked = [one.wanted_sample for one in self.profiles.values()]
        is_sampling = self._sampler.step(max(asked, default=0))
        self._follow(applier)
        progress = applier.versions.migration
        self._is_busy = not applier.is_stateless and (_is_empty(applier) or progress is not None)
        self._is_busy |= bool(self._sampler.wanted or self.profile.wanted_sample)
        if _is_outdated(applier):
            self._await_snapshot(applier, now_s)
            return False
        if self.is_founding():
            return self._propose(FoundCluster(self._founding_version, applier.local_versions.machine_max), now_s)
        is_trying = self._trials.step(now_s) or is_sampling
        if progress is not None and not (progress.is_stopped or self._is_paused()):
            is_trying |= self._propose_steps(applier, progress, now_s)
        return is_trying

    def _propose_steps(self, applier: ApplierPort, progress: MigrationProgress, now_s: float) -> bool:
        if (report := self._trial_of_other_code(progress, now_s)) is not None:
            entry = AbortActivation(progress.prepared_for, applier.versions.aborts)
            return self._propose(entry, now_s) if report.is_done else True
        if progress.steps < self._extra_steps_end and now_s < self._repeat_at_s:
            return False
        if not self._propose(_step_entry(applier, progress.steps), now_s):
            return False
        if applier.is_service and applier.versions.cluster >= BOUNDED_STEP_RANGES:
            written, self._paced_keys = applier.keys_beside_steps - self._paced_keys, applier.keys_beside_steps
            first = max(progress.steps + 1, self._extra_steps_end)
            for number in range(first, first + min(written // KEYS_PER_EXTRA_STEP, EXTRA_STEPS_MAX)):
                if not self._propose(_step_entry(applier, number), now_s):
                    break
                self._extra_steps_end = number + 1
        return True

    def _trial_of_other_code(self, progress: MigrationProgress, now_s: float) -> TrialReport | None:
        """Try code that may have been deployed since the preparation began. Return None if its steps may go on."""
        applier, version = self._position.applier, progress.prepared_for
        is_needed = applier.versions.activation_phase == "preparing" and applier.versions.has_restartable_steps
        is_tried = version == self._tried_version or progress.codes[:1] == (applier.code,)
        if not is_needed or is_tried or not self._is_current():
            return None
        report = self._trials.ask(TrialKey(version, is_dry_run=False), now_s, is_first=False)
        if not report.is_done or report.is_faulty:
            return report
        self._tried_version = version  # the steps report any unusable rows
        return None

    def end_trials(self) -> None:
        """Forget the trials, whose findings name rows. A client that still asks for one starts it again."""
        self._trials.end_all()

    def is_newer_state_known(self) -> bool:
        """Return whether a connected member's state is past the machine versions that this node's code lacks."""
        own, versions = self.profile, self._position.applier.versions
        if versions.newest_machine > own.machine_max:
            aborted = (profile for profile in self.profiles.values() if profile.durable_aborts > versions.aborts)
            return any(own.machine_min <= profile.oldest_machine <= own.machine_max for profile in aborted)
        return any(profile.oldest_machine >= own.machine_min for profile in self.profiles.values())

    def _await_snapshot(self, applier: ApplierPort, now_s: float) -> None:
        """Wait for a peer's snapshot, because this node's state machine code does not fit its own state.

        Raises ``UnsupportedVersion`` if no member has a state that this code can run, once all members have connected
        or the wait has timed out.
        """
        if self.is_newer_state_known():
            self._give_up_at_s = math.inf
            return
        self._give_up_at_s = min(self._give_up_at_s, now_s + OUTDATED_WAIT_S)
        if now_s >= self._give_up_at_s or all(self._profiles_of(self._replica.membership.members).values()):
            raise _unsupported(applier)

    def _follow(self, applier: ApplierPort) -> None:
        """React to a change of the applier's versions: log it, schedule a flush and update the advertised versions."""
        before, versions, local = self._versions, applier.versions, applier.local_versions
        is_switched = _machine_versions(before) != _machine_versions(versions)
        is_abandoned = before.abandoned_at_ms != versions.abandoned_at_ms  # corrected code must not replay those steps
        if is_switched or is_abandoned or local.prepared > self._local.prepared:
            self._flush_soon()
        is_new_term = self._term.established_at != self._replica.established_at or self._term.applier is not applier
        if is_new_term:
            self._term = _Term(self._replica.established_at, applier)
        if is_new_term or _phase(before) != _phase(versions) or applier.refutation is not None:
            self._trials.end_all()
            self._term.begun = self._extra_steps_end = 0
        if is_new_term or not self._is_current() or before.migration is None or before.migration.is_stopped:
            self._paced_keys = applier.keys_beside_steps
        self.command_list.follow()
        if versions != msgspec.structs.replace(before, commands=versions.commands):
            self._proposed = None
            self._log_change(before, versions)
            self._audit_done(versions)
        self._versions, self._local = versions, local
        profile = msgspec.structs.replace(
            own_profile(applier),
            wanted_sample=next((key.version for key in self._trials.running), 0),
            sample_version=self._sampler.version,
            sample=self._sampler.hashes,
        )
        if profile != self.profile:
            self.profile = profile

    def _log_change(self, before: Versions, after: Versions) -> None:
        if (after.cluster, after.machine) != (before.cluster, before.machine):
            self._log.info("versions_activated", cluster_version=after.cluster, machine_version=after.machine)
        if after.migration is not None and after.migration.error:
            self._log.warning("migration_paused", machine_version=after.newest_machine, reason=after.migration.error)
        elif after.aborts > before.aborts and (not after.early_aborts or self._term.has_stopped_activation):
            self._log.info("activation_aborted", machine_version=after.machine)
        elif after.migration is None and before.migration is not None:
            self._log.info("migration_finished", machine_version=after.machine)

    # --- founding ---

    def is_founding(self) -> bool:
        """Return whether this is a new cluster whose log must first record its versions, so submissions wait."""
        return _is_empty(self._position.applier) and self._founding_version > BASE_CLUSTER_VERSION

    # --- an operator's request ---

    def on_request(self, request: UpgradeRequest, now_s: float, asker: dict[str, str]) -> UpgradeAnswer:
        """Check an operator's request on the leader, and propose the next log entry for it if one is due.

        Args:
            asker: The fields that identify the caller and the request in the audit log.
        """
        self._follow(self._position.applier)
        self._is_busy = True
        versions, warning = self._position.applier.versions, ""
        if not self._is_current() or self.is_founding():
            state, reason, entry = UpgradeState.WAITING, "the leader is still applying earlier slots", None
        elif request.action in (UpgradeAction.ABORT, UpgradeAction.ABORT_DRY_RUN):
            state, reason, entry = self._plan_abort(request, versions, now_s, asker)
        elif request.action is UpgradeAction.REINDEX:
            state, reason, entry = self._plan_reindex(request, versions)
        elif request.machine_version or request.action is UpgradeAction.DRY_RUN:
            state, reason, entry = self._plan_activation(request, versions)
            if isinstance(entry, BeginActivation):
                (state, reason, entry), warning = self._plan_trial(request, entry, now_s, asker)
        else:
            state, reason, entry = self._plan_finalization(versions)
        if entry is not None and self._propose(entry, now_s):
            if isinstance(entry, BeginActivation):
                self._term.begun, self._term.abort_entries = entry.version, None
            facts = {**asker, "version": entry.version}
            if self._unaudited is None or self._unaudited | {"other": asker["other"]} != facts:  # each try reconnects
                self._log.info("audit_proposed", **facts)
            self._unaudited = facts
        failures = versions.migration.failures if versions.migration else 0
        return UpgradeAnswer(
            request.request,
            state,
            reason,
            versions.cluster,
            versions.machine,
            failures,
            versions.aborts,
            versions.reindexes,
            warning,
        )

    def _plan_finalization(self, versions: Versions) -> _Plan:
        target = NEWEST_CLUSTER_VERSION
        if versions.cluster >= target:
            return UpgradeState.DONE, "", None
        profiles = self._profiles_of(self._replica.membership.members)
        for name, profile in profiles.items():
            if profile is not None and profile.cluster_max < target:
                has = describe_range(profile.cluster_min, profile.cluster_max)
                reason = f"{name} runs replog {profile.release}, which has cluster {has} and lacks {target}"
                return UpgradeState.REFUSED, f"{reason}; upgrade it to {self.profile.release} first", None
        if reason := _unreached(profiles):
            return UpgradeState.UNREACHED, reason, None
        if unprepared := [name for name, one in profiles.items() if one is None or one.prepared_version < target]:
            reason = f"the state of {', '.join(unprepared)} is not marked with cluster version {target} yet"
            return UpgradeState.PROPOSED, reason, PrepareCluster(target)
        return UpgradeState.PROPOSED, _NOT_APPLIED, ActivateCluster(target)

    def _plan_activation(self, request: UpgradeRequest, versions: Versions) -> _Plan:
        target, progress = request.machine_version, versions.migration
        is_dry_run = request.action is UpgradeAction.DRY_RUN
        if request.aborts is None and not is_dry_run:
            self._term.is_cancelled = False
        if is_dry_run:
            is_cancelled = request.aborts is not None and request.aborts < versions.aborts - versions.early_aborts
        else:
            is_cancelled = self._term.is_cancelled or request.aborts not in (None, versions.aborts)
        if versions.is_aborting or (is_cancelled and target > versions.machine):
            return UpgradeState.REFUSED, "the activation was aborted; see `replog upgrade status`", None
        if is_dry_run and (reason := self._why_no_dry_run(target, versions)):
            return UpgradeState.REFUSED, reason, None
        if target == versions.newest_machine:
            if progress is None:
                return UpgradeState.DONE, "", None
            if progress.is_dry_run or is_dry_run:
                pass  # an activation replaces a logged dry run, and a trial ignores a paused preparation
            elif not progress.is_stopped:
                if (trial := self._trials.running.get(TrialKey(target, False))) and not trial.report.is_done:
                    return _trying(trial.report)
                state = UpgradeState.PROPOSED if versions.is_preparing else UpgradeState.MIGRATING
                return state, _running("preparation" if versions.is_preparing else "migration", progress), None
            elif request.resume_after != progress.failures:
                return UpgradeState.PAUSED, _why_paused(versions, progress), None
        elif reason := _why_impossible(target, versions):
            return UpgradeState.REFUSED, reason, None
        membership = self._replica.membership
        profiles = self._profiles_of(node for node in membership.members if node not in membership.witnesses)
        for name, profile in profiles.items():
            if profile is not None and not profile.machine_min <= target <= profile.machine_max:
                has = describe_range(profile.machine_min, profile.machine_max)
                reason = f"{name} runs {profile.machine} with {has}; deploy code that has version {target} first"
                return UpgradeState.REFUSED, reason, None
        if reason := _unreached(profiles):
            return UpgradeState.UNREACHED, reason, None
        if waiting_commands(self._position.applier.local_versions, versions):  # the version may rely on them
            if names := ", ".join(self.command_list.differing_members()):
                reason = f"the commands of {names} differ from the leader's; deploy the same code everywhere first"
                return UpgradeState.REFUSED, reason, None
            return UpgradeState.WAITING, "the log does not list the new commands yet", None
        if reason := self._position.applier.activation_problem(target):
            return UpgradeState.REFUSED, reason, None
        if versions.cluster < FULL_PREPARATIONS:
            return UpgradeState.PROPOSED, _NOT_APPLIED, ActivateMachine(target, membership.version)
        if self._term.awaits_abort:
            return UpgradeState.WAITING, "an abort is not applied yet", None
        return UpgradeState.PROPOSED, _NOT_APPLIED, BeginActivation(target, membership.version, versions.aborts, False)

    def _plan_trial(
        self, request: UpgradeRequest, entry: BeginActivation, now_s: float, asker: dict[str, str]
    ) -> tuple[_Plan, str]:
        """Hold ``entry`` back until the version's trial has passed. Also return the warning of that trial."""
        applier, key = self._position.applier, TrialKey(entry.version, request.action is UpgradeAction.DRY_RUN)
        if not applier.is_service or entry.version == applier.versions.machine:
            return (UpgradeState.PROPOSED, _NOT_APPLIED, entry), ""
        report = self._trials.ask(key, now_s, is_first=request.aborts is None)
        # A client takes a result in its first reply for that of an earlier dry run.
        if not report.is_done or (key.is_dry_run and request.aborts is None):
            return _trying(report), ""
        if report.sample and not report.problem:
            members = self._replica.membership.members
            peers = {node_name(node): one for node, one in self.profiles.items() if node in members and one.machine}
            if awaited := ", ".join(awaited_members(key.version, peers)):
                return (UpgradeState.PROPOSED, f"the trial waits for the conversions of {awaited}", None), ""
            report = report._replace(problem=sample_difference(report.sample, peers))
        if not (report.problem or key.is_dry_run):
            if report.has_lossy_rows:  # the new code would refuse the logged calls that have stored them
                applier.note_safe(Safe(lossy_down_at_ms=applier.log_time_ms))
            self._tried_version = key.version
            return (UpgradeState.PROPOSED, _NOT_APPLIED, entry), report.warning
        self._trials.end(key)
        problem = report.problem and f"{report.problem}. Version {applier.versions.machine} stays in force"
        if key.is_dry_run:
            self._term.dry_run_version = key.version
            self._log.info("audit_done", **asker, version=key.version)
            state = UpgradeState.PAUSED if problem else UpgradeState.PASSED
            return (state, problem and f"{problem}.", None), report.warning
        advice = "and nothing was changed. Repair the data or deploy corrected code, then run the command again"
        return (UpgradeState.REFUSED, f"{problem}, {advice}", None), ""

    def _why_no_dry_run(self, target: int, versions: Versions) -> str:
        progress = versions.migration
        if target <= versions.machine:
            return f"version {versions.machine} is already in force"
        if versions.cluster < FULL_PREPARATIONS:
            return f"cluster version {versions.cluster} has no dry runs; run `replog upgrade finalize` first"
        if not self._position.applier.is_service:
            return "only a replog.Service has a preparation; use `replog upgrade rehearse --activate` on a backup"
        if progress is not None and versions.is_preparing and not (progress.is_dry_run or progress.is_stopped):
            return f"version {versions.newest_machine} is being activated; see `replog upgrade status`"
        return ""

    def _plan_abort(self, request: UpgradeRequest, versions: Versions, now_s: float, asker: dict[str, str]) -> _Plan:
        progress, is_dry_run = versions.migration, request.action is UpgradeAction.ABORT_DRY_RUN
        if request.aborts not in (None, versions.aborts):  # a later activation is someone else's
            return self._await_flushed_abort(versions)
        if is_dry_run and (progress is None or not progress.is_dry_run):  # only release 0.4 has logged its dry runs
            tried = self._term.dry_run_version or self._position.applier.local_versions.machine_max
            if versions.machine < tried and (progress is None or progress.is_stopped):
                return UpgradeState.DONE, "", None
            return UpgradeState.REFUSED, "an activation has replaced the dry run; see `replog upgrade status`", None
        if progress is None:
            return self._plan_early_abort(versions, now_s, asker)
        if not versions.is_preparing:
            reason = f"version {versions.machine} has taken effect, and a version cannot be taken back"
            return UpgradeState.REFUSED, reason, None
        if versions.cluster < FULL_PREPARATIONS:
            reason = f"cluster version {versions.cluster} has no aborts; run `replog upgrade finalize` first"
            return UpgradeState.REFUSED, reason, None
        if progress.is_aborting and not progress.error:
            return UpgradeState.PROPOSED, _running("abort", progress), None
        return (
            UpgradeState.PROPOSED,
            _NOT_APPLIED,
            AbortActivation(versions.newest_machine, versions.aborts, is_dry_run),
        )

    def _plan_early_abort(self, versions: Versions, now_s: float, asker: dict[str, str]) -> _Plan:
        """Stop an activation that is still in its trial or in the log. The abort's entry directly follows that one."""
        term = self._term
        if versions.cluster < FULL_PREPARATIONS:
            return self._await_flushed_abort(versions)
        is_stale = not term.is_cancelled or now_s > term.abort_asked_at_s + UNASKED_S_MAX
        if term.abort_entries is None or (is_stale and not term.awaits_abort):
            stopped = [key for key in self._trials.running if not key.is_dry_run]
            version = term.begun or (stopped[0].version if stopped else versions.machine)
            self._proposed = None  # an equal entry may precede the activation
            if not self._propose(AbortActivation(version, versions.aborts), now_s):
                return UpgradeState.WAITING, "the leader cannot propose the abort yet", None
            term.abort_entries = term.applier.local_versions.abort_entries
            term.has_stopped_activation = bool(term.begun or stopped)
            if term.has_stopped_activation:
                self._log.info("audit_proposed", **asker, version=version)
            for key in stopped:
                self._trials.end(key)
        term.is_cancelled, term.abort_asked_at_s = True, now_s
        if term.awaits_abort:
            return UpgradeState.PROPOSED if term.has_stopped_activation else UpgradeState.WAITING, _NOT_APPLIED, None
        plan = self._await_flushed_abort(versions)
        if plan[0] is UpgradeState.DONE:
            term.abort_entries, term.begun = None, 0
        return plan

    def _await_flushed_abort(self, versions: Versions) -> _Plan:
        membership = self._replica.membership
        profiles = self._profiles_of(node for node in membership.members if node not in membership.witnesses)
        needed = versions.aborts - versions.early_aborts
        if behind := [name for name, one in profiles.items() if one and one.durable_aborts < needed]:
            return UpgradeState.PROPOSED, f"the abort is not on the disk of {', '.join(behind)} yet", None
        if needed and (absent := ", ".join(name for name, one in profiles.items() if one is None)):
            reason = (
                f"the cluster has aborted it, but the leader is not connected to {absent}, which may still need the "
                "new code to replay its log. Start every member with the new code, and run this command again"
            )
            return UpgradeState.UNREACHED, reason, None
        return UpgradeState.DONE, "", None

    def _plan_reindex(self, request: UpgradeRequest, versions: Versions) -> _Plan:
        progress = versions.migration
        if not self._position.applier.is_service:
            return UpgradeState.REFUSED, "only a replog.Service has indexes", None
        if versions.cluster < REINDEXING:
            reason = f"cluster version {versions.cluster} cannot do that; run `replog upgrade finalize` first"
            return UpgradeState.REFUSED, reason, None
        if progress is not None and progress.error and versions.is_reindexing:
            return UpgradeState.REFUSED, _why_paused(versions, progress), None
        if progress is not None and versions.is_reindexing:
            return UpgradeState.MIGRATING, _running("reindex", progress), None
        if request.reindexes is not None and request.reindexes < versions.reindexes:
            return UpgradeState.DONE, "", None
        if progress is not None:
            return UpgradeState.REFUSED, _why_impossible(versions.machine, versions), None
        return UpgradeState.PROPOSED, _NOT_APPLIED, Reindex(versions.machine, versions.reindexes)

    def _profiles_of(self, members: Iterable[NodeId]) -> dict[str, Profile | None]:
        """Return the profile of each member by name, or None for a member that is not connected."""
        known = self.profiles | {self._replica.node: self.profile}
        return {node_name(member): known.get(member) for member in members}

    def _audit_done(self, versions: Versions) -> None:
        facts = self._unaudited
        if facts is None:
            return
        is_done = {
            "finalize_upgrade": facts["version"] <= versions.cluster,
            "activate_version": facts["version"] <= versions.machine,
            "abort_activation": facts["version"] > versions.newest_machine,
            "reindex": versions.migration is None,
        }
        if is_done[facts["what"]]:
            self._log.info("audit_done", **facts)
            self._unaudited = None

    # --- proposing ---

    def _is_current(self) -> bool:
        """Return whether this node leads and has applied every slot that was chosen before its election."""
        established_at = self._replica.established_at
        return established_at is not None and self._position.applier.applied_through >= established_at

    def _propose(self, entry: _Entry, now_s: float) -> bool:
        """Propose ``entry``, unless it was proposed a moment ago. Return whether it was proposed."""
        if not self._is_current() or (entry == self._proposed and now_s < self._repeat_at_s):
            return False
        frees_space = not isinstance(entry, MigrateStep) or self._position.applier.versions.is_aborting
        if self._replica.submit(msgspec.msgpack.encode(entry), frees_space=frees_space):
            return False
        self._proposed, self._repeat_at_s = entry, now_s + REPEAT_S
        return True


def _why_paused(versions: Versions, progress: MigrationProgress) -> str:
    """Return why a migration has paused, and what the operator can do."""
    target = versions.newest_machine
    if versions.is_preparing and versions.cluster >= FULL_PREPARATIONS:
        problem = f"{progress.error.removeprefix('SchemaChanged: ')}. Version {versions.machine} stays in force."
        advice = (
            f" Repair the data or deploy corrected code, then run `replog upgrade activate {target}` again. To go back "
            "to the old code, run `replog upgrade abort` first. If you change the code, take a new backup: only the "
            "present code can replay the failed preparation from the archive."
        )
        return problem + advice
    phase = "is not in force yet, and" if versions.is_preparing else "is in force, but"
    return (
        f"state machine version {target} {phase} its migration is paused because step {progress.steps + 1:,} failed: "
        f"{progress.error}. The step's writes were undone. Deploy a corrected migrate_step, then activate the version "
        "again. Take a new backup too: only the present code can replay the failed step from the archive."
    )


def _why_impossible(target: int, versions: Versions) -> str:
    """Return why the log does not allow a switch to machine version ``target``, or an empty string."""
    if target < versions.machine:
        return f"version {versions.machine} is in force, and a version cannot be taken back; activate a newer one"
    if versions.cluster < MACHINE_VERSIONS:
        return f"cluster version {versions.cluster} has no state machine versions; run `replog upgrade finalize` first"
    if versions.migration is not None:
        return f"the migration to version {versions.newest_machine} is unfinished; see `replog upgrade status`"
    return ""


def _unreached(profiles: dict[str, Profile | None]) -> str:
    """Return an error text that names the members whose supported versions are unknown; empty if there are none."""
    names = ", ".join(name for name, profile in profiles.items() if profile is None)
    return names and (
        f"the leader is not connected to {names}, so it cannot tell which versions run there; start every member, "
        "or remove a lost one with `replog member remove`"
    )
