"""What is asked of a client's link, and of the node that serves it.

Never: decide anything.
"""

from __future__ import annotations

from typing import Protocol

from replog.apply.metadata import Restored
from replog.paxos.ballot import NodeId, Slot


class ClientLink(Protocol):
    """One client's link: ``wire.link.Link``, or the simulator's."""

    number: int

    @property
    def bytes_received(self) -> int: ...

    @property
    def is_closed(self) -> bool: ...

    @property
    def unsent_bytes(self) -> int: ...

    @property
    def write_buffer_bytes_max(self) -> int: ...

    @property
    def peer_address(self) -> str: ...

    def write(self, frame: bytes) -> bool: ...

    def close(self) -> None: ...


class NodePosition(Protocol):
    """What is asked of the node's position."""

    @property
    def applied_through(self) -> Slot: ...

    @property
    def genesis(self) -> bytes:
        """With which batch the log began; empty: it is not known (yet)."""
        ...

    @property
    def restored(self) -> Restored | None:
        """From what the cluster was restored, if it was."""
        ...

    def gone_through(self, slot: Slot) -> Slot:
        """Up to here the log is gone; ``slot`` itself is if no member's log can give it any more."""
        ...

    def leader_address(self) -> tuple[NodeId, str]:
        """Who leads and where clients reach it; (0, "") if it is unknown."""
