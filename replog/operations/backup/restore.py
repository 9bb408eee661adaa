"""Create a new cluster from a backup, optionally replaying a log archive for point-in-time recovery.

Only slots without a delta need the state machine: the shop's, and those from before cluster version 17.
``check_backup`` verifies a backup by restoring it into a temporary directory.
"""

import shutil
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, NoReturn

import attrs

from replog.apply.applier import Applier
from replog.apply.deploys.compatibility_parameters import SESSION_LABELS
from replog.apply.deploys.logged_code import read_logged_code
from replog.apply.metadata import Meta, begin_new_timeline, read_meta
from replog.apply.offline_replay import Diverged, Replay, Replayed
from replog.apply.sessions.session_table import SessionOptions
from replog.apply.submission_format import states_digest_after
from replog.errors import ConfigError, Damaged, Refused, StorageFull, UnsupportedVersion
from replog.paxos.ballot import NodeId, Slot
from replog.paxos.membership import Membership
from replog.paxos.values import stamp_of
from replog.state_machine import Command, State, StateMachine, StateView
from replog.storage.datadir.from_snapshot import found_cluster
from replog.storage.datadir.layout import STATE_FOLDER, UNFINISHED_RESTORE_FILE, Identity
from replog.storage.datadir.scratch import scratch_folder
from replog.storage.state.backup_file import BackupFacts, BackupFile, Progress
from replog.storage.state.lmdb_store import LmdbStateStore
from replog.support.file_status import exists, real_path
from replog.wire.status import format_moment

from .archive_listing import find_ignored, list_archive
from .archive_resolver import ArchiveResolver, Route
from .idle_mark import idle_until_ms
from .segment_file import Segment, read_segment, slots_after
from .unfinished_restore import advising_on_progress, find_progress, save_progress

_PROGRESS_INTERVAL_SLOTS = 1_000
_CLOCK_MARGIN_MS = 5_000
"""How far the cluster's clocks may be ahead of this machine's before a log time counts as in the future."""


@attrs.frozen(kw_only=True)
class RestoreTarget:
    """The target of a point-in-time recovery. If neither limit is set, the whole archive is replayed.

    Attributes:
        archive: The archive directory.
        make_machine: Creates the state machine that the cluster ran. It may be None if every batch has a delta.
        slot: The last slot to replay.
        time_ms: The last log time to replay, in milliseconds since 1970.
        trusted_chains: The file names of the segments that begin chains which need no digest to confirm them.
    """

    archive: Path
    make_machine: Callable[[], StateMachine] | None = None
    slot: Slot | None = None
    time_ms: int | None = None
    trusted_chains: Collection[str] = ()


@attrs.frozen(kw_only=True)
class Restored:
    """The result of a restore: a data directory for a founder of a new cluster.

    Attributes:
        identity: The node and cluster that the directory belongs to.
        facts: The backup's header.
        stood: The slot, log time and digest of the restored state.
        archived_ms: The latest log time in the backup and the archive.
        replayed: The counts of replayed and failed commands, or None without an archive.
        warnings: What else is wrong with the archive.
    """

    identity: Identity
    facts: BackupFacts
    stood: Meta
    archived_ms: int
    replayed: Replayed | None = None
    warnings: tuple[str, ...] = ()


