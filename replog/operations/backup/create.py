"""Take a backup of a running cluster: copy one node's state, and keep the copy if a quorum shares that state.

The source is the node that affects commands least: a learner if there is one, otherwise a follower. A node that is
partitioned from the others comes last.

On a node's own machine, the state can be read directly from its data directory. That takes half the CPU time of a
request to the node, and none of it in the node's process. This module never writes to that directory.
"""

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import aclosing, suppress
from functools import partial
from pathlib import Path
from shlex import quote
from typing import Final

import anyio

from replog.apply.metadata import META_KEY, Meta, decode_meta
from replog.client import NodeStatus, TlsChoice
from replog.client.admin.requests import (
    ask_acknowledged,
    ask_cluster,
    ask_compatibility,
    ask_leader_slot,
    ask_status,
    ask_statuses,
    report_backup_progress,
)
from replog.errors import Refused, Unavailable
from replog.paxos.ballot import node_name
from replog.storage.datadir.layout import STATE_FOLDER, read_identity, refuse_unformatted
from replog.storage.state.backup_file import BackupFacts, BackupWriter, Progress
from replog.storage.state.interface import GENESIS_KEY
from replog.storage.state.read_only import open_snapshot_read_only
from replog.storage.state.snapshot_stream import LmdbStateSnapshot

from .retention import checked, partial_of, place_of
from .snapshot_download import NEWER_S, StateReader, overdue

_CHUNK_BYTES: Final = 2**20
_USUAL_PAGE_FILL: Final = 0.65
"""The share of a state's pages that its rows take. B-tree pages are half full after a split."""
_PAUSE_S: Final = 0.1
_SLEEP_PER_WORK_S: Final = 0.6
"""Seconds to sleep per second of copying. Nodes that fill this machine's two cores keep four fifths of their
throughput.
"""


def owner_of(directory: Path, endpoints: Sequence[str], statuses: Mapping[str, NodeStatus], named: str) -> str:
    """Return the name of the running node that uses ``directory``.

    Raises:
        Refused: No responding node uses the directory, or that node is not ``named``.
    """
    refuse_unformatted(directory)
    identity = read_identity(directory)
    if identity is None:
        raise Refused(f"the identity file of {directory} is corrupt; run: replog verify {quote(str(directory))}")
    name = node_name(identity.node)
    if named not in ("", name):
        raise Refused(
            f"the data directory {directory} belongs to {name}, not to {named}; give either the node or the directory."
        )
    for status in statuses.values():
        if (status.node, status.incarnation) == (name, identity.incarnation.hex()):
            return name
    raise Refused(
        f"{directory} belongs to {name} of cluster {identity.cluster.hex()[:8]}, but no node that answers at "
        f"{', '.join(endpoints)} uses that directory."
    )


async def copy_state(directory: Path, writer: BackupWriter, *, at_least: int, progress: Callable[[int], None]) -> bytes:
    """Copy the state in a data directory once it has reached slot ``at_least``, and return the snapshot's name.

    Raises:
        Unavailable: The state did not reach that slot within ``NEWER_S``.
        OSError, StorageError, Damaged: The state cannot be read, or the backup cannot be written.
    """
    given_up_s = anyio.current_time() + NEWER_S
    while True:
        with open_snapshot_read_only(directory / STATE_FOLDER) as snapshot:
            if snapshot.applied_through >= at_least:
                await _copy(snapshot, writer, progress)
                return snapshot.name
        if anyio.current_time() > given_up_s:
            raise overdue(str(directory), snapshot.applied_through, at_least)
        await anyio.sleep(_PAUSE_S)


async def _copy(snapshot: LmdbStateSnapshot, writer: BackupWriter, progress: Callable[[int], None]) -> None:
    is_last = False
    while not is_last:
        began_s = anyio.current_time()
        data, is_last = snapshot.read(writer.stream_bytes, _CHUNK_BYTES)
        writer.add(data)
        progress(writer.stream_bytes)
        await anyio.sleep(_SLEEP_PER_WORK_S * (anyio.current_time() - began_s))


