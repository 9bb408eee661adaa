"""Disaster recovery: create a new cluster from the surviving data of one that lost its quorum, by a reviewed plan.

Recovery works like a restore. The newest surviving state takes the place of the backup, and the surviving logs take the
place of the archive. If no state connects to the logs, for example because only a witness survived, recovery starts
from a backup. As after a restore, the new cluster has its own id and much higher slot numbers, and it never repeats a
command of an old session. A lost node that returns belongs to the old cluster and cannot join.

Recovery only reads the surviving directories, so a failed attempt can be repeated.
"""

import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final

import attrs
import msgspec

from replog.apply.applier import Applier
from replog.apply.metadata import Meta, begin_new_timeline, read_meta, read_restored
from replog.apply.offline_replay import Replayed, replay
from replog.apply.sessions.session_table import SessionOptions
from replog.errors import ConfigError, Damaged, Refused
from replog.paxos.ballot import NodeId, Slot, node_name
from replog.paxos.membership import Membership
from replog.paxos.quorum_loss_recovery import stranded
from replog.paxos.values import stamp_of
from replog.storage.datadir.from_snapshot import found_cluster
from replog.storage.datadir.layout import LOG_FOLDER, STATE_FOLDER, DirectoryLock, Identity
from replog.storage.datadir.scratch import scratch_folder
from replog.storage.files.atomic import replaceable, write_durably
from replog.storage.log.read_only import open_pinned_log
from replog.storage.state.backup_file import BackupFile
from replog.storage.state.lmdb_store import LmdbStateStore
from replog.support.file_status import is_dir
from replog.support.text_file_decoding import read_text

from .archive_listing import list_archive
from .archive_resolver import ArchiveResolver
from .node_state_restore import is_same_log
from .restore import load_into
from .segment_file import digests_of
from .surviving_data_scan import ProgressCallback, Survey, open_values, survey, values_left

_DATA_FILE: Final = "data.mdb"


def _ignore(_text: str) -> None:
    """Discard a progress message. This is the default progress callback."""


class SurveyedDirectory(msgspec.Struct, frozen=True, kw_only=True):
    """A surviving data directory as recorded in a recovery plan. ``mark`` is a fingerprint to detect later writes."""

    path: str
    node: str
    chosen_through: Slot
    state_through: Slot | None
    problem: str
    mark: str


class OpenSlot(msgspec.Struct, frozen=True, kw_only=True):
    """A slot whose outcome the surviving logs cannot prove: the value that they hold may or may not have been chosen.

    ``held_by`` lists the nodes that accepted a value for the slot.
    """

    slot: Slot
    held_by: list[str]
    value_bytes: int
    time_ms: int


class RecoveryPlan(msgspec.Struct, frozen=True, kw_only=True):
    """A recovery plan for the operator to review. The operator may lower ``through``.

    Attributes:
        says: The plan in sentences.
        voters: The voters. If a membership change may have been chosen, those before and after it.
        lost: Voters with no trustworthy surviving data. They must never run again.
        begins_with: The directory or backup that supplies the initial state. If empty, the log is replayed from slot 1.
        chosen_through: The last slot that is known to be chosen and is recoverable.
        through: The last slot that the new cluster will contain.
        is_complete: True if no acknowledged command is lost. Otherwise commands above ``chosen_through`` may be lost.
        open_slots: The slots above ``chosen_through``.
        left_out: Surviving slots that cannot be used because an earlier slot is lost.
        warnings: The files that the survey has left out. ``says`` repeats them.
    """

    says: list[str]
    cluster_id: str
    members_version: int
    voters: list[str]
    lost: list[str]
    directories: list[SurveyedDirectory]
    begins_with: str
    chosen_through: Slot
    through: Slot
    is_complete: bool
    open_slots: list[OpenSlot]
    left_out: list[Slot]
    schema: int = 1
    warnings: tuple[str, ...] = ()


