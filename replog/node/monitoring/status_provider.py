"""Serve a node's status, history and debug data to clients and to the admin HTTP listener.

The output never includes the contents of commands, replies or the state.
"""

import json
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Any

import attrs
import msgspec

from replog.paxos.ballot import node_name
from replog.storage.datadir.other_files import other_files
from replog.wire.erasure_messages import ErasureReport
from replog.wire.status import encode_status

from .health import Check, live_checks, ready_checks
from .metrics import families
from .node_view import NodeView
from .prometheus import exposition
from .status import heard

type AskAll = Callable[[Sequence[str]], Awaitable[dict[str, Any]]]
"""Queries the nodes at the given addresses, and returns a JSON-serializable result."""


def encode_status_part(node: NodeView, part: str) -> bytes:
    """Return the JSON reply to a ``StatusRequest``. ``part`` selects the report, such as ``history`` or ``debug``."""
    match part:
        case "history":
            return _json(node.sampler.history())
        case "debug":
            return _json(_debug(node))
        case "memory":
            who = {"node": node_name(node.node), "cluster_id": node.identity.cluster.hex()}
            return _json({**who, "uptime_s": node.uptime_s, **heard(node.replica.status())})
        case "erasure":
            return msgspec.json.encode(_erasure(node))
    return encode_status(node.status())


def _erasure(node: NodeView) -> ErasureReport:
    others = other_files(node.config.data_dir, attrs.fields_dict(type(node.config)))
    return ErasureReport(
        incarnation=node.identity.incarnation.hex(),
        accepted_through=max(node.log_store.last_slot, node.replica.watermark.log_through),  # or queued for the disk
        mark=node.applier.read_erasure_mark(),
        erased_through={"log": node.log_port.erased_through, "state": node.driver.jobs.compaction.erased_through},
        other_files=others.suspect,
        unchecked_files=others.unchecked,
        has_new_archiver=node.driver.jobs.has_new_archiver,
    )


def _debug(node: NodeView) -> dict[str, Any]:
    """Return the node's diagnostics for a debug bundle, without any application data."""
    return {
        "status": json.loads(encode_status(node.status())),
        "settings": attrs.asdict(node.config),
        "events": [attrs.asdict(event) for event in node.log.newest()],
        "metrics": metrics(node),
        "activity": node.sampler.history(),
        "driver_events": node.sampler.driver_events(),
    }


def metrics(node: NodeView) -> str:
    """Return the node's metrics in the Prometheus text format."""
    return exposition(families(node))


def _json(value: object) -> bytes:
    return json.dumps(value, separators=(",", ":"), default=str).encode()


class AdminSource:
    """Provides the data for the admin HTTP listener. Implements ``node.admin_http.listener.Source``.

    Args:
        ask_all, ask_history: Query all members for ``/status.json`` and ``/history.json``.
    """

    def __init__(self, node: NodeView, ask_all: AskAll, ask_history: AskAll) -> None:
        self._node = node
        self._ask_all = ask_all
        self._ask_history = ask_history

    def metrics(self) -> str:
        return metrics(self._node)

    def is_alive(self) -> Iterable[Check]:
        return live_checks(self._node)

    def is_ready(self, *, is_strict: bool) -> Iterable[Check]:
        return ready_checks(self._node, is_strict=is_strict)

    async def status(self) -> bytes:
        return await self._query_members(self._ask_all)

    async def history(self) -> bytes:
        return await self._query_members(self._ask_history)

    async def _query_members(self, ask: AskAll) -> bytes:
        node = self._node
        address_book = node.driver.peer_handler.address_book
        addresses = {} if address_book.may_be_copy else address_book.addresses
        own = [node.address, *(address for member, address in addresses.items() if member != node.node)]
        return _json({"schema": 1, "asked": node_name(node.node), **await ask([address for address in own if address])})
