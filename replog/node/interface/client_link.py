"""The interface of a client connection, and the types of the callbacks that serve one."""

from collections.abc import Callable
from typing import Protocol

from replog.wire.client_messages import NodeMessage


class ClientLink(Protocol):
    """One client connection: a ``net.link.Link``, or the simulator's equivalent."""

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


type SendToClient = Callable[[ClientLink, NodeMessage, int], None]
"""Queues a message for a client. The last argument is the size of the payload in bytes, or 0 if it is small."""
type Attempt = Callable[..., int | None]
"""``attempt(link, function, *arguments)`` calls the function. If that raises, it closes ``link`` and returns None."""