def write_plan(path: Path, plan: RecoveryPlan) -> None:
    """Write the plan as indented JSON. Raises ``OSError``, or ``Refused`` if ``path`` is a file that is not a plan."""
    write_durably(replaceable(path, b'{\n  "says": '), msgspec.json.format(msgspec.json.encode(plan), indent=2) + b"\n")


def read_plan(path: Path) -> RecoveryPlan:
    """Read a plan file. Raises ``OSError``, or ``ConfigError`` if the file is not a plan."""
    try:
        return msgspec.json.decode(read_text(path), type=RecoveryPlan)
    except msgspec.DecodeError as error:
        raise ConfigError(f"{path} is not a plan written by `replog recover survey`: {error}.") from None


def make_plan(
    directories: Sequence[Path], *, backup: Path | None = None, tell: ProgressCallback = _ignore
) -> RecoveryPlan:
    """Inspect the surviving directories, without changing them, and return a recovery plan.

    Args:
        directories: All surviving data directories, or copies of them. Their nodes must be stopped.
        backup: A backup of the cluster, used if there is a gap between every surviving state and the logs.
        tell: Called with progress messages. Reading a large state takes long.

    Raises:
        Refused: The directories form a complete quorum and need no recovery, the directories or the backup are from
            different clusters, or a directory is in use.
        Damaged: The backup is corrupt.
        StorageError, OSError: A log or the backup cannot be read.
    """
    paths = [path.absolute() for path in directories]
    backup_path = None if backup is None else backup.absolute()
    with _surveyed(paths, backup_path, tell) as found:
        return _plan(found)


def _plan(found: Survey) -> RecoveryPlan:
    """Turn a survey of the surviving directories into the plan that the operator reviews."""
    judgement = found.judgement
    trusted = {one.remains.node for one in found.remnants if one.remains.is_trusted}
    voters = sorted({*membership.voters for membership in judgement.memberships})
    lost = [node_name(node) for node in voters if node not in trusted]
    sure = min(judgement.chosen_through, found.through)
    open_slots = [
        OpenSlot(
            slot=slot,
            held_by=[
                node_name(one.remains.node)
                for one in found.remnants
                if any(record.slot == slot for record in one.remains.accepted)
            ],
            value_bytes=len(value),
            time_ms=stamp_of(value),
        )
        for slot, value in open_values(judgement)
        if slot <= found.through
    ]
    begins_with = found.backup or found.base
    return RecoveryPlan(
        says=list(_sentences(found, len(voters), lost)),
        cluster_id=found.remnants[0].identity.cluster.hex(),
        members_version=found.membership.version,
        voters=[node_name(node) for node in voters],
        lost=lost,
        directories=[
            SurveyedDirectory(
                path=str(one.path),
                node=node_name(one.identity.node),
                chosen_through=one.remains.chosen_through,
                state_through=one.state_through,
                problem=one.problem,
                mark=one.mark,
            )
            for one in found.remnants
        ],
        begins_with=str(begins_with.path) if begins_with else "",
        chosen_through=sure,
        through=found.through,
        is_complete=judgement.is_complete and found.through == judgement.through,
        open_slots=open_slots,
        left_out=list(judgement.left_out),
        warnings=found.warnings,
    )


