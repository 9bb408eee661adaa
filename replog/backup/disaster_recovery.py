"""A new cluster from what is left of one whose quorum is lost, by a plan that a person has read.

It is a restore whose backup is the newest state that is left, and whose archive are the logs that are left. Where no
state leads to them, since only a witness is left, say, it begins with a backup that does. So what holds for a restored
cluster holds here: it has an id of its own, numbers far above the old ones, and runs no command of an old session a
second time. Lost nodes that come back belong to a cluster in which nobody is any more.

The directories that are left are read and never written: whatever goes wrong, it can be tried again.
"""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final

import msgspec

from replog.apply.applier import Applier
from replog.apply.metadata import Meta, begin_new_life, read_meta, read_restored
from replog.apply.replay import Replayed, refuse_other_python, replay
from replog.apply.sessions import SessionOptions
from replog.backup.salvage import Survey, Tell, survey, values_left
from replog.backup.segment_file import chains, digests_of
from replog.errors import ConfigError, Damaged, Refused
from replog.paxos.ballot import NodeId, Slot, node_name
from replog.paxos.disaster_recovery import stranded
from replog.paxos.membership import Membership
from replog.paxos.values import NO_OP, stamp_of
from replog.storage.datadir.from_snapshot import found_cluster
from replog.storage.datadir.layout import LOG_FOLDER, STATE_FOLDER, DirectoryLock, Identity
from replog.storage.files.atomic import replaceable, write_durably
from replog.storage.log.read_only import open_pinned_log
from replog.storage.state.backup_file import BackupFile
from replog.storage.state.lmdb_store import LmdbStateStore

from .install import is_same_log
from .restore import load_into

_DATA_FILE: Final = "data.mdb"


def _nobody(_text: str) -> None:
    """Hears what is being done."""


class Found(msgspec.Struct, frozen=True, kw_only=True):
    """One directory, as it was looked at; ``mark`` changes with whatever is written there."""

    path: str
    node: str
    chosen_through: Slot
    state_through: Slot | None
    problem: str
    mark: str


class OpenSlot(msgspec.Struct, frozen=True, kw_only=True):
    """A slot that may have been chosen as it stands here; ``held_by`` names those who have accepted something there."""

    slot: Slot
    held_by: list[str]
    value_bytes: int
    time_ms: int


class RecoveryPlan(msgspec.Struct, frozen=True, kw_only=True):
    """What will be done, for a person to read; ``through`` may be lowered by hand.

    Parameters
    ----------
    says: the same in sentences.
    voters: where a change of members may have been chosen, those before and after it.
    lost: voters of whom nothing that can be trusted is left; they must never run again.
    begins_with: the directory, or the backup, whose state it begins with; empty: the log is run from its first slot.
    chosen_through: slots up to here were surely chosen, and are there.
    through: slots up to here will be there.
    is_complete: nothing that was acknowledged is lost; else something may be that stood above ``chosen_through``.
    open_slots: those above ``chosen_through``.
    left_out: slots of which something is left, above one that is lost.
    """

    says: list[str]
    cluster_id: str
    members_version: int
    voters: list[str]
    lost: list[str]
    directories: list[Found]
    begins_with: str
    chosen_through: Slot
    through: Slot
    is_complete: bool
    open_slots: list[OpenSlot]
    left_out: list[Slot]
    schema: int = 1


def write_plan(path: Path, plan: RecoveryPlan) -> None:
    """For a person to read, and perhaps to change. Raises ``OSError``, and ``Refused`` if something else is there."""
    write_durably(replaceable(path, b'{\n  "says": '), msgspec.json.format(msgspec.json.encode(plan), indent=2) + b"\n")


def read_plan(path: Path) -> RecoveryPlan:
    """Raises ``ConfigError`` if it is none, and ``OSError``."""
    try:
        return msgspec.json.decode(path.read_bytes(), type=RecoveryPlan)
    except msgspec.DecodeError as error:
        raise ConfigError(f"{path} is no plan of `replog recover survey`: {error}.") from None


def make_plan(directories: Sequence[Path], *, backup: Path | None = None, tell: Tell = _nobody) -> RecoveryPlan:
    """Look at what is left, and say what can be had back of it. Nothing is changed.

    Parameters
    ----------
    directories: data directories of stopped nodes, or copies of them: all that are left.
    backup: one of the cluster, to begin with where no state that is left leads to the logs.
    tell: told what is being done, which takes long where the state is large.

    Raises
    ------
    Refused: they are a quorum that has all it needs, and goes on by itself; or of different clusters, or the backup is;
        or one is in use.
    Damaged: the backup is.
    StorageError, OSError: a log, or the backup, can't be read.
    """
    with _surveyed([path.absolute() for path in directories], backup and backup.absolute(), tell) as found:
        return _plan(found)


