"""Takes a backup of a running cluster: reads a node's state beside its work, and keeps it if a quorum has the same.

It is taken from whoever the commands wait for least: a learner, else a follower. One that is up and cut off from the
others comes last.

Never: call a backup done whose state a quorum was not seen to share.

Reads a node's whole state from its directory, on the machine that it runs on.

It is half the work of asking the node for it, and none of that is the node's.

Never: write there.
"""

from __future__ import annotations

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
from replog.client.admin.requests import ask_acknowledged, ask_cluster, ask_status, ask_statuses, ask_terms, note_safe
from replog.client.admin.snapshot_download import NEWER_S, StateReader, overdue
from replog.errors import Refused, Unavailable
from replog.paxos.ballot import node_name
from replog.storage.datadir.layout import STATE_FOLDER, read_identity, refuse_unformatted
from replog.storage.state.backup_file import BackupFacts, BackupWriter, Progress
from replog.storage.state.interface import GENESIS_KEY
from replog.storage.state.read_only import snapshot_beside
from replog.storage.state.snapshot_stream import LmdbStateSnapshot

from .retention import checked, partial_of, place_of

_PIECE_BYTES: Final = 2**20
_PAUSE_S: Final = 0.1
_REST: Final = 0.6
"""For each second of work, so many seconds are left to the nodes of this machine: they keep four fifths of their speed
on two processors that they fill."""


def owner_of(directory: Path, endpoints: Sequence[str], statuses: Mapping[str, NodeStatus], named: str) -> str:
    """The name of the node that runs on it. Raises ``Refused`` if none of those that answer does, or not who was
    ``named``."""
    refuse_unformatted(directory)
    identity = read_identity(directory)
    if identity is None:
        raise Refused(f"the identity file of {directory} is damaged; replog verify {quote(str(directory))} says more.")
    name = node_name(identity.node)
    if named not in ("", name):
        raise Refused(f"{directory} is {name}'s, not {named}'s; name one of them.")
    for status in statuses.values():
        if (status.node, status.incarnation) == (name, identity.incarnation.hex()):
            return name
    raise Refused(
        f"{directory} belongs to {name} of the cluster {identity.cluster.hex()[:8]}, and no node that answers at "
        f"{', '.join(endpoints)} runs on it."
    )


async def copy_state(directory: Path, writer: BackupWriter, *, at_least: int, progress: Callable[[int], None]) -> bytes:
    """Write the state in a node's directory, once it stands at the slot ``at_least``; returns the snapshot's name.

    Raises
    ------
    Unavailable: that took more than a minute.
    OSError, StorageError, Damaged: the state can't be read, or the backup not be written.
    """
    given_up_s = anyio.current_time() + NEWER_S
    while True:
        with snapshot_beside(directory / STATE_FOLDER) as snapshot:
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
        data, is_last = snapshot.read(writer.stream_bytes, _PIECE_BYTES)
        writer.add(data)
        progress(writer.stream_bytes)
        await anyio.sleep(_REST * (anyio.current_time() - began_s))


COMPARE_TIMEOUT_S: Final = 30.0
_LOOK_AGAIN_S: Final = 0.1
READY_S: Final = 3.0
"""A node that has not applied by then what was acknowledged is left for the next one."""