def _sentences(found: Survey, voter_count: int, lost: list[str]) -> list[str]:
    """Tell the operator which voters and slots are lost, and which slots the plan recovers."""
    judgement = found.judgement
    sentences = list(found.warnings)
    if lost:
        sentences.append(
            f"{len(lost)} of {voter_count} voters are lost: {', '.join(lost)}. They must never run again: "
            "wipe their disks before their machines are started."
        )
    if len(judgement.memberships) > 1:
        change = judgement.memberships[-1]
        sentences.append(
            f"No surviving node knows whether the membership changed to version {change.version}. Its voters, "
            f"{', '.join(map(node_name, change.voters))}, may have continued, so the plan counts both sets of voters."
        )
    if witnesses := stranded(judgement.memberships[-1], [one.remains for one in found.remnants]):
        sentences.append(
            f"{', '.join(map(node_name, sorted(witnesses)))} can no longer vote: a witness catches up from a log, and "
            "no surviving log has the slots that it is missing."
        )
    if found.backup is not None:
        sentences.append(f"The state comes from the backup {found.backup.path}, at slot {found.base_through:,}.")
    if found.through < judgement.chosen_through:
        if not found.through:
            sentences.append("No intact state survives, and no surviving log starts at the first slot.")
        sentences.append(
            f"Slots {found.through + 1:,} to {found.lost_through:,} were committed, but some or all of them are in no "
            "surviving log: THEY ARE LOST. Look for another directory or a copy of one, or repeat the survey with the "
            "newest backup (`--backup`)."
        )
        if found.lost_through < judgement.through:
            sentences.append(
                f"Slots {found.lost_through + 1:,} to {judgement.through:,} survive and can be replayed on a backup of "
                f"slot {found.lost_through:,} or later. Keep these directories."
            )
        return sentences
    sentences.append(f"Every slot up to {judgement.chosen_through:,} was committed and will be recovered.")
    if judgement.open_slots:
        sentences.append(
            f"Slots {judgement.chosen_through + 1:,} to {judgement.through:,} may have been committed and will be "
            "recovered. Lower `through` to leave some out."
        )
    if judgement.is_complete:
        sentences.append("Nothing that was acknowledged is lost.")
    else:
        sentences.append(
            f"Acknowledged commands above slot {judgement.chosen_through:,} may be lost, if only the lost voters had "
            "them. Check the clients' most recent commands."
        )
    if judgement.left_out:
        sentences.append(
            f"{len(judgement.left_out)} slots from {judgement.left_out[0]:,} on are left out: an earlier slot is lost."
        )
    return sentences


def recover(
    plan: RecoveryPlan,
    directory: Path,
    *,
    make_machine: Callable[[], Any],
    sessions: SessionOptions,
    archive: Path | None = None,
    founders: tuple[NodeId, ...] = (),
    node: NodeId | None = None,
    cluster: bytes = b"",
    tell: ProgressCallback = _ignore,
    warn: ProgressCallback = _ignore,
) -> tuple[Identity, Meta, Replayed]:
    """Format ``directory`` for a founder of a new cluster that starts with the state that the plan describes.

    Args:
        plan: The reviewed recovery plan.
        directory: The new data directory. It must be empty.
        make_machine: Creates the state machine that the lost cluster ran.
        sessions: The lost cluster's ``[sessions]`` settings.
        archive: The lost cluster's log archive. Its digests verify the replay.
        founders: The new cluster's voters. If empty, ``node`` is the only voter.
        node: The founder that will use the directory. None means the node that supplies the state.
        cluster: As for ``restore_backup``.
        tell: As for ``make_plan``.
        warn: Called with each warning about the archive.

    Returns:
        The directory's identity, the position of the recovered state, and the counts of replayed commands.

    Raises:
        Refused: A surviving directory changed after the survey, ``directory`` is not empty, or the state machine or
            Python version differs from the lost cluster's.
        StorageError, OSError: A file cannot be read or written.
    """
    with _held(plan, tell) as found:
        own = node or (found.base or found.remnants[0]).identity.node
        stood = Meta()
        replayed = Replayed()

        def bring_in(folder: Path) -> bytes:
            nonlocal stood, replayed
            tell(f"replaying the log up to slot {plan.through:,}")
            store, replayed = _rebuilt(plan, found, folder, make_machine, sessions, archive, warn)
            try:
                stood = read_meta(store)
                begin_new_timeline(store, bytes.fromhex(plan.cluster_id))
            finally:
                store.close()
            return stood.digest

        membership = Membership(version=1, voters=founders or (own,))
        identity = found_cluster(directory, node=own, membership=membership, cluster=cluster, bring_in=bring_in)
    return identity, stood, replayed