def restore_backup(
    path: Path,
    directory: Path,
    *,
    node: NodeId,
    founders: tuple[NodeId, ...],
    addresses: Mapping[NodeId, str] = {},
    cluster: bytes = b"",
    point: RestoreTarget | None = None,
    progress: Progress = lambda _done, _all: None,
) -> Restored:
    """Format ``directory`` for a founder of a new cluster that starts with the backup's state.

    An interrupted call can be repeated. The new cluster refuses the nodes and clients of the cluster that was backed
    up. If the state machine replays only some slots from before cluster version 17, a call with the next build
    continues from there.

    Args:
        path: The backup file.
        directory: The new data directory. It is created if absent and must be empty.
        node: The founder that will use the directory.
        founders: The new cluster's voters. Each needs the same backup and the same ``point``.
        addresses: Their addresses, if the node should start without a ``members`` setting.
        cluster: The new cluster's id, as returned for the first founder. Empty for the first founder.
        point: How far to replay an archive after the backup.
        progress: Called with the bytes read and the total, for the backup and then for the archive.

    Raises:
        Refused: The directory is not empty, the disk is full, ``path`` is not a backup, or the arguments do not match.
            Or the replay would leave out commands that ``point`` asks for. The error then names a slot that works.
        Damaged: The backup or the archive is corrupt.
        StorageError, OSError: A file cannot be read or written.
    """
    with BackupFile(path) as backup:
        facts = backup.facts
        route = whole = Route(last_slot=facts.slot, time_ms=facts.log_time_ms)
        if point is not None:
            route, whole = _routes(point, facts)
        stood = Meta()
        replayed = None

        def bring_in(folder: Path) -> bytes:
            nonlocal stood, replayed
            if point is not None:
                with advising_on_progress(directory):
                    replayed = _replay_archive(backup, directory, point, route, whole, progress)
            with closing(LmdbStateStore.open(folder)) as store:
                if point is None:
                    load_into(store, backup, directory, progress)
                stood = read_meta(store)
                begin_new_timeline(store, bytes.fromhex(facts.cluster_id))
            return stood.digest

        membership = Membership(version=1, voters=founders)
        is_input_inside = real_path(path).parent == real_path(directory)
        kept = "" if is_input_inside else UNFINISHED_RESTORE_FILE  # never delete the input
        identity = found_cluster(
            directory,
            node=node,
            membership=membership,
            cluster=cluster,
            bring_in=bring_in,
            progress_file=kept,
            addresses=addresses,
        )
    return Restored(
        identity=identity,
        facts=facts,
        stood=stood,
        archived_ms=max(route.time_ms, route.latest_ms),
        replayed=replayed,
        warnings=tuple(route.warnings),
    )


def _replay_archive(
    backup: BackupFile, directory: Path, point: RestoreTarget, route: Route, whole: Route, progress: Progress
) -> Replayed:
    """Write the state at ``point`` into ``directory``. If the code fits only the first slots, save their result.

    Only a digest shows that a new chain continues the backup's log. Say that a chain begins after slot 20, its first
    digest is at slot 30, and the target is slot 25. The replay then goes on to slot 30. If that digest matches, a
    second replay stops at slot 25. Otherwise the restore is refused, with the advice to stop at slot 20.

    A chain right after the backup is no exception. ``prune`` keeps the segment with the backup's slot, whose log time
    identifies the log, so a pruned archive needs no digest.

    Args:
        route: The segments up to the target. Its ``joins`` are the slots after which a new chain begins.
        whole: The same, continued beyond the target, where the confirming digest may be.
    """
    folder = directory / STATE_FOLDER
    origin = backup.facts
    last_slot = route.last_slot if point.slot is None else min(point.slot, route.last_slot)
    with BackupFile(find_progress(directory, origin, last_slot, point.time_ms) or backup.path) as start:
        slots = partial(archived_slots, route.segments, start.facts.slot, progress)
        if start.facts.slot != origin.slot:
            _check_same_log(route.segments, start.facts, point.archive)

        @contextmanager
        def replaying(digests: dict[Slot, str]) -> Iterator[tuple[Replay, LmdbStateStore]]:
            if exists(folder):
                shutil.rmtree(folder)  # the first replay has gone too far
            with closing(LmdbStateStore.open(folder)) as store:
                load_into(store, start, directory, progress)
                applier = Applier(_machine(point, store), store, session_options(origin.terms), is_replay=True)
                yield Replay(applier, digests), store

        replay_error: Exception | None = None
        with replaying(whole.digests | route.digests) as (running, _):
            try:
                replayed = running.run(slots(), last_slot, point.time_ms)
            except (Diverged, UnsupportedVersion) as error:
                replay_error = error
            reached = running.last_begun
            whole_through = running.applier.applied_through
            digest = running.applier.digest.hex()
            joins = [join for join in route.joins if running.began_after <= join]
            later_error = None
            if joins and replay_error is None:
                later_error = _replay_to_digest(running, slots_after(whole.segments, reached), joins[-1])
        verified = max(running.began_after, running.compared_through)
        unconfirmed = [join for join in joins if verified <= join]
        if replay_error is not None:
            if running.has_verified_code:
                # Compare again, because nondeterministic code may have matched only once.
                with replaying({verified: running.compared_digest.hex()}) as (again, store):
                    again.run(slots(), verified)
                    save_progress(store, origin, directory)
            _raise_replay_error(replay_error, route, unconfirmed, reached)
        if unconfirmed:
            _refuse_chains(route, unconfirmed, later_error)
        _refuse_early_end(route, point, origin)
        has_target = point.slot is not None or point.time_ms is not None
        if running.lacks_parts and has_target:
            reason = f"the archive ends at slot {reached:,}, inside the results of slot {whole_through + 1:,}"
            _raise_with_advice(Refused(f"nothing was restored: {reason}."), route, whole_through)
        if running.last_begun > reached:  # the search for a digest has gone beyond the target
            with replaying({reached: digest}) as (again, _):
                again.run(slots(), reached)
        return replayed


