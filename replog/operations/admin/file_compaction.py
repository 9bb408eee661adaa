"""Compact the files of running nodes, one node at a time. The nodes keep serving meanwhile."""

from collections.abc import Callable, Sequence
from typing import Final, Literal

import anyio
import attrs
import msgspec

from replog.client.admin.requests import ask_status, reply_of
from replog.errors import OutcomeUnknown, Unavailable
from replog.net.rpc import ask
from replog.wire.client_messages import CompactRequest, Pong, Status, StatusRequest
from replog.wire.erasure_messages import EraseRequest, ErasureReport
from replog.wire.status import NodeStatus

_POLL_INTERVAL_S: Final = 0.2
_WAITS_FOR_READERS: Final = "its copy waits for a snapshot transfer, a backup, an export or a watch's snapshot to end."
type Store = Literal["log", "state"]


@attrs.frozen(kw_only=True)
class CompactionResult:
    """The sizes of one node's files before and after a compaction.

    Attributes:
        problems: Why a file was not compacted, with the next step. Empty if both were.
    """

    node: str
    state_bytes_before: int = 0
    state_bytes: int = 0
    log_bytes_before: int = 0
    log_bytes: int = 0
    problems: list[str] = attrs.field(factory=list)


async def compact_node(
    address: str,
    before: NodeStatus,
    *,
    timeout_s: float,
    on_progress: Callable[[NodeStatus], None] = lambda _status: None,
    erase_through: int = 0,
) -> CompactionResult:
    """Compact one node's log and then its state, and wait for both. A node that restarts meanwhile is asked again.

    Args:
        before: The node's current status.
        timeout_s: How long the node may make no progress or not answer.
        erase_through: If not 0, a store is done only when the node reports that it has erased it up to this slot.
            Foreign files in its data directory are then a problem too.

    Raises:
        NotAllowed: The client lacks the admin role.
        OutcomeUnknown: The node made no progress for ``timeout_s``. It may still finish by itself. An erasure
            reports that as a problem instead.
    """
    node = _Compactor(address, before, before, timeout_s, on_progress, erase_through)
    log_problem = await node.compact("log")  # first, because its copy is small and it frees space for the state's copy
    if node.is_stalled:
        return _result(before, node.status, [log_problem])
    state_problem = await node.compact("state")
    if log_problem and not state_problem:
        log_problem = await node.compact("log")
    return _result(before, node.status, list(filter(None, (log_problem, state_problem, node.files_problem))))


def _result(before: NodeStatus, after: NodeStatus, problems: list[str]) -> CompactionResult:
    return CompactionResult(
        node=before.node,
        state_bytes_before=before.state_bytes,
        state_bytes=after.state_bytes,
        log_bytes_before=before.log_bytes,
        log_bytes=after.log_bytes,
        problems=problems,
    )


@attrs.define
class _Compactor:
    """Requests compactions from one node, and polls its status."""

    address: str
    first_status: NodeStatus
    status: NodeStatus
    timeout_s: float
    on_progress: Callable[[NodeStatus], None]
    erase_through: int
    is_stalled: bool = False
    other_files: Sequence[str] = ()
    """The foreign entries of the data directory at the last report, so also those made before a store was erased."""

    @property
    def files_problem(self) -> str:
        """Why the foreign entries make the erasure fail, or "" if there are none."""
        if not self.other_files:
            return ""
        return (
            "its data directory has entries that replog did not write, and that may hold deleted data: "
            f"{', '.join(self.other_files)}. Delete them, or move them out of the directory."
        )

    async def compact(self, store: Store) -> str:
        """Compact one store. Return why that failed, or "" if it did not."""
        is_asked = False
        problem = ""
        deadline_s = anyio.current_time() + self.timeout_s
        while anyio.current_time() < deadline_s:
            last = self.status
            try:
                if not is_asked:
                    await self._request(store)
                    is_asked = True
                self.status = await ask_status(self.address, timeout=self.timeout_s)
                now = self.status.compaction
                earlier = last.compaction
                if store not in now.running:
                    if now.ended.get(store) and (store in now.problems or await self._is_erased(store)):
                        return now.problems.get(store, "")
                    is_asked = False  # the node has restarted, or has finished a compaction that began too early
            except Unavailable as error:
                problem = str(error)
            else:
                is_deleting = store == "log" and last.compacted_through < self.status.compacted_through
                if is_deleting or now.copied_bytes != earlier.copied_bytes:
                    deadline_s = anyio.current_time() + self.timeout_s
                problem = _WAITS_FOR_READERS if now.is_waiting else "it is still working."
                self.on_progress(self.status)
            await anyio.sleep(_POLL_INTERVAL_S)
        if self.erase_through:
            self.is_stalled = True
            return f"it made no progress with erasing its {store} for {self.timeout_s:g} s: {problem}"
        raise OutcomeUnknown.of_request(
            f"{self.status.node} made no progress with compacting its {store} for {self.timeout_s:g} s: {problem} A "
            "running node continues by itself. Repeating the command is safe."
        )

    async def _request(self, store: Store) -> None:
        request = (
            EraseRequest(1, store, self.erase_through) if self.erase_through else CompactRequest(1, store == "log")
        )
        await request_compaction(self.address, self.first_status, request, timeout_s=self.timeout_s)

    async def _is_erased(self, store: Store) -> bool:
        if not self.erase_through:
            return True
        report = await ask_erasure_report(self.address, self.first_status, timeout_s=self.timeout_s)
        self.other_files = report.other_files
        return report.erased_through[store] >= self.erase_through


async def request_compaction(
    address: str, node: NodeStatus, request: CompactRequest | EraseRequest, *, timeout_s: float
) -> None:
    """Ask a node to begin a compaction or a step of an erasure. Raises ``NotAllowed`` or ``Unavailable``."""
    cluster = bytes.fromhex(node.cluster_id)
    reply_of(await ask(address, request, Pong, timeout_s=timeout_s, cluster=cluster))


async def ask_erasure_report(address: str, node: NodeStatus, *, timeout_s: float) -> ErasureReport:
    """Return how far the data directory of ``node`` is erased. Raises ``NotAllowed`` or ``Unavailable``."""
    answer = await ask(address, StatusRequest(1, "erasure"), Status, timeout_s=timeout_s)
    try:
        report = msgspec.json.decode(reply_of(answer).report, type=ErasureReport)
    except msgspec.DecodeError as error:
        raise Unavailable(f"{node.node} sent a malformed report of the erasure: {error}") from None
    if report.incarnation != node.incarnation:
        raise Unavailable(f"another node than {node.node} answers at {address} now.")
    return report