async def take_backup(
    endpoints: Sequence[str],
    target: Path,
    *,
    node: str = "",
    directory: Path | None = None,
    is_compared: bool = True,
    tls: TlsChoice = None,
    progress: Progress = lambda _done, _all: None,
) -> tuple[Path, BackupFacts]:
    """Save the state of a running cluster; returns the file and what it is. Whoever was interrupted calls it again.

    All is in it that was acknowledged before this was called.

    Parameters
    ----------
    endpoints: ``host:port``; one is enough to find the others.
    target: a folder, made if absent, in which the backup gets a name of its own; or a file, which is made or replaced
        as a whole: one that is there, or is called like ``name.backup``.
    node: from whom; empty: from a learner, else a follower.
    directory: of one of the nodes, on this machine: its state is read there, with half the work and none of the node's.
    is_compared: whether a quorum must be seen to have the same state; False where there is none any more.
    tls: as for ``connect``; the client needs the roles ``read`` and ``backup``.
    progress: told how many bytes have come, and about how many there are.

    Raises
    ------
    Unavailable: in time no node answers or goes on, no leader answers, or no quorum is seen to have the same state.
    Refused: there is no such node, or it contradicts others; or another process writes a backup there, or something
        else is there than a backup.
    StorageError, Damaged: the state in ``directory`` can't be read.
    OSError: the file can't be written.
    """
    target = checked(target)
    statuses = await ask_cluster(endpoints, tls=tls)
    named = node if directory is None else owner_of(directory, endpoints, statuses, node)
    candidates = _candidates(statuses, named, is_compared=is_compared)
    if is_compared:
        _check_comparable(candidates[0][1], statuses)
    writer = BackupWriter(partial_of(target))
    try:
        acknowledged = await acknowledged_through(endpoints, candidates[0][1].cluster_id, tls) if is_compared else 0
        address, source = await _first_ready(candidates, acknowledged, tls)
        at_least = max(source.applied_through, acknowledged)
        sized = partial(_sized, progress, source.state_bytes)
        if directory is None:
            snapshot = await _read(StateReader(address, at_least=at_least, tls=tls), writer, sized)
        else:
            snapshot = await copy_state(directory, writer, at_least=at_least, progress=sized)
        meta = decode_meta(writer.records().get(META_KEY))
        if is_compared:
            await _wait_until_shared(address, source, meta, tls)
        facts = _facts_of(source, meta, snapshot, await ask_terms(address, tls=tls), writer, is_compared=is_compared)
        path = place_of(target, facts.made_at_ms, facts.slot)
        await anyio.to_thread.run_sync(writer.finish, facts, path)
    finally:
        writer.close()
    if is_compared:
        await note_safe(source.members.values(), source.cluster_id, backup_time_ms=facts.made_at_ms, tls=tls)
    return path, facts


async def acknowledged_through(endpoints: Sequence[str], cluster_id: str, tls: TlsChoice = None) -> int:
    """All that was acknowledged before this was called stands in the slots up to here.

    Raises
    ------
    Unavailable: nobody came to lead in time, and nobody else knows it.
    """
    with anyio.move_on_after(COMPARE_TIMEOUT_S):
        while True:
            if (through := await ask_acknowledged(endpoints, cluster_id, tls=tls)) is not None:
                return through
            await anyio.sleep(_LOOK_AGAIN_S)
    raise Unavailable(
        f"no leader answered within {COMPARE_TIMEOUT_S:.0f} s, and nobody else knows all that was acknowledged, so no "
        "backup was taken. If there is no quorum any more, --unchecked keeps what is left."
    )


def _sized(progress: Progress, state_bytes: int, done: int) -> None:
    """The file's size is what is known of how much comes."""
    progress(done, max(state_bytes, done))


def _facts_of(
    source: NodeStatus,
    meta: Meta,
    snapshot: bytes,
    terms: dict[str, str],
    writer: BackupWriter,
    *,
    is_compared: bool,
) -> BackupFacts:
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
    """Write what a node gives; returns the snapshot's name."""
    async with aclosing(reader.pieces()) as pieces:
        async for piece in pieces:
            if not piece.position:
                writer.begin()
            writer.add(piece.data)
            progress(writer.stream_bytes)
    return reader.snapshot


def _candidates(statuses: Mapping[str, NodeStatus], name: str, *, is_compared: bool) -> list[tuple[str, NodeStatus]]:
    """From whom it may be taken, and where each is; the best first, and whoever is named alone. Raises ``Refused``."""
    if name:
        named = [(address, status) for address, status in statuses.items() if status.node == name]
        if not named:
            raise Refused(f"{name} does not answer; those that do: {', '.join(sorted(_names(statuses)))}.")
        if named[0][1].role == "witness":
            raise Refused(f"{name} is a witness and keeps no state; take the backup from another node.")
        return named[:1]

    def unfitness(one: tuple[str, NodeStatus]) -> tuple[int | bool, ...]:
        status = one[1]
        lacks = 0 if is_compared else -status.applied_through  # where nobody leads, nobody catches up any more
        cost = status.role == "leader", status.is_voter
        return is_removed(status), lacks, _is_cut_off(status), bool(status.problem), *cost, -status.applied_through

    def is_removed(status: NodeStatus) -> bool:
        return status.node not in (*newest.voters, *newest.learners)

    newest = max(statuses.values(), key=lambda status: status.membership_version)
    found = sorted((one for one in statuses.items() if one[1].role != "witness"), key=unfitness)
    if not found:
        raise Refused(f"only {newest.node} answers, a witness, which keeps no state; start a node that keeps it.")
    return [one for one in found if not is_removed(one[1])] or found[:1]