class _NoMachine(StateMachine):
    """A placeholder for the state machine in a replay that only stores deltas."""

    def apply(self, state: State, command: Command) -> bytes:
        raise AssertionError("a replay runs only the logged class")

    def query(self, view: StateView, request: bytes) -> bytes:
        raise AssertionError("a replay runs no query")


def _machine(point: RestoreTarget, store: LmdbStateStore) -> StateMachine:
    """Create the state machine for a replay on ``store``. Raise ``ConfigError`` if it is needed and unknown."""
    if point.make_machine is not None:
        return point.make_machine()
    if read_logged_code(store) is None:
        raise ConfigError(
            "the slots after this backup do not hold their results, as in release 0.13, so replaying them needs the "
            "state machine; add --state-machine module:Class."
        )
    return _NoMachine()


def _replay_to_digest(running: Replay, slots: Iterator[tuple[Slot, bytes]], join: Slot) -> Exception | None:
    """Apply ``slots`` until a digest after the slot ``join`` has matched. Return the error that stopped the replay."""
    try:
        while running.compared_through <= join and (entry := next(slots, None)):
            running.apply(*entry)
    except (Diverged, UnsupportedVersion) as error:
        return error
    return None


def has_digest_after(route: Route, join: Slot) -> bool:
    """Return whether a segment's header or an entry in ``route`` has a digest after the slot ``join``."""
    if max(route.digests, default=0) > join:
        return True
    slots = slots_after(route.segments, join)
    return any(states_digest_after(value, join) for _, value in slots)


def describe_doubt(route: Route, join: Slot) -> str:
    """Explain why the chain that begins after the slot ``join`` may not continue the log before it."""
    return (
        f"a new chain begins after slot {join:,} ({route.joins[join].path.name}), and no digest confirms it, "
        "so it may need other code, or be from another cluster with the same name"
    )


def _raise_replay_error(error: Exception, route: Route, unconfirmed: Sequence[Slot], reached: Slot) -> NoReturn:
    """Raise the error that has stopped a replay at slot ``reached``. Blame the first unconfirmed chain that it entered.

    ``unconfirmed`` has the slots after which such chains begin.
    """
    entered = next((join for join in unconfirmed if join < reached), None)
    if entered is not None:
        error.args = (f"nothing was restored: {describe_doubt(route, entered)}; {error}",)
    _raise_with_advice(error, route, entered)


def _refuse_chains(route: Route, joins: Sequence[Slot], later_error: Exception | None) -> NoReturn:
    """Refuse the chains after the slots ``joins``, which no digest up to the target confirms or refutes.

    ``later_error`` is the error that ended the search for a digest after the target, if any.
    """
    detail = later_error or "the archive has no later digest."
    error = Refused(f"nothing was restored: {describe_doubt(route, joins[0])}; {detail}")
    options = " ".join(f"--trust-chain {route.joins[join].path.name}" for join in joins)
    error.add_note(f"if you are sure that this cluster wrote those slots, run the command with {options}")
    _raise_with_advice(error, route, joins[0])


