"""A running node as its reports, metrics and probes see it.

Never: offer a way to change anything.
"""

from __future__ import annotations

from typing import Protocol

from replog.apply.applier import Applier
from replog.node.event_log import EventMemory
from replog.node.runtime.link_handler import LinkHandler
from replog.node.transport.transport import Transport
from replog.paxos.ballot import NodeId
from replog.storage.log.interface import Identity
from replog.wire.status import NodeStatus

from .sampler import Measured, Sampler


class Observed(Measured, Protocol):
    """``server.Node``, for whoever only looks."""

    node: NodeId
    identity: Identity
    address: str
    admin_address: str
    log: EventMemory
    doors: LinkHandler
    transport: Transport
    pulse: Sampler

    @property
    def applier(self) -> Applier: ...

    @property
    def uptime_s(self) -> float: ...

    def status(self) -> NodeStatus: ...
