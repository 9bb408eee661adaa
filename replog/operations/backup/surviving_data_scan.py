"""Inspect the surviving data directories of a cluster that lost its quorum, and determine which slots are recoverable.

Recovery needs the state of one directory and the logs of all. The state covers the chosen slots up to some point, and
the logs supply the rest. A backup takes the state's place if the logs continue from no surviving state.

The directories may be the only copy, so this module only reads them. No node may use them meanwhile.
"""

import hashlib
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import ExitStack
from itertools import combinations
from operator import itemgetter
from pathlib import Path

import attrs

from replog.errors import Damaged, Refused, StorageError
from replog.paxos.ballot import BEFORE_LOG, Slot, node_name
from replog.paxos.membership import Membership, newest
from replog.paxos.messages import AcceptedSlot
from replog.paxos.quorum_loss_recovery import RecoverableLog, SurvivingLog, has_quorum, judge
from replog.paxos.values import NO_OP, STAMPS_SLOTS, decode_membership, stamp_of
from replog.storage.datadir.first_release_migration import refuse_first_release
from replog.storage.datadir.inspection import read_recorded_genesis
from replog.storage.datadir.layout import (
    IDENTITY_FILE,
    LOG_FOLDER,
    STATE_FOLDER,
    holder_of,
    read_identity,
    refuse_unformatted,
)
from replog.storage.log.environment import UNUSABLE_LOG_ADVICE
from replog.storage.log.interface import Identity
from replog.storage.log.read_only import PinnedLog, open_pinned_log
from replog.storage.state.backup_file import BackupFile
from replog.storage.state.interface import MEMBERSHIP_KEY
from replog.storage.state.read_only import read_members, verify_state
from replog.support.file_status import exists, is_dir
from replog.support.manual import DOCS

type ProgressCallback = Callable[[str], None]
"""A callback that receives progress messages."""


@attrs.frozen(kw_only=True)
class SurvivingDirectory:
    """One surviving data directory.

    Attributes:
        problem: Why its node could not vote, or what is corrupt. Empty if nothing is wrong.
        state_through: The last slot of its state, or None if it has no intact state.
        genesis: Identifies the cluster's first batch. Empty if the directory does not record it.
        mark: A fingerprint that changes with every write to the directory's log or state.
        has_log: Whether its log is readable. Otherwise only its state counts.
    """

    path: Path
    identity: Identity
    membership: Membership
    remains: SurvivingLog
    state_through: Slot | None
    problem: str
    genesis: bytes
    mark: str
    has_log: bool = True


@attrs.frozen(kw_only=True)
class Survey:
    """The result of inspecting all surviving data directories: where recovery starts and how far it can get.

    Attributes:
        membership: The newest membership that any directory knows to be chosen.
        base: The directory with the newest intact state. If None, the replay starts at the first slot.
        backup: The backup to start from instead of ``base``, if it covers more chosen slots.
        through: The last recoverable slot. If a chosen slot is missing from every log, recovery stops before it.
        lost_through: The last chosen slot that is missing from every log, or ``through`` if none is. With a state at
            this slot, the logs could supply the rest.
        warnings: The directories, logs and backup that are left out, with the reasons.
    """

    remnants: tuple[SurvivingDirectory, ...]
    membership: Membership
    judgement: RecoverableLog
    base: SurvivingDirectory | None
    through: Slot
    lost_through: Slot
    backup: BackupFile | None
    warnings: tuple[str, ...] = ()

    @property
    def base_through(self) -> Slot:
        """The last slot of the state from which recovery starts."""
        if self.backup is not None:
            return self.backup.facts.slot
        return BEFORE_LOG if self.base is None else self.base.state_through or BEFORE_LOG