def load_into(
    store: LmdbStateStore, backup: BackupFile, directory: Path, progress: Progress = lambda _done, _all: None
) -> None:
    """Load a backup's contents into the state store ``store``. Raise ``Refused`` if the disk is full."""
    try:
        backup.load(store, progress)
    except StorageFull:
        size = f"{backup.facts.stream_bytes / 2**20:,.1f} MiB"
        raise Refused(
            f"not enough free space for a state of {size} on the disk of {directory}. Free some space or use a "
            "directory on another disk, and run the command again."
        ) from None


def archived_slots(segments: Sequence[Segment], after: Slot, progress: Progress) -> Iterator[tuple[Slot, bytes]]:
    """Yield the archived slots after the slot ``after``, and report progress."""
    all_bytes = sum(segment.facts.value_bytes for segment in segments)
    done = 0
    for slot, value in slots_after(segments, after):
        done += len(value)
        if not slot % _PROGRESS_INTERVAL_SLOTS:
            progress(done, all_bytes)
        yield slot, value


def _routes(point: RestoreTarget, facts: BackupFacts) -> tuple[Route, Route]:
    """Return the route to replay on top of the backup, and the route whose digests can confirm its chains.

    Raises ``Refused`` if the replay cannot reach the recovery target ``point``.
    """
    if point.slot is not None and point.slot < facts.slot:
        raise Refused(
            f"the backup is at slot {facts.slot:,}, after the requested slot {point.slot:,}; use an older backup."
        )
    if point.time_ms is not None and point.time_ms < facts.log_time_ms:
        raise Refused("cannot restore to the requested time: the backup was taken after it; use an older backup.")
    route = _resolver(point.archive, facts).resolve(point.slot, point.time_ms)
    route.joins = {join: one for join, one in route.joins.items() if one.path.name not in point.trusted_chains}
    if not route.joins:  # otherwise the obstacle may be in another cluster's chain, which the replay finds out
        _refuse_early_end(route, point, facts)
        return route, route
    whole = _resolver(point.archive, facts).resolve()
    if not has_digest_after(whole, min(route.joins)):
        _refuse_chains(route, list(route.joins), None)
    return route, whole


def _resolver(archive: Path, facts: BackupFacts) -> ArchiveResolver:
    return ArchiveResolver(list_archive(archive, facts.slot), facts.cluster_id, facts.slot, facts.log_time_ms)


def _refuse_early_end(route: Route, point: RestoreTarget, origin: BackupFacts) -> None:
    """Raise an error with the ``--slot`` that works, if a replay of ``route`` may leave out requested commands."""
    if (error := route.obstacle) is not None:
        has_start = route.segments or route.is_anchored or not isinstance(error, Refused)
        _raise_with_advice(error, route, route.last_slot if has_start else None)
    if reason := route.gap or _why_incomplete(route, point, origin.cluster_id):
        last_slot = _last_slot_by(route, origin.slot, point.time_ms)
        _raise_with_advice(Refused(f"nothing was restored: {reason}."), route, last_slot)


def _why_incomplete(route: Route, point: RestoreTarget, cluster_id: str) -> str:
    """Return why a route without a gap may still lack commands that ``point`` asks for, or ""."""
    if point.slot is not None and route.last_slot >= point.slot:
        return ""
    archived_ms = max(route.time_ms, route.latest_ms)
    if point.time_ms is None or route.time_ms <= point.time_ms:  # the route takes all that the archive offers
        if ignored := find_ignored(point.archive, cluster_id, route.last_slot):
            return f"{ignored} has slots after {route.last_slot:,}, but is not among the archive's segments"
        if point.time_ms is None or point.time_ms <= archived_ms:
            return ""
        complete_ms = max(archived_ms, idle_until_ms(point.archive, cluster_id, route.last_slot, route.time_ms))
        if complete_ms < point.time_ms:
            return (
                f"the archive ends at {format_moment(complete_ms)}, before the requested time. Either the cluster was "
                "idle from then on, or the later commands were not archived"
            )
    elif is_in_future(archived_ms):
        return (
            f"the archive's log time reaches {format_moment(archived_ms)}, which is in the future. If the cluster's "
            "clocks stepped ahead, the slots after the requested time can include commands from before it"
        )
    return ""