def _is_cut_off(status: NodeStatus) -> bool:
    """Whether it answers, and nothing new comes to it."""
    return not status.leader or (bool(status.links) and all(status.links.values()))


async def _first_ready(
    candidates: Sequence[tuple[str, NodeStatus]], acknowledged: int, tls: TlsChoice
) -> tuple[str, NodeStatus]:
    """The first that has what was acknowledged, or comes to it soon; if none does, the first is waited for."""
    for address, status in candidates if len(candidates) > 1 else ():
        applied_through = status.applied_through
        with anyio.move_on_after(READY_S):
            while applied_through < acknowledged:
                await anyio.sleep(_LOOK_AGAIN_S)
                with suppress(Unavailable):
                    applied_through = (await ask_status(address, tls=tls)).applied_through
            return address, status
    return candidates[0]


def _check_comparable(source: NodeStatus, statuses: Mapping[str, NodeStatus]) -> None:
    """Raise ``Refused`` where witnesses make up the quorum: they have no state that could be compared."""
    answering = _names(statuses)
    states = [voter for voter in source.voters if voter not in source.witnesses]
    there = [voter for voter in states if voter in answering]
    needed = len(source.voters) // 2 + 1
    if source.witnesses and len(there) < needed:
        away = ", ".join(voter for voter in states if voter not in answering)
        raise Refused(
            f"{needed} voters have to have the same state, and {away} does not answer: bring it back or replace it, or "
            f"keep the state of {source.node} as it is (--unchecked)."
        )


def _names(statuses: Mapping[str, NodeStatus]) -> set[str]:
    return {status.node for status in statuses.values()}


async def _wait_until_shared(address: str, source: NodeStatus, meta: Meta, tls: TlsChoice) -> None:
    """Until a quorum is seen to have the state that was saved, or one that came of it.

    Digests are chained: nodes that agree after a slot agreed after each one before it.

    Raises
    ------
    Refused: the node that it was taken from contradicts others.
    Unavailable: it is not seen in time.
    """
    with anyio.move_on_after(COMPARE_TIMEOUT_S):
        while True:
            statuses = await ask_statuses([address], tls=tls)
            own = statuses.get(address)
            if own is not None:
                if own.is_contradicted or own.counters.get("chunks_stored") != source.counters.get("chunks_stored"):
                    raise Refused(
                        f"{own.node} {own.problem or 'was given the state of another node meanwhile'}: what was saved "
                        "is not kept. Take the backup from another node (--node)."
                    )
                if is_shared(own, list(statuses.values()), meta):
                    return
            await anyio.sleep(_LOOK_AGAIN_S)
    raise Unavailable(
        f"no quorum was seen to have the state of {source.node} at slot {meta.applied_through:,} within "
        f"{COMPARE_TIMEOUT_S:.0f} s, so it is not kept. If there is no quorum any more, --unchecked keeps it."
    )


def is_shared(own: NodeStatus, statuses: Sequence[NodeStatus], meta: Meta) -> bool:
    """Whether a quorum of the voters has what ``own`` has, at ``meta`` or later."""
    if own.agreed_through >= meta.applied_through:
        return True
    held = {mark for mark in _marks(own) if mark[0] >= meta.applied_through}
    held.add((meta.applied_through, meta.digest.hex()))
    agreeing = {status.node for status in statuses if held & _marks(status)}
    return len(agreeing & set(own.voters)) > len(own.voters) // 2


def _marks(status: NodeStatus) -> set[tuple[int, str]]:
    """Where its state stands, or stood, by slot and digest."""
    return {(status.applied_through, status.digest), (status.checkpoint_slot, status.checkpoint_digest)}