def survey(paths: Sequence[Path], tell: ProgressCallback, backup: BackupFile | None = None) -> Survey:
    """Inspect the surviving directories of a cluster.

    Args:
        paths: Data directories of stopped nodes, or copies of them. Those of learners and removed nodes help too.
        tell: Called with a progress message for each directory.
        backup: A backup of the cluster. It is used if it covers more chosen slots than the directories do.

    Raises:
        Refused: The directories are from different clusters, even of the same name; one is in use or is not a data
            directory; or they form a quorum that has every chosen slot.
        StorageError: No directory has a readable log or an intact state.
    """
    remnants, warnings = _inspect_all(paths, tell)
    clusters = {remnant.identity.cluster for remnant in remnants}
    if len(clusters) > 1:
        raise Refused(
            f"these directories are from {len(clusters)} clusters ({', '.join(map(bytes.hex, clusters))}); give those "
            "of one cluster."
        )
    if len({remnant.identity.node for remnant in remnants}) < len(remnants):
        raise Refused("two of these directories belong to the same node; leave out the older copy.")
    _refuse_two({one.genesis: one.path for one in remnants if one.genesis}.values(), "begin with different commands")
    with _Logs(remnants) as logs:
        logs.check_agreement()
        found = logs.reached(_judged(remnants))
        saved_through = BEFORE_LOG if backup is None else backup.facts.slot
        if found.through >= max(found.judgement.chosen_through, saved_through):
            _refuse_quorum(found)  # a quorum that misses chosen slots cannot continue
        if saved_through > min(found.judgement.chosen_through, found.through):
            found = logs.reached(_judged(remnants, backup))
    return attrs.evolve(found, warnings=warnings)


def _judged(remnants: tuple[SurvivingDirectory, ...], backup: BackupFile | None = None) -> Survey:
    """Combine the findings for each surviving directory, and an optional newer backup, into one ``Survey``."""
    membership = max((remnant.membership for remnant in remnants), key=lambda one: one.version)
    saved_through = BEFORE_LOG
    if backup is not None:
        membership = newest(membership, decode_membership(backup.records().get(MEMBERSHIP_KEY, b"")))
        saved_through = backup.facts.slot
    judgement = judge(membership, [remnant.remains for remnant in remnants], saved_through=saved_through)
    base = max((one for one in remnants if one.state_through), key=lambda one: one.state_through or 0, default=None)
    through = judgement.through
    return Survey(
        remnants=remnants,
        membership=membership,
        judgement=judgement,
        base=base,
        backup=backup,
        through=through,
        lost_through=through,
    )


def _refuse_quorum(found: Survey) -> None:
    """Raise ``Refused`` if the surviving nodes form a quorum and so need no recovery."""
    remains = [remnant.remains for remnant in found.remnants if remnant.has_log]
    if not has_quorum(found.judgement.memberships, remains):
        return
    names = ", ".join(node_name(one.node) for one in remains)
    advice = "For a separate cluster with this data, restore a backup"
    if len(remains) > 1:
        advice = "If they are snapshots, do not start them, and survey only the newest one"
    raise Refused(
        f"recovery refused: the surviving nodes {names} are a quorum of {len(found.membership.voters)} voters. If "
        "these are their current disks, nothing is lost: start these nodes; they need no recovery. "
        f"{advice}; see {DOCS}/operate/copies.md."
    )


def _inspect_all(
    paths: Sequence[Path], tell: ProgressCallback
) -> tuple[tuple[SurvivingDirectory, ...], tuple[str, ...]]:
    """Return the directories that have something to give, and a warning for each unreadable log."""
    found: dict[Path, SurvivingDirectory] = {}
    unreadable = {}
    warnings = []
    for path in paths:
        try:
            found[path] = _inspect(path, tell)
        except StorageError as error:
            unreadable[path] = str(error).replace(UNUSABLE_LOG_ADVICE, "").rstrip(" .;:")  # that advice needs a quorum
    for path, problem in unreadable.items():
        remnant = _inspect_state(path)
        outcome = "Its state counts"
        if remnant is None:
            outcome = "Its state is left out too, because that or its identity file is missing or corrupt"
        elif found and not (remnant.genesis and any(one.genesis for one in found.values())):
            outcome = (
                f"Its state at slot {remnant.state_through:,} is left out too, because it may be from another cluster "
                "with the same name. To use it, survey that directory alone"
            )
        else:
            found[path] = remnant
        warnings.append(f"The log of {path} is left out: {problem}. {outcome}.")
    if not found:
        raise Damaged(f"{' '.join(warnings)} Add another directory, or restore a backup (`replog restore`).")
    return tuple(found[path] for path in paths if path in found), tuple(warnings)


def _inspect_state(path: Path) -> SurvivingDirectory | None:
    """Inspect a directory without its log. Return None unless its identity and its state are intact."""
    identity = _identity(path)
    state = _verify_state(path)
    state_through = state.applied_through
    if identity is None or not state_through:
        return None
    return SurvivingDirectory(
        path=path,
        identity=identity,
        membership=newest(identity.membership, read_members(path / STATE_FOLDER)),
        remains=SurvivingLog(node=identity.node, is_trusted=False, chosen_through=state_through, accepted=()),
        state_through=state_through,
        problem="its log is unreadable",
        genesis=read_recorded_genesis(path),
        mark=hashlib.sha256(state.mark.encode()).hexdigest(),
        has_log=False,
    )


