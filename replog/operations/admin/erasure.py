"""Make deletions final: remove from every member's files what was deleted or overwritten up to one slot.

1. Wait until every member answers and only one leads, and find the highest slot in any log. A former leader's log can
   hold proposals that were never chosen, and they contain arguments too. Also wait until a member has compared the
   indexes with their rows, because a stale entry keeps a value of a deleted row.
2. Have the leader log ``Erase`` entries until one lies above that slot. The erasure covers the log up to that entry.
3. Wait until the state on every member's disk, and the archive, include it. From then on no member needs the earlier
   slots, and no member can open a snapshot that lacks a deletion.
4. Have each member delete those slots and copy its two stores into new files. A step counts only when the member
   reports it as done for that slot. A member whose data directory has foreign files is not done.
5. Confirm the membership with the leader, and repeat from step 3 for members that have joined meanwhile.

The nodes keep no plan. An interrupted erasure has harmed nothing, and another one starts from the beginning.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

import anyio
import anyio.lowlevel
import attrs

from replog.apply.erasure_mark import ErasureMark
from replog.client.admin.requests import ask_acknowledged, ask_cluster, ask_own_statuses
from replog.errors import Refused, Unavailable
from replog.wire.erasure_messages import EraseRequest
from replog.wire.status import NodeStatus

from .file_compaction import CompactionResult, ask_erasure_report, request_compaction

_POLL_INTERVAL_S: Final = 0.1
_REQUEST_TIMEOUT_S: Final = 5.0
_NO_LEADER: Final = "the cluster has no leader that all members follow; see `replog status`"

type EraseNode = Callable[[str, NodeStatus, int], Awaitable[CompactionResult]]
"""Erases the node with this address and status up to a slot, as ``compact_node`` does."""


@attrs.frozen(kw_only=True)
class ErasureResult:
    """The outcome of an erasure.

    Attributes:
        mark: The slot of the erasure, and the records that outlived it.
        unchecked_files: For each member that has any, the file system's own entries in its data directory.
        removed: The most recent former members. Their directories are not erased.
    """

    mark: ErasureMark
    nodes: list[CompactionResult]
    unchecked_files: dict[str, list[str]]
    removed: list[str]

    @property
    def is_complete(self) -> bool:
        """Whether every member has reported every step as done."""
        return not any(node.problems for node in self.nodes)


class _Wait(NamedTuple):
    """What a step waits for. The step is done if there is no reason. ``progress`` rises while the wait gets shorter."""

    reasons: list[str]
    progress: int = 0


async def erase_cluster(
    endpoints: Sequence[str],
    erase_node: EraseNode,
    *,
    timeout_s: float,
    needs_archive: bool = True,
    before_mark: Callable[[], Awaitable[object]] = anyio.lowlevel.checkpoint,
) -> ErasureResult:
    """Erase what was deleted or overwritten before this call from the files of all members.

    Args:
        timeout_s: How long a step may make no progress.
        needs_archive: Whether to wait for the archiver, if the cluster has one.
        before_mark: Called once every member answers, before the erasure's slot is chosen.

    Raises:
        Refused: A member, the archiver, an upgrade, a migration or a stale index holds the erasure up.
        Unavailable: No endpoint answers.
        NotAllowed: The client lacks the admin role.
    """
    statuses = await ask_cluster(endpoints, timeout=min(timeout_s, _REQUEST_TIMEOUT_S))
    return await _Erasure(statuses, timeout_s, needs_archive).run(erase_node, before_mark)


class _Erasure:
    """One run of the steps, and what it knows about the members."""

    def __init__(self, statuses: Mapping[str, NodeStatus], timeout_s: float, needs_archive: bool) -> None:
        self._timeout_s = timeout_s
        self._needs_archive = needs_archive
        self._request_timeout_s = min(timeout_s, _REQUEST_TIMEOUT_S)
        self._newest_status = max(statuses.values(), key=lambda status: status.membership_version)
        """The status with the highest membership version so far. It defines who the members are."""
        self._addresses = set(statuses)
        """Every address at which a node of this cluster has answered. The set only grows."""
        self._answering: dict[str, tuple[str, NodeStatus]] = {}
        """The address and status of each member that answered the last poll."""
        self._applied_at_start = max(status.applied_through for status in statuses.values())
        """The highest slot that any node had applied when the run began."""
        self._accepted_through = 0
        """The highest slot that any member had accepted before the mark was requested. The mark must be above it."""
        self._mark: ErasureMark | None = None
        """The erasure's log entry; None until ``_log_mark`` is done."""
        self._erased_directories: dict[str, str] = {}
        """The id of the data directory that was erased, for each member that is done."""
        self._unchecked_files: dict[str, list[str]] = {}
        """The ``unchecked_files`` of each member's last erasure report."""

    async def run(self, erase_node: EraseNode, before_mark: Callable[[], Awaitable[object]]) -> ErasureResult:
        """Run the five steps that the module describes. Erase the leader after the other members."""
        await self._wait(self._check_indexes)
        await self._wait(self._find_highest_slot)
        await before_mark()
        await self._wait(self._log_mark)
        mark = self._mark
        assert mark is not None
        results: list[CompactionResult] = []
        while self._unerased_members:
            await self._wait(self._pass_mark)
            pending = [self._answering[name] for name in self._unerased_members]
            for address, status in sorted(pending, key=lambda one: one[1].role == "leader"):
                results.append(await erase_node(address, status, mark.slot))
                self._erased_directories[status.node] = status.incarnation
            if any(result.problems for result in results):
                break
            await self._wait(self._confirm_members)
        unchecked = {name: files for name, files in self._unchecked_files.items() if files}
        return ErasureResult(mark=mark, nodes=results, unchecked_files=unchecked, removed=self._newest_status.removed)

    async def _wait(self, step: Callable[[], Awaitable[_Wait]]) -> None:
        """Poll the members and try ``step`` until it is done. Raise ``Refused`` if it makes no progress in time."""
        progress = 0
        deadline_s = anyio.current_time() + self._timeout_s
        while True:
            await self._poll()
            try:
                wait = await step()
            except Unavailable as error:
                wait = _Wait([str(error).removesuffix(".")])
            if not wait.reasons:
                return
            if wait.progress > progress:
                progress = wait.progress
                deadline_s = anyio.current_time() + self._timeout_s
            elif anyio.current_time() >= deadline_s:
                raise Refused(
                    f"the erasure is incomplete, because it made no progress for {self._timeout_s:g} s: "
                    f"{'. '.join(wait.reasons)}. Nothing is lost; run the command again afterwards."
                )
            await anyio.sleep(_POLL_INTERVAL_S)

    # --- the members ---

    async def _poll(self) -> None:
        own = await ask_own_statuses(self._addresses, self._newest_status.cluster_id, timeout_s=self._request_timeout_s)
        self._addresses.update(own)
        self._newest_status = max([*own.values(), self._newest_status], key=lambda status: status.membership_version)
        self._answering = {one.node: (address, one) for address, one in own.items() if one.node in self._members}

    @property
    def _members(self) -> list[str]:
        return [*self._newest_status.voters, *self._newest_status.learners]

    @property
    def _statuses(self) -> list[NodeStatus]:
        return [status for _address, status in self._answering.values()]

    @property
    def _unerased_members(self) -> list[str]:
        """The members that are not erased, or that have another data directory by now."""
        directories = self._erased_directories | {status.node: status.incarnation for status in self._statuses}
        return [
            name
            for name in self._members
            if name not in self._erased_directories or self._erased_directories[name] != directories[name]
        ]

    def _absent(self, names: list[str]) -> list[str]:
        advice = "start it, or remove it with `replog member remove` and destroy its data directory"
        return [f"{name} does not answer; {advice}" for name in names if name not in self._answering]

    def _leader(self) -> tuple[str, NodeStatus] | None:
        """Return the leader's address and status, if exactly one member claims to lead and it has applied a slot."""
        leaders = [one for one in self._answering.values() if one[1].role == "leader"]
        match leaders:
            case [(address, status)] if status.applied_through:
                return address, status
        return None

    # --- the steps ---

    async def _check_indexes(self) -> _Wait:
        """Wait until one replica has compared the indexes with their rows (step 1). Refuse if one finds a problem.

        This asks the replica whose comparison is furthest, among those that have applied ``_applied_at_start``. The
        request speeds the comparison up, and succeeds only once the comparison has passed.
        """
        replicas = [(address, status) for address, status in self._answering.values() if status.role != "witness"]
        known = [status.versions for _, status in replicas]
        if any(one.migrating_from is not None for one in known) and (leader := self._leader()):
            _refuse_unfinished_migration(leader[1])  # a migration pauses the comparison
        if problem := next((one.index_problem for one in known if one.index_problem), ""):
            raise Refused(
                f"nothing was erased, because the nodes cannot rule out index entries of deleted rows: {problem}."
            )
        if current := [one for one in replicas if one[1].applied_through >= self._applied_at_start]:
            address, status = max(current, key=lambda one: one[1].versions.index_check_steps or 0)
            request = EraseRequest(1, "indexes", self._applied_at_start)
            with suppress(Unavailable):  # a node that is still comparing answers with this error too
                await request_compaction(address, status, request, timeout_s=self._request_timeout_s)
                return _Wait([])  # nothing is left to wait for
        reason = "no member has finished comparing the indexes with their rows; see `replog status`"
        steps = max((one.index_check_steps or 0 for one in known), default=0)
        return _Wait([*self._absent(self._members), reason], steps)

    async def _find_highest_slot(self) -> _Wait:
        """Wait until every member answers and one leads, and note the highest slot in any log (step 1)."""
        if reasons := self._absent(self._members):
            return _Wait(reasons)
        if self._leader() is None:
            return _Wait([_NO_LEADER])
        for address, status in self._answering.values():
            report = await ask_erasure_report(address, status, timeout_s=self._request_timeout_s)
            self._accepted_through = max(self._accepted_through, report.accepted_through)
        return _Wait([])

    async def _log_mark(self) -> _Wait:
        """Have the leader log an ``Erase`` entry, the *mark*, above every slot that was accepted before (step 2)."""
        if (leader := self._leader()) is None:
            return _Wait([_NO_LEADER])
        address, status = leader
        mark = (await ask_erasure_report(address, status, timeout_s=self._request_timeout_s)).mark
        if mark is not None and mark.slot > self._accepted_through and not mark.has_expired_keys:
            self._mark = mark
            return _Wait([])
        _refuse_unfinished_migration(status)
        await request_compaction(address, status, EraseRequest(1, "mark"), timeout_s=self._request_timeout_s)
        reason = f"the leader {status.node} has not committed the erasure's log entry; see `replog status`"
        return _Wait([reason], mark.slot if mark else 0)

    async def _pass_mark(self) -> _Wait:
        """Wait until the archive, and the state on the disk of each unerased member, include the mark (step 3)."""
        assert self._mark is not None
        slot = self._mark.slot
        pending = self._unerased_members
        behind = [status for status in self._statuses if status.node in pending and status.durable_through < slot]
        reasons = self._absent(pending) + [
            f"the state on the disk of {status.node} is at slot {status.durable_through:,}, and must reach slot "
            f"{slot:,}; see `replog status`"
            for status in behind
        ]
        archived_through = _archive_position(self._statuses) if self._needs_archive else 0
        has_archiver = archived_through > 0
        if not reasons:  # these members are erased next, so the list includes those that have joined meanwhile
            for name in pending:
                report = await ask_erasure_report(*self._answering[name], timeout_s=self._request_timeout_s)
                self._unchecked_files[name] = report.unchecked_files
                has_archiver |= report.has_new_archiver
        if self._needs_archive and has_archiver and archived_through < slot:
            position = f"ends at slot {archived_through:,}" if archived_through else "has no segment yet"
            reasons.append(
                f"the archive {position}, and must reach slot {slot:,}; check `replog archive`, or pass "
                "--abandon-archive if it is no longer in use"
            )
        positions = [min(slot, one.applied_through) + min(slot, one.durable_through) for one in self._statuses]
        return _Wait(reasons, sum(positions) + sum(one.fetched_bytes for one in behind) + archived_through)

    async def _confirm_members(self) -> _Wait:
        """Learn every membership that was chosen so far. A node's own status may be out of date."""
        acknowledged = await ask_acknowledged(self._addresses, self._newest_status.cluster_id)
        await self._poll()
        is_current = acknowledged is not None and any(one.applied_through >= acknowledged for one in self._statuses)
        return _Wait([] if is_current else [_NO_LEADER])


def _refuse_unfinished_migration(leader: NodeStatus) -> None:
    """Raise ``Refused`` if an ``Erase`` entry would have no effect."""
    if leader.versions.migrating_from is not None:
        raise Refused(
            "nothing was erased, because a migration or the build of an index is unfinished, and it can still hold "
            "keys of deleted rows. Finish or abort it first; see `replog upgrade status`."
        )


def _archive_position(statuses: list[NodeStatus]) -> int:
    """Return the last archived slot, or 0 if there is no archive that a member's log can still continue."""
    archived_through = max((status.archived_through for status in statuses), default=0)
    can_continue = any(status.chosen_through and status.compacted_through <= archived_through for status in statuses)
    return archived_through if can_continue else 0