def is_in_future(time_ms: int) -> bool:
    """Return whether a log time is further ahead of this machine's clock than clocks usually differ."""
    return time_ms > time.time() * 1000 + _CLOCK_MARGIN_MS


def _last_slot_by(route: Route, after: Slot, time_ms: int | None) -> Slot:
    """Return the slot at which a replay of ``route`` to the log time ``time_ms`` ends. It starts after ``after``."""
    if time_ms is None:
        return route.last_slot
    for segment in route.segments:
        if segment.facts.time_ms > time_ms:
            first_later = next(slot for slot, value in read_segment(segment) if stamp_of(value) > time_ms)
            return Slot(max(after, first_later - 1))
    return route.last_slot


def _raise_with_advice(error: Exception, route: Route, last_slot: Slot | None) -> NoReturn:
    """Raise ``error`` with the route's warnings, and with the advice to stop at ``last_slot`` if there is one."""
    if last_slot is not None:
        error.add_note(f"to restore what comes before, run the command with --slot {last_slot}")
    for warning in route.warnings:
        error.add_note(warning)
    raise error


def _check_same_log(chain: Sequence[Segment], facts: BackupFacts, archive: Path) -> None:
    """Raise ``Refused`` if the archive and a saved replay are from different clusters with the same name and id.

    Timestamps never decrease along a log (P11). So the archive's newest timestamp up to the backup's slot must equal
    the backup's log time.
    """
    newest_ms = 0
    for segment in chain:
        if segment.facts.last_slot <= facts.slot:
            newest_ms = max(newest_ms, segment.facts.time_ms)
        elif segment.facts.first_slot <= facts.slot:
            stamps = (stamp_of(value) for slot, value in read_segment(segment) if slot <= facts.slot)
            newest_ms = max(newest_ms, *stamps)
    if newest_ms and newest_ms != facts.log_time_ms:
        raise Refused(
            f"the archive {archive} differs from the backup at slot {facts.slot:,}: it is from another cluster with "
            "the same name. Use the archive of the cluster that was backed up."
        )


def session_options(terms: dict[str, str]) -> SessionOptions:
    """Return the ``[sessions]`` settings recorded in a backup's compatibility parameters."""
    labels = zip(attrs.fields_dict(SessionOptions), SESSION_LABELS, strict=True)
    return SessionOptions(**{name: int(terms[label]) for name, label in labels if label in terms})


def check_backup(
    path: Path,
    *,
    make_machine: Callable[[], Any] | None = None,
    progress: Progress = lambda _done, _all: None,
) -> tuple[BackupFacts, list[str]]:
    """Restore a backup into a temporary state store, and return its header and the state machine's invariant
    violations.

    Args:
        path: The backup file.
        make_machine: Creates the state machine whose ``violations`` method checks the state. None skips that check.
        progress: Called with the bytes read and the total.

    Raises:
        Refused: This release cannot read the file as a backup, or the temporary directory (TMPDIR) is full.
        Damaged: The backup is corrupt. The message says where.
        StorageError: The disk of the temporary directory failed.
        OSError: The backup cannot be read.
    """
    with BackupFile(path) as backup, scratch_folder() as folder:
        store = LmdbStateStore.open(folder / "state")
        try:
            load_into(store, backup, folder, progress)
            meta = read_meta(store)
            facts = backup.facts
            if (meta.applied_through, meta.digest.hex()) != (facts.slot, facts.digest):
                raise Damaged(
                    f"backup {path} does not match its header: expected slot {facts.slot} with digest {facts.digest}, "
                    f"found slot {meta.applied_through} with digest {meta.digest.hex()}. Use another backup."
                )
            if make_machine is None:
                return facts, []
            return facts, Applier(make_machine(), store, session_options(facts.terms)).violations()
        finally:
            store.close()