def _inspect(path: Path, tell: ProgressCallback) -> SurvivingDirectory:
    """Read a stopped node's log and state, and judge how far each can be trusted. Nothing is written."""
    tell(f"reading {path}")
    if not any(is_dir(path / name) for name in (LOG_FOLDER, STATE_FOLDER)):
        refuse_unformatted(path)
    if holder := holder_of(path):
        raise Refused(f"{path} is used by process {holder}: stop that node first.")
    refuse_first_release(path)
    with open_pinned_log(path / LOG_FOLDER) as log:
        identity = _identity(path) or log.identity()
        scan = log.scan()
        distrust = _distrust(log) or scan.distrust()
        if not exists(path / IDENTITY_FILE):
            distrust = distrust or "its identity file is missing"
        membership = newest(_membership(log, identity), read_members(path / STATE_FOLDER))
        chosen_through = log.chosen_through
        last = log.last_slot() or BEFORE_LOG
        accepted = _intact_records(log, chosen_through + 1, last + 1)
        compacted_through = log.position().compacted_through
        log_mark = repr((log.position(), len(log.journal.groups), chosen_through, accepted))
        genesis = log.genesis() or read_recorded_genesis(path)
    state = _verify_state(path)
    state_through = state.applied_through
    problems = filter(None, [distrust, state.problem])
    return SurvivingDirectory(
        path=path,
        identity=identity,
        membership=membership,
        remains=SurvivingLog(
            node=identity.node,
            is_trusted=not distrust,
            chosen_through=max(chosen_through, state_through or BEFORE_LOG),
            accepted=accepted,
            compacted_through=compacted_through,
            installed_through=state.installed_through,
        ),
        state_through=state_through,
        problem="; ".join(problems),
        genesis=genesis,
        mark=hashlib.sha256((log_mark + state.mark).encode()).hexdigest(),
    )


def _identity(path: Path) -> Identity | None:
    return read_identity(path) if exists(path / IDENTITY_FILE) else None


def _intact_records(log: PinnedLog, first: int, below: int) -> tuple[AcceptedSlot, ...]:
    """Return the records of a range of slots, without those that are missing or corrupt."""
    return tuple(record for _, record in log.slots(first, below) if isinstance(record, AcceptedSlot))


def _distrust(log: PinnedLog) -> str:
    try:
        return log.promise().distrust or log.journal.damage or log.journal.refusal
    except Damaged as error:
        return str(error)


def _membership(log: PinnedLog, identity: Identity) -> Membership:
    try:
        return log.membership()
    except Damaged:
        return identity.membership


@attrs.frozen
class _StateFindings:
    """What is left of a directory's state.

    Attributes:
        applied_through: Its last slot, or None unless it is intact.
        installed_through: The slot of its last snapshot install.
        mark: A fingerprint, which shows whether the state changes after the survey.
    """

    applied_through: Slot | None
    installed_through: Slot
    mark: str
    problem: str


def _verify_state(path: Path) -> _StateFindings:
    try:
        report, damaged = verify_state(path / STATE_FOLDER)
    except StorageError as error:
        problem = str(error) if exists(path / STATE_FOLDER) else ""
        return _StateFindings(None, BEFORE_LOG, mark="", problem=problem)
    mark = repr((report.applied_through, report.page_count, report.free_bytes))
    installed_through = report.installed_through
    if report.is_bare:
        return _StateFindings(None, installed_through, mark, problem="the node is a witness, which keeps no state")
    if damaged:
        return _StateFindings(None, installed_through, mark, problem=damaged[0])
    return _StateFindings(report.applied_through, installed_through, mark, problem="")