def verify_recovered(
    plan: RecoveryPlan,
    directory: Path,
    *,
    make_machine: Callable[[], Any],
    sessions: SessionOptions,
    archive: Path | None = None,
    tell: ProgressCallback = _ignore,
    warn: ProgressCallback = _ignore,
) -> tuple[Meta, Replayed]:
    """Repeat the recovery in a temporary directory, and compare the result with the state in ``directory``.

    Before cluster version 17, a wrong state machine gives the same wrong result twice. Only digests can detect that.

    Returns:
        The slot, log time and digest of the repeated recovery, and the result of its replay.

    Raises:
        Refused: As for ``recover``. Also if the new node has already run, or this plan did not create ``directory``.
        Damaged: The two states differ.
    """
    with _held(plan, tell) as found, scratch_folder() as folder:
        if not is_dir(directory / STATE_FOLDER):
            raise Refused(f"{directory} holds no recovered state; run `replog recover apply` first.")
        tell(f"replaying the log up to slot {plan.through:,} again")
        store, replayed = _rebuilt(plan, found, folder / STATE_FOLDER, make_machine, sessions, archive, warn)
        expected = read_meta(store)
        store.close()
        lock = DirectoryLock(directory)
        try:
            store = LmdbStateStore.open(directory / STATE_FOLDER)
            meta = read_meta(store)
            restored = read_restored(store)
            store.close()
        finally:
            lock.release()
    if restored is None or restored.cluster.hex() != plan.cluster_id:
        raise Refused(f"cannot verify {directory}: it was not created from this recovery plan.")
    # ``position`` is the slot at which the new cluster starts. ``slot`` is the last one taken from the old cluster.
    if meta.applied_through != restored.position:
        raise Refused(f"cannot verify {directory}: its node has run since the recovery and changed the state.")
    if (restored.slot, meta.digest) != (expected.applied_through, expected.digest):
        raise Damaged(
            f"the state in {directory} (slot {restored.slot:,}) differs from the result of the plan (slot "
            f"{expected.applied_through:,}). Remove the directory and apply the plan again."
        )
    return expected, replayed


@contextmanager
def _surveyed(paths: Sequence[Path], backup: Path | None, tell: ProgressCallback) -> Iterator[Survey]:
    """Inspect the surviving data directories and yield the findings, keeping the backup file open during the block."""
    if backup is None:
        yield survey(paths, tell)
        return
    with BackupFile(backup) as saved:
        tell(f"reading {backup}")
        try:
            saved.check()
        except Damaged:
            found = survey(paths, tell)
            if saved.facts.slot > min(found.judgement.chosen_through, found.through):
                raise
            found = attrs.evolve(found, warnings=(*found.warnings, f"{backup} is corrupt, but is not needed."))
        else:
            found = survey(paths, tell, saved)
            _check_same_log(saved, found)
        yield found


def _check_same_log(backup: BackupFile, found: Survey) -> None:
    """Raise ``Refused`` unless the backup is known to be from the same log as the surviving directories."""
    genesis = next((one.genesis for one in found.remnants if one.genesis), b"")
    answers = {genesis.hex() == backup.facts.genesis if genesis and backup.facts.genesis else None}
    for remnant in found.remnants:
        if remnant.has_log:
            with open_pinned_log(remnant.path / LOG_FOLDER) as log:
                answers.add(is_same_log(backup.facts, log, genesis))
    if False in answers or found.remnants[0].identity.cluster.hex() != backup.facts.cluster_id:
        raise Refused(
            f"{backup.path} is from another cluster than these directories, possibly one with the same name; use a "
            "backup of their cluster."
        )
    if True not in answers:
        raise Refused(
            f"cannot verify that {backup.path} is from the cluster of these directories and not from a recreated "
            "cluster with the same name; use a later backup, or add another surviving directory."
        )