COMPARE_TIMEOUT_S: Final = 30.0
_POLL_INTERVAL_S: Final = 0.1
READY_S: Final = 3.0
"""How long a candidate source may take to apply all acknowledged commands before the next one is tried."""


async def take_backup(
    endpoints: Sequence[str],
    target: Path,
    *,
    node: str = "",
    directory: Path | None = None,
    is_compared: bool = True,
    tls: TlsChoice = None,
    progress: Progress = lambda _done, _all: None,
    deliver: Callable[[Path], None] = lambda _path: None,
) -> tuple[Path, BackupFacts]:
    """Back up a running cluster, and return the file's path and header.

    The backup contains every command that was acknowledged before the call. An interrupted call can be repeated.

    Args:
        endpoints: ``host:port`` addresses. One is enough to find the other nodes.
        target: A directory, created if absent, in which the backup gets a generated name. A path that is an existing
            file or ends in ``.backup`` is written or replaced atomically instead.
        node: The node to copy. If empty, a learner is preferred, then a follower.
        directory: The data directory of a node on this machine, to read directly. This halves the CPU time.
        is_compared: Whether a quorum must confirm the state. Pass False if the cluster has lost its quorum.
        tls: As for ``connect``. The client needs the roles ``read`` and ``backup``.
        progress: Called with the bytes received and the estimated total.
        deliver: Called with the finished file, to copy it elsewhere. The nodes learn of the backup only if it returns.

    Raises:
        Unavailable: No node or no leader answered in time, the transfer stalled, or no quorum confirmed the state.
        Refused: The node does not exist or has diverged, another process is writing a backup to ``target``, or
            ``target`` is a file that is not a backup.
        StorageError, Damaged: The state in ``directory`` cannot be read.
        OSError: The backup cannot be written.
    """
    target = checked(target)
    statuses = await ask_cluster(endpoints, tls=tls)
    named = node if directory is None else owner_of(directory, endpoints, statuses, node)
    candidates = _candidates(statuses, named, is_compared=is_compared)
    _, best = candidates[0]
    if is_compared:
        _check_comparable(best, statuses)
    writer = BackupWriter(partial_of(target))
    try:
        acknowledged = await ask_leader_slot(statuses, tls) if is_compared else 0
        if acknowledged is None:
            acknowledged = await acknowledged_through(endpoints, best.cluster_id, tls)
        address, source = await _first_ready(candidates, acknowledged, tls)
        at_least = max(source.applied_through, acknowledged)
        sized = partial(_report_progress, progress, source.state_bytes - source.state_free_bytes)
        if directory is None:
            reader = StateReader(address, at_least=at_least, tls=tls)
            snapshot = await _read(reader, writer, sized)
            terms = reader.terms
        else:
            snapshot = await copy_state(directory, writer, at_least=at_least, progress=sized)
            terms = await ask_compatibility(address, tls=tls)
        meta = decode_meta(writer.records().get(META_KEY))
        if is_compared:
            await _wait_until_shared(address, source, meta, tls, list(statuses))
        facts = _facts_of(source, meta, snapshot, terms, writer, is_compared=is_compared)
        path = place_of(target, facts.made_at_ms, facts.slot)
        await anyio.to_thread.run_sync(writer.finish, facts, path)
    finally:
        writer.close()
    deliver(path)
    if is_compared:
        await report_backup_progress(
            {*statuses, *source.addresses_to_follow},
            source.cluster_id,
            backup_time_ms=facts.made_at_ms,
            tls=tls,
        )
    return path, facts