class _Logs:
    """A context manager that keeps the logs of all surviving directories open for reading."""

    def __init__(self, remnants: Sequence[SurvivingDirectory]) -> None:
        self._remnants = [remnant for remnant in remnants if remnant.has_log]
        self._stack = ExitStack()
        self._logs: list[PinnedLog] = []

    def __enter__(self) -> _Logs:
        for remnant in self._remnants:
            self._logs.append(self._stack.enter_context(open_pinned_log(remnant.path / LOG_FOLDER)))
        return self

    def __exit__(self, *_error: object) -> None:
        self._stack.close()

    def check_agreement(self) -> None:
        """Raise ``Refused`` if the surviving logs are from different clusters.

        The cluster id cannot show this, because a cluster that was recreated under the same name has the same id.
        """
        for last in {log.chosen_through for log in self._logs}:
            for slot in range(last, max(0, last - STAMPS_SLOTS), -1):
                known = dict(self._chosen_at(slot, last))
                _refuse_two(known.values(), f"have different committed values in slot {slot:,}")
                if any(map(stamp_of, known)):
                    break  # no-ops are equal in every log, so stop only at a timestamp
        self._check_log_time()

    def _chosen_at(self, slot: int, last: Slot) -> Iterator[tuple[bytes, Path]]:
        """Yield the value of ``slot`` and the directory, for each log that is committed through ``last``."""
        for remnant, log in zip(self._remnants, self._logs, strict=True):
            if last <= log.chosen_through:
                for record in _intact_records(log, slot, slot + 1):
                    yield record.value, remnant.path

    def _check_log_time(self) -> None:
        """Raise ``Refused`` if the timestamps show that the surviving logs are from different clusters.

        Timestamps never decrease within one cluster's log (P11), so a shorter log cannot have a later timestamp than a
        longer one. Logs with the same first-batch fingerprint (genesis) are known to be from one cluster and are not
        compared.
        """
        ends = [(one, log.chosen_through, *_log_time(log)) for one, log in zip(self._remnants, self._logs, strict=True)]
        for (short, _, short_ms, _), (long, _, long_ms, is_sure) in combinations(sorted(ends, key=itemgetter(1)), 2):
            if is_sure and long_ms < short_ms and not (long.genesis and long.genesis == short.genesis):
                _refuse_two([short.path, long.path], "disagree on log time: the shorter log has the later timestamp")

    def reached(self, found: Survey) -> Survey:
        """Return a copy of ``found`` whose recoverable range ends before the first chosen slot that no log contains.

        This sets ``through`` (the last recoverable slot) and ``lost_through`` (the last missing slot).
        """
        through = found.base_through
        for slot, _ in self.values(found):
            through = slot
        lost_through = max(through, found.judgement.chosen_through)
        while lost_through > through and self._chosen(lost_through) is not None:
            lost_through = Slot(lost_through - 1)
        return attrs.evolve(found, through=through, lost_through=lost_through)

    def values(self, found: Survey) -> Iterator[tuple[Slot, bytes]]:
        """Yield the slots and values to replay after recovery's starting state, up to the first lost slot."""
        for slot in range(found.base_through + 1, found.judgement.chosen_through + 1):
            value = self._chosen(Slot(slot))
            if value is None:
                return
            yield Slot(slot), value
        yield from open_values(found.judgement)

    def _chosen(self, slot: Slot) -> bytes | None:
        """Return the value of ``slot`` from a log that knows it to be chosen (P6), or None."""
        value, _directory = next(self._chosen_at(slot, slot), (None, None))
        return value


def _log_time(log: PinnedLog) -> tuple[int, bool]:
    """Return the newest timestamp near the end of a log, and whether it is certainly the newest in the whole log.

    The last slot alone is not enough: the final slots may have no timestamp (such as a new leader's first entry), or an
    older one from an earlier ballot. A compacted or corrupt slot may have held the newest timestamp.
    """
    stamps: list[int] = []
    below = log.chosen_through + 1
    while below > 1 and len(stamps) < STAMPS_SLOTS:
        first = max(1, below - STAMPS_SLOTS)
        values = [record.value for record in _intact_records(log, first, below)]
        stamps += filter(None, map(stamp_of, values))
        if len(values) < below - first:
            return max(stamps, default=0), False
        below = first
    return max(stamps, default=0), True


def open_values(judgement: RecoverableLog) -> Iterator[tuple[Slot, bytes]]:
    """Yield the slots that may have been committed, with their values. A slot that no log has gets a no-op."""
    for slot, record in enumerate(judgement.open_slots, judgement.chosen_through + 1):
        yield Slot(slot), NO_OP if record is None else record.value


def values_left(found: Survey) -> Iterator[tuple[Slot, bytes]]:
    """Yield the slots and values that recovery replays from the surviving logs. Raises ``StorageError``."""
    with _Logs(found.remnants) as logs:
        yield from logs.values(found)


def _refuse_two(paths: Collection[Path], how: str) -> None:
    """Raise ``Refused`` for conflicting logs if ``paths`` has several directories. ``how`` describes the conflict."""
    if len(paths) > 1:
        raise Refused(
            f"the logs in {' and '.join(map(str, paths))} {how}. Either they are from two clusters with the same "
            "name, or one was rolled back to an older copy and lost acknowledged commands. Leave out the wrong "
            "directory."
        )