def _plan(found: Survey) -> RecoveryPlan:
    judgement = found.judgement
    trusted = {one.remains.node for one in found.remnants if one.remains.is_trusted}
    voters = sorted({node for membership in judgement.memberships for node in membership.voters})
    lost = [node_name(node) for node in voters if node not in trusted]
    sure = min(judgement.chosen_through, found.through)
    open_slots = [
        OpenSlot(
            slot=Slot(slot),
            held_by=[
                node_name(one.remains.node)
                for one in found.remnants
                if any(record.slot == slot for record in one.remains.accepted)
            ],
            value_bytes=len(value),
            time_ms=stamp_of(value),
        )
        for slot, value in enumerate(
            [NO_OP if record is None else record.value for record in judgement.open_slots], judgement.chosen_through + 1
        )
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
            Found(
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
    )


def _sentences(found: Survey, voter_count: int, lost: list[str]) -> list[str]:
    judgement = found.judgement
    told = []
    if lost:
        told.append(
            f"{len(lost)} of {voter_count} voters are lost: {', '.join(lost)}. They must never run again: "
            "wipe their disks before their machines are started."
        )
    if len(judgement.memberships) > 1:
        change = judgement.memberships[-1]
        told.append(
            f"Whether the members were changed to version {change.version} nobody who is left knows. Its voters, "
            f"{', '.join(map(node_name, change.voters))}, may have gone on, so they count as well as those before them."
        )
    if witnesses := stranded(judgement.memberships[-1], [one.remains for one in found.remnants]):
        told.append(
            f"{', '.join(map(node_name, sorted(witnesses)))} can't vote any more: a witness needs the log, and what it "
            "lacks is in no log that is left."
        )
    if found.backup is not None:
        told.append(
            f"The state comes from the backup {found.backup.path}, which stands at slot {found.base_through:,}."
        )
    if found.through < judgement.chosen_through:
        if not found.through:
            told.append("No whole state is left, and no log that begins with the first slot.")
        told.append(
            f"Slots {found.through + 1:,} to {found.lost_through:,} were chosen, and the logs that are left lack "
            "some or all of them: THEY ARE LOST. Is there another directory, or a copy of one? Else look again with "
            "the newest backup (`--backup`)."
        )
        if found.lost_through < judgement.through:
            told.append(
                f"Slots {found.lost_through + 1:,} to {judgement.through:,} are there, and follow on a backup that "
                f"stands at slot {found.lost_through:,} or later: keep these directories."
            )
        return told
    told.append(f"Every slot up to {judgement.chosen_through:,} was surely chosen, and will be there.")
    if judgement.open_slots:
        told.append(
            f"Slots {judgement.chosen_through + 1:,} to {judgement.through:,} may have been chosen as they are left; "
            "they will be there. Lower `through` to leave some out."
        )
    if judgement.is_complete:
        told.append("Nothing that was acknowledged is lost.")
    else:
        told.append(
            f"What the lost voters chose among themselves above slot {judgement.chosen_through:,} may be lost, though "
            "clients were told that it was done: see what they did last."
        )
    if judgement.left_out:
        told.append(
            f"{len(judgement.left_out)} slots from {judgement.left_out[0]:,} on are left out: one before them is lost."
        )
    return told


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
    tell: Tell = _nobody,
) -> tuple[Identity, Meta, Replayed]:
    """Format ``directory`` for a founder of a new cluster that begins with what the plan says; returns whose it is,
    where the state stood, and what came of the commands that led there.

    Parameters
    ----------
    make_machine: makes the state machine that the log was run by.
    sessions: as they were on every node.
    archive: of the lost cluster's log; it knows which state the replicas had behind some slots.
    founders: the voters of the new cluster; none: the node whose state it begins with, alone.
    node: whose directory this is; None: that one's.
    cluster: as for ``restore_backup``.
    tell: as for ``make_plan``.

    Raises
    ------
    Refused: something was written to a directory since the plan was made; or ``directory`` is not empty; or the state
        machine, or Python, is not what the replicas ran.
    Damaged: the archive is.
    StorageError, OSError: something can't be read or written.
    """
    with _held(plan, tell) as found:
        own = node or (found.base or found.remnants[0]).identity.node
        stood, replayed = Meta(), Replayed()

        def bring_in(folder: Path) -> bytes:
            nonlocal stood, replayed
            tell(f"bringing the state to slot {plan.through:,}")
            store, replayed = _rebuilt(plan, found, folder, make_machine, sessions, archive)
            try:
                stood = read_meta(store)
                begin_new_life(store, bytes.fromhex(plan.cluster_id))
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
    tell: Tell = _nobody,
) -> tuple[Meta, Replayed]:
    """Do all of the plan once more, in a folder that is thrown away, and compare what ``directory`` begins with.

    The same state machine makes the same mistakes: only an archive shows that it is not the one that the replicas ran.

    Raises
    ------
    Refused: as ``recover``; or the new node has run, or the directory is none of this plan.
    Damaged: the two differ.
    """
    with _held(plan, tell) as found, tempfile.TemporaryDirectory(prefix="replog-verify-") as folder:
        if not (directory / STATE_FOLDER).is_dir():
            raise Refused(f"{directory} holds no recovered state: make it first, with `replog recover apply`.")
        tell(f"bringing the state to slot {plan.through:,} once more")
        store, replayed = _rebuilt(plan, found, Path(folder) / STATE_FOLDER, make_machine, sessions, archive)
        expected = read_meta(store)
        store.close()
        lock = DirectoryLock(directory)
        try:
            store = LmdbStateStore.open(directory / STATE_FOLDER)
            meta, restored = read_meta(store), read_restored(store)
            store.close()
        finally:
            lock.release()
    if restored is None or restored.cluster.hex() != plan.cluster_id:
        raise Refused(f"{directory} was not made by this plan.")
    if meta.applied_through != restored.position:
        raise Refused(f"{directory} has run since: what it began with can't be compared any more.")
    if (restored.slot, meta.digest) != (expected.applied_through, expected.digest):
        raise Damaged(
            f"{directory} begins with slot {restored.slot:,}, and the plan leads to slot {expected.applied_through:,}, "
            "or to another state there: remove it, and apply the plan again."
        )
    return expected, replayed


