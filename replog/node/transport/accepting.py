"""Who has connected: all of them at once, as trio would take one in a round of the event loop.

In a round there is a step of somebody's handshake. So whoever sends hellos faster than that would fill the queue of the
system, which knows no hosts, and keep out everybody else with it.

Never: keep a socket open that nobody is told of.
"""

from __future__ import annotations

import socket
from typing import Final

import trio

AT_ONCE_MAX: Final = 32
"""A round has other things to do."""


async def accepted(listener: trio.SocketListener) -> list[socket.socket]:
    """At least one plain, non-blocking socket. Raises ``OSError``."""
    found = [_socket_of(await listener.accept())]
    port = socket.socket(fileno=listener.socket.fileno())  # borrowed for a moment
    try:
        while len(found) < AT_ONCE_MAX:
            found.append(port.accept()[0])
            found[-1].setblocking(False)
    except OSError:
        pass  # nobody else, or no descriptor is left: the next call says which
    finally:
        port.detach()
    return found


def _socket_of(stream: trio.SocketStream) -> socket.socket:
    """The plain socket under a trio stream; the stream is not used any more."""
    plain = socket.socket(fileno=stream.socket.detach())
    plain.setblocking(False)
    return plain