@contextmanager
def _held(plan: RecoveryPlan, tell: ProgressCallback) -> Iterator[Survey]:
    """Inspect the plan's data directories again and lock them during the block. Raise ``Refused`` if one changed."""
    paths = [Path(one.path) for one in plan.directories]
    begins_with = Path(plan.begins_with) if plan.begins_with else None
    with _surveyed(paths, None if begins_with in paths else begins_with, tell) as found, ExitStack() as stack:
        marks = {remnant.path: remnant.mark for remnant in found.remnants}
        for before in plan.directories:
            if marks.get(Path(before.path)) != before.mark:
                raise Refused(
                    f"{before.path} has changed since the plan was made, perhaps because its node ran. Run "
                    "`replog recover survey` again."
                )
        if not found.base_through <= plan.through <= found.through:
            raise Refused(
                f"`through` in the plan must be a slot from {found.base_through:,} to {found.through:,}, "
                f"not {plan.through:,}."
            )
        for path in paths:
            stack.callback(DirectoryLock(path).release)
        yield found


def _known_digests(
    archive: Path, plan: RecoveryPlan, slot: Slot, time_ms: int, warn: ProgressCallback
) -> dict[Slot, str]:
    """Return the archive's state digests by slot, for the log that has the log time ``time_ms`` at ``slot``.

    Raises ``Refused`` if the archive is from another cluster.
    """
    resolver = ArchiveResolver(list_archive(archive, slot), plan.cluster_id, slot, time_ms)
    route = resolver.resolve()
    segments = resolver.usable_segments()
    if not segments:
        raise Refused(
            f"the archive {archive} has no segment of cluster {plan.cluster_id}, or only of another with the same "
            "name; use another directory, or omit --archive."
        )
    if route.obstacle and (route.segments or not isinstance(route.obstacle, Refused)):
        route.warnings.append(str(route.obstacle))
    if (last := max(segment.facts.last_slot for segment in segments)) > plan.through:
        route.warnings.append(
            f"the archive reaches slot {last:,}, but the plan ends at slot {plan.through:,}, so the later commands are "
            "NOT recovered. To keep them, restore a backup with `replog restore --archive` instead."
        )
    for warning in route.warnings:
        warn(warning)
    return digests_of(segments) | route.digests


def _rebuilt(
    plan: RecoveryPlan,
    found: Survey,
    folder: Path,
    make_machine: Callable[[], Any],
    sessions: SessionOptions,
    archive: Path | None,
    warn: ProgressCallback,
) -> tuple[LmdbStateStore, Replayed]:
    """Copy the newest surviving state or load the backup, then replay the surviving logs on it."""
    folder.mkdir(mode=0o700)
    if found.base is not None and found.backup is None:
        shutil.copyfile(found.base.path / STATE_FOLDER / _DATA_FILE, folder / _DATA_FILE)
    store = LmdbStateStore.open(folder)
    try:
        if found.backup is not None:
            load_into(store, found.backup, folder.parent)
        durable_through = store.durable_through  # opening the store completes a flush whose last step failed
        slots = ((slot, value) for slot, value in values_left(found) if slot > durable_through)
        applier = Applier(make_machine(), store, sessions, is_replay=True)
        anchor = durable_through, applier.log_time_ms
        if not applier.log_time_ms:  # an empty state fits every log
            anchor = next(((slot, stamp_of(value)) for slot, value in values_left(found) if stamp_of(value)), anchor)
        digests = _known_digests(archive, plan, *anchor, warn) if archive else {}
        replayed = replay(applier, slots, through=plan.through, digests=digests)
        if (first_held := applier.applied_through + 1) < applier.next_slot:
            warn(f"the commands of slot {first_held:,} are NOT recovered, because a part of their results is lost.")
    except BaseException:
        store.close()
        raise
    return store, replayed