async def acknowledged_through(endpoints: Sequence[str], cluster_id: str, tls: TlsChoice = None) -> int:
    """Ask the leader for a slot number at or above that of every command acknowledged before this call.

    Raises:
        Unavailable: No leader answered in time. Only a leader knows this slot.
    """
    with anyio.move_on_after(COMPARE_TIMEOUT_S):
        while True:
            if (through := await ask_acknowledged(endpoints, cluster_id, tls=tls)) is not None:
                return through
            await anyio.sleep(_POLL_INTERVAL_S)
    raise Unavailable(
        f"no backup was taken: no leader answered within {COMPARE_TIMEOUT_S:.0f} s, and only a leader knows which "
        "commands were acknowledged. If the cluster has lost its quorum, use --unchecked to save one node's state."
    )


def _report_progress(progress: Progress, live_bytes: int, done: int) -> None:
    """Report progress towards a total that is estimated from the size of the state's pages in use.

    If the pages are fuller than usual, the total stays a tenth ahead of ``done`` until it reaches their size.
    """
    estimate = max(live_bytes * _USUAL_PAGE_FILL, min(live_bytes, done * 1.1))
    progress(done, max(int(estimate), done))


def _facts_of(
    source: NodeStatus,
    meta: Meta,
    snapshot: bytes,
    terms: dict[str, str],
    writer: BackupWriter,
    *,
    is_compared: bool,
) -> BackupFacts:
    """Return the header of a backup that ``writer`` has received from the node ``source``."""
    return BackupFacts(
        cluster_id=source.cluster_id,
        slot=meta.applied_through,
        log_time_ms=meta.log_time_ms,
        digest=meta.digest.hex(),
        made_at_ms=time.time_ns() // 1_000_000,
        node=source.node,
        is_compared=is_compared,
        members={name: source.members.get(name, "") for name in source.voters if name not in source.witnesses},
        release=source.version,
        terms=terms,
        snapshot=snapshot.hex(),
        stream_bytes=writer.stream_bytes,
        sha256=writer.sha256,
        genesis=writer.records().get(GENESIS_KEY, b"").hex(),
    )


async def _read(reader: StateReader, writer: BackupWriter, progress: Callable[[int], None]) -> bytes:
    """Download a snapshot from a node into the backup file, and return the snapshot's name."""
    async with aclosing(reader.pieces()) as pieces:
        async for piece in pieces:
            if not piece.position:
                writer.begin()
            writer.add(piece.data)
            progress(writer.stream_bytes)
    return reader.snapshot


def _candidates(statuses: Mapping[str, NodeStatus], name: str, *, is_compared: bool) -> list[tuple[str, NodeStatus]]:
    """Return the possible backup sources with their addresses, best first, or only the node ``name``. Raises
    ``Refused``.
    """
    if name:
        named = [(address, status) for address, status in statuses.items() if status.node == name]
        if not named:
            raise Refused(
                f"cannot back up {name}, which does not answer; these nodes do: {', '.join(sorted(_names(statuses)))}."
            )
        _, named_status = named[0]
        if named_status.role == "witness":
            raise Refused(f"{name} is a witness and keeps no state; take the backup from another node.")
        return named[:1]

    def unfitness(one: tuple[str, NodeStatus]) -> tuple[int | bool, ...]:
        """Return the sort key of a node with its address. The best source has the lowest key."""
        _, status = one
        lacks = 0 if is_compared else -status.applied_through  # without a leader, no node catches up
        cost = status.role == "leader", status.is_voter
        return is_removed(status), lacks, _is_cut_off(status), bool(status.problem), *cost, -status.applied_through

    def is_removed(status: NodeStatus) -> bool:
        return status.node not in (*newest.voters, *newest.learners)

    newest = max(statuses.values(), key=lambda status: status.membership_version)
    found = [(address, status) for address, status in statuses.items() if status.role != "witness"]
    found.sort(key=unfitness)
    if not found:
        raise Refused(f"only the witness {newest.node} answers, and it keeps no state; start a node that has a state.")
    members = [(address, status) for address, status in found if not is_removed(status)]
    return members or found[:1]