@contextmanager
def _surveyed(paths: Sequence[Path], backup: Path | None, tell: Tell) -> Iterator[Survey]:
    """What is left, and the backup, which is open as long as the block lasts."""
    if backup is None:
        yield survey(paths, tell)
        return
    with BackupFile(backup) as saved:
        tell(f"reading {backup}")
        saved.check()
        found = survey(paths, tell, saved)
        _check_same_log(saved, found)
        yield found


def _check_same_log(backup: BackupFile, found: Survey) -> None:
    """Raises ``Refused`` if the backup is of another log than is left, or if nothing shows that it is of this one."""
    genesis = next((one.genesis for one in found.remnants if one.genesis), b"")
    answers = set()
    for remnant in found.remnants:
        with open_pinned_log(remnant.path / LOG_FOLDER) as log:
            answers.add(is_same_log(backup.facts, log, genesis))
    if False in answers or found.remnants[0].identity.cluster.hex() != backup.facts.cluster_id:
        raise Refused(
            f"{backup.path} is of another cluster than these directories, if only of one begun anew under the same "
            "name: name a backup of theirs."
        )
    if True not in answers:
        raise Refused(
            f"nothing in these directories shows that {backup.path} is of their cluster, and not of one begun anew "
            "under its name: name a later backup, or bring another directory."
        )


@contextmanager
def _held(plan: RecoveryPlan, tell: Tell) -> Iterator[Survey]:
    """What the plan speaks of, looked at again, and kept from running as long as the block lasts."""
    paths = [Path(one.path) for one in plan.directories]
    begins_with = Path(plan.begins_with) if plan.begins_with else None
    with _surveyed(paths, None if begins_with in paths else begins_with, tell) as found, ExitStack() as stack:
        for before, remnant in zip(plan.directories, found.remnants, strict=True):
            if remnant.mark != before.mark:
                raise Refused(
                    f"{before.path} was written to since the plan was made: has its node run? Look again "
                    "(`replog recover survey`)."
                )
        if not found.base_through <= plan.through <= found.through:
            raise Refused(
                f"the plan says `through` slot {plan.through:,}; it can be {found.base_through:,} to {found.through:,}."
            )
        for path in paths:
            stack.callback(DirectoryLock(path).release)
        yield found


def _known_digests(archive: Path, cluster_id: str) -> dict[Slot, str]:
    """Raises ``Refused`` if the archive is of another cluster."""
    segments = [segment for chain in chains(archive) for segment in chain if segment.facts.cluster_id == cluster_id]
    if not segments:
        raise Refused(f"the archive {archive} has nothing of cluster {cluster_id}: name another folder.")
    return digests_of(segments)


def _rebuilt(
    plan: RecoveryPlan,
    found: Survey,
    folder: Path,
    make_machine: Callable[[], Any],
    sessions: SessionOptions,
    archive: Path | None,
) -> tuple[LmdbStateStore, Replayed]:
    """A copy of the newest state, or the backup's, with what the logs have beyond it."""
    if found.backup is not None:
        refuse_other_python(found.backup.facts.terms)
    digests = _known_digests(archive, plan.cluster_id) if archive else {}
    folder.mkdir(mode=0o700)
    if found.base is not None and found.backup is None:
        shutil.copyfile(found.base.path / STATE_FOLDER / _DATA_FILE, folder / _DATA_FILE)
    store = LmdbStateStore.open(folder)
    try:
        if found.backup is not None:
            load_into(store, found.backup, folder.parent)
        stands_at = store.durable_through  # a flush whose last step failed is finished by opening it
        slots = ((slot, value) for slot, value in values_left(found) if slot > stands_at)
        applier = Applier(make_machine(), store, sessions)
        replayed = replay(applier, slots, through=plan.through, digests=digests)
    except BaseException:
        store.close()
        raise
    return store, replayed
