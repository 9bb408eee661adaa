"""Compact the files of running nodes, one node at a time. The nodes keep serving meanwhile."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Literal

import anyio
import attrs

from replog.errors import NotAllowed, OutcomeUnknown, Unavailable
from replog.net.rpc import ask
from replog.net.tls.credentials import TlsChoice
from replog.wire.client_messages import NOT_ALLOWED, CompactRequest, Pong
from replog.wire.status import CompactionStatus, NodeStatus
from replog.wire.version_negotiation import WIRE_VERSION_3

from .requests import ask_status

_POLL_INTERVAL_S: Final = 0.2
Store = Literal["log", "state"]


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
    tls: TlsChoice = None,
) -> CompactionResult:
    """Compact one node's log and then its state, and wait for both. A node that restarts meanwhile is asked again.

    Args:
        before: The node's current status.
        timeout_s: How long the node may make no progress or not answer.

    Raises:
        NotAllowed: The client lacks the admin role.
        OutcomeUnknown: The node made no progress for ``timeout_s``. It may still finish by itself.
    """
    if before.compaction is None:
        problem = f"it runs replog {before.version}, which cannot compact its files; upgrade it first."
        return _result(before, before, [problem])
    node = _Compactor(address, before, timeout_s, on_progress, tls)
    log_problem = await node.compact("log")  # first, because its copy is small and it frees space for the state's copy
    state_problem = await node.compact("state")
    if log_problem and not state_problem:
        log_problem = await node.compact("log")
    return _result(before, node.status, list(filter(None, (log_problem, state_problem))))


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
    status: NodeStatus
    timeout_s: float
    on_progress: Callable[[NodeStatus], None]
    tls: TlsChoice

    async def compact(self, store: Store) -> str:
        """Compact one store. Return why that failed, or "" if it did not."""
        is_asked, problem = False, ""
        deadline_s = anyio.current_time() + self.timeout_s
        while anyio.current_time() < deadline_s:
            last = self.status
            try:
                is_asked = is_asked or await self._request(store)
                self.status = await ask_status(self.address, timeout=self.timeout_s, tls=self.tls)
            except Unavailable as error:
                problem = str(error)
            else:
                now, earlier = self.status.compaction or CompactionStatus(), last.compaction or CompactionStatus()
                if store not in now.running:
                    if now.ended.get(store):
                        return now.problems.get(store, "")
                    is_asked = False  # the node has restarted
                if now.copied_bytes != earlier.copied_bytes:
                    deadline_s = anyio.current_time() + self.timeout_s
                problem = "its copy waits for a snapshot transfer to end." if now.is_waiting else "it is still working."
                self.on_progress(self.status)
            await anyio.sleep(_POLL_INTERVAL_S)
        raise OutcomeUnknown.of_request(
            f"{self.status.node} made no progress with compacting its {store} for {self.timeout_s:g} s: {problem} A "
            "running node continues by itself. Repeating the command is safe."
        )

    async def _request(self, store: Store) -> bool:
        answer = await ask(
            self.address,
            CompactRequest(1, is_log=store == "log"),
            Pong,
            timeout_s=self.timeout_s,
            tls=self.tls,
            cluster=bytes.fromhex(self.status.cluster_id),
            wire_version=WIRE_VERSION_3,
        )
        if answer.code == NOT_ALLOWED:
            raise NotAllowed(f"{self.address} refused the request: {answer.problem}")
        if answer.reply is None:
            raise Unavailable(f"request to {self.address} failed: {answer.problem}.")
        return True
