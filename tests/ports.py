"""Give a test ports that no parallel test can take, also before its server starts and while the server is down."""

import random
from contextlib import ExitStack, suppress

from replog.ports import _PORTS, is_free, reserve_port
from replog.process.operating_system import lock_name

CURRENT_TEST = ExitStack()
"""Owns the reservations of the running test. ``conftest.py`` closes it after each test."""
_BASE_PORTS = range(3_000, 7_000)
"""Below the ports that ``free_ports`` returns, and below the default ports of ``replog dev``."""


def reserved_ports(count: int, owner: ExitStack = CURRENT_TEST) -> list[int]:
    """Return free ports on 127.0.0.1, and reserve them until ``owner`` is closed.

    A server must set ``SO_REUSEADDR`` to listen on a reserved port. A local cluster reserves its own ports, so use
    ``base_port`` for it.
    """
    ports: list[int] = []
    while len(ports) < count:
        port = random.Random().choice(_PORTS)  # ``free_ports`` would shuffle the whole range for each port
        with suppress(OSError):  # Another process took the port after it was found to be free.
            if is_free(port):
                owner.enter_context(reserve_port(port))
                ports.append(port)
    return ports


def base_port(count: int = 1) -> int:
    """Return the first of ``count`` consecutive free ports, which no parallel test takes until this one has ended."""
    while True:
        first = random.Random().choice(_BASE_PORTS[:-count])
        with suppress(OSError), ExitStack() as locks:
            for port in range(first, first + count):
                locks.enter_context(lock_name(f"replog test port {port}"))
            if all(map(is_free, range(first, first + count))):
                CURRENT_TEST.enter_context(locks.pop_all())
                return first