def _is_cut_off(status: NodeStatus) -> bool:
    """Return whether a responding node is partitioned, so that it receives no new slots."""
    return not status.leader or (bool(status.links) and all(status.links.values()))


async def _first_ready(
    candidates: Sequence[tuple[str, NodeStatus]], acknowledged: int, tls: TlsChoice
) -> tuple[str, NodeStatus]:
    """Return the first candidate that applies slot ``acknowledged`` within ``READY_S``, or else the first candidate."""
    if len(candidates) == 1:
        return candidates[0]
    for address, status in candidates:
        applied_through = status.applied_through
        with anyio.move_on_after(READY_S):
            while applied_through < acknowledged:
                await anyio.sleep(_POLL_INTERVAL_S)
                with suppress(Unavailable):
                    applied_through = (await ask_status(address, tls=tls)).applied_through
            return address, status
    return candidates[0]


def _check_comparable(source: NodeStatus, statuses: Mapping[str, NodeStatus]) -> None:
    """Raise ``Refused`` if too few voters with a state respond to confirm the backup. Witnesses have no state."""
    answering = _names(statuses)
    states = [voter for voter in source.voters if voter not in source.witnesses]
    away = [voter for voter in states if voter not in answering]
    needed = len(source.voters) // 2 + 1
    if source.witnesses and len(states) - len(away) < needed:
        raise Refused(
            f"cannot take a backup: {needed} voters that are not witnesses must confirm the state, but "
            f"{', '.join(away)} does not answer. Restart or replace that node, or use --unchecked to save the state of "
            f"{source.node} without confirmation."
        )


def _names(statuses: Mapping[str, NodeStatus]) -> set[str]:
    return {status.node for status in statuses.values()}


async def _wait_until_shared(
    address: str, source: NodeStatus, meta: Meta, tls: TlsChoice, answering: Sequence[str]
) -> None:
    """Wait until a quorum has the saved state or a later state derived from it.

    Digests are chained, so nodes that agree at one slot also agreed at every earlier slot.

    Raises:
        Refused: The source node has diverged, or has installed a snapshot meanwhile.
        Unavailable: No quorum confirmed the state in time.
    """
    with anyio.move_on_after(COMPARE_TIMEOUT_S):
        while True:
            statuses = await ask_statuses([*answering, *source.addresses_to_follow], tls=tls)
            own = statuses.get(address)
            if own is not None:
                if own.is_contradicted or own.counters.get("chunks_stored") != source.counters.get("chunks_stored"):
                    raise Refused(
                        f"the backup was discarded: {own.node} {own.problem or 'installed a snapshot meanwhile'}. "
                        "Take the backup from another node (--node)."
                    )
                if is_shared(own, list(statuses.values()), meta):
                    return
            await anyio.sleep(_POLL_INTERVAL_S)
    raise Unavailable(
        f"the backup was discarded: no quorum confirmed the state of {source.node} at slot {meta.applied_through:,} "
        f"within {COMPARE_TIMEOUT_S:.0f} s. If the cluster has lost its quorum, use --unchecked to skip this check."
    )


def is_shared(own: NodeStatus, statuses: Sequence[NodeStatus], meta: Meta) -> bool:
    """Return whether a quorum confirms the backup's state.

    A voter confirms it by having the same state digest as the source node ``own``, at the backup's slot or a later one.
    """
    if own.agreed_through >= meta.applied_through:
        return True
    held = {mark for mark in _digests(own) if mark[0] >= meta.applied_through}
    held.add((meta.applied_through, meta.digest.hex()))
    agreeing = {status.node for status in statuses if held & _digests(status)}
    return len(agreeing & set(own.voters)) > len(own.voters) // 2


def _digests(status: NodeStatus) -> set[tuple[int, str]]:
    """Return the (slot, digest) pairs of a node's current and last compared state, if they are verified."""
    pairs = {(status.applied_through, status.digest), (status.checkpoint_slot, status.checkpoint_digest)}
    return {(slot, digest) for slot, digest in pairs if digest}
