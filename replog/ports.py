"""Find and reserve free TCP ports on 127.0.0.1, for local clusters and tests."""

import random
import socket
from contextlib import ExitStack
from typing import Final
from weakref import WeakSet

from replog.errors import Refused
from replog.process.operating_system import is_linux, lock_name, register_at_fork

_PORTS: Final = range(10_000, 32_000)
"""Below the kernel's ephemeral port range, so that an outgoing connection cannot take a port before it is used."""
_reserved: Final = WeakSet[ExitStack]()


def free_ports(count: int) -> list[int]:
    """Return ``count`` distinct ports that are currently free on 127.0.0.1. The ports are not reserved.

    Raises:
        OSError: Fewer than ``count`` ports are free.
        ValueError: ``count`` is not a non-negative integer.
    """
    if type(count) is not int or count < 0:
        raise ValueError(f"count must be a non-negative integer, not {count!r:.100}")
    found: list[int] = []
    # Use a fresh generator: several processes may have given the global one the same seed.
    for port in random.Random().sample(_PORTS, len(_PORTS)):
        if len(found) == count:
            break
        if is_free(port):
            found.append(port)
    if len(found) < count:
        raise OSError(f"only {len(found)} of {count} ports are free on 127.0.0.1")
    return found


def held(port: int) -> ExitStack:
    """Reserve a port on 127.0.0.1 until the returned ``ExitStack`` is closed. Also available as ``reserve_port``.

    ``free_ports`` skips a reserved port, but a server that sets ``SO_REUSEADDR`` can listen on it.

    Raises:
        OSError: The port is already in use or reserved.
    """
    with ExitStack() as stack:
        stack.enter_context(_lock(port))  # SO_REUSEADDR lets many sockets bind the TCP port, so that is no lock
        bound = stack.enter_context(socket.socket())
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        bound.bind(("127.0.0.1", port))
        if not is_linux():
            bound.close()  # elsewhere, a bound socket would keep the server from listening
        reservation = stack.pop_all()
        _reserved.add(reservation)
        return reservation


reserve_port = held


def is_free(port: int) -> bool:
    """Return whether a port on 127.0.0.1 is neither in use nor reserved."""
    with socket.socket() as sock:
        try:
            sock.bind(("127.0.0.1", port))
            if not is_linux():
                _lock(port).close()
        except OSError:
            return False
        except Refused:  # this system has no reservations
            return True
    return True


def _lock(port: int) -> ExitStack:
    return lock_name(f"replog port {port}")


def _close_reservations() -> None:
    """Close the inherited reservations in a forked child, which may outlive the process that made them."""
    for reservation in tuple(_reserved):
        reservation.close()


register_at_fork(after_in_child=_close_reservations)
