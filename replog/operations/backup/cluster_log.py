"""Continues a replay's source with the log that a running cluster has retained.

The slots are first copied to temporary segments, so that a slow replay cannot fall behind the log's compaction. The
copy ends at a slot for which a node has reported its digest, so every slot is verified.
"""

from collections.abc import Sequence
from contextlib import aclosing
from pathlib import Path

import attrs

from replog.client import connect
from replog.client.admin.requests import ask_acknowledged, ask_cluster
from replog.errors import Compacted, Refused, Unavailable
from replog.paxos.ballot import Slot
from replog.wire.status import NodeStatus

from .archiver import SEGMENT_BYTES
from .replay_source import ReplaySource
from .segment_file import Segment, SegmentWriter


async def with_cluster_log(source: ReplaySource, endpoints: Sequence[str], folder: Path) -> ReplaySource:
    """Return ``source`` with the cluster's later slots, which are stored in the directory ``folder``.

    Raises:
        Refused: It is another cluster, or its log no longer has the slot after ``source``.
        Unavailable: No node with a state answers.
        OSError: ``folder`` cannot be written.
    """
    address, node = _newest(await ask_cluster(endpoints))
    known_geneses = {source.genesis, node.genesis} - {""}
    if source.cluster_id not in ("", node.cluster_id) or len(known_geneses) > 1:
        raise Refused(
            f"the cluster at {address} is not the one that was backed up or archived: it is another cluster, or was "
            "restored or recreated since. Use a backup of this cluster."
        )
    acknowledged = await ask_acknowledged([address, *endpoints], node.cluster_id)
    if acknowledged is None or acknowledged > node.applied_through:
        address, node = _newest(await ask_cluster([address, *endpoints]))
    gap = "" if acknowledged is not None else "the cluster has no leader, so its newest slots may be missing"
    first = Slot(source.last_slot + 1)
    last = Slot(node.applied_through)
    try:
        segments = await _copy([address, *endpoints], node, first, last, folder) if first <= last else []
    except Compacted as error:
        advice = f"add --backup with a backup from slot {error.first_slot - 1:,} or later"
        if source.last_slot:
            advice = (
                f"use an archive with the slots in between, or a backup from slot {error.first_slot - 1:,} or later"
            )
        raise Refused(
            f"the cluster's log begins at slot {error.first_slot:,}, and the replay needs slot {first:,}; {advice}."
        ) from None
    reported = {Slot(node.checkpoint_slot): node.checkpoint_digest, last: node.digest}
    digests = {**source.digests, **{slot: digest for slot, digest in reported.items() if digest}}
    if source.obstacle is not None:
        source = attrs.evolve(source, obstacle=None, warnings=(*source.warnings, str(source.obstacle)))
    return attrs.evolve(source, segments=(*source.segments, *segments), digests=digests, gap=gap)


def _newest(statuses: dict[str, NodeStatus]) -> tuple[str, NodeStatus]:
    """Return the node that has applied the most slots, among those with a state that nothing contradicts."""
    sound = [
        (address, status)
        for address, status in statuses.items()
        if status.role != "witness" and not (status.is_contradicted or status.versions.is_refuted)
    ]
    if not sound:
        raise Unavailable("no node that answers has a state to compare the replay with.")

    def progress(candidate: tuple[str, NodeStatus]) -> tuple[int, bool]:
        """Rank a node by its applied slot. The leader wins a tie."""
        _, status = candidate
        return status.applied_through, status.role == "leader"

    return max(sound, key=progress)


async def _copy(endpoints: Sequence[str], node: NodeStatus, first: Slot, last: Slot, folder: Path) -> list[Segment]:
    """Download the slots from ``first`` to ``last`` into segment files in ``folder``."""
    segments: list[Segment] = []
    writer = SegmentWriter(folder, node.cluster_id, None)
    try:
        async with (
            connect(list(dict.fromkeys(endpoints)), name="replay") as client,
            aclosing(client.follow(first, genesis=node.genesis, with_deltas=True)) as log,
        ):
            async for entry in log:
                writer.add(entry.slot, entry.value)
                if entry.slot == last:
                    break
                if writer.value_bytes >= SEGMENT_BYTES:
                    segments.append(writer.finish())
                    writer = SegmentWriter(folder, node.cluster_id, segments[-1])
        return [*segments, writer.finish()]
    finally:
        writer.discard()
