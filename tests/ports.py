"""Give a test ports that no parallel test can take, also before its server starts and while the server is down."""

from __future__ import annotations

from contextlib import ExitStack, suppress

from replog.ports import free_ports, reserve_port

CURRENT_TEST = ExitStack()
"""Owns the reservations of the running test. ``conftest.py`` closes it after each test."""


def reserved_ports(count: int, owner: ExitStack = CURRENT_TEST) -> list[int]:
    """Return free ports on 127.0.0.1, and reserve them until ``owner`` is closed.

    A server must set ``SO_REUSEADDR`` to listen on a reserved port. A local cluster reserves its own ports, so its
    ``base_port`` must come from ``free_ports`` instead.
    """
    ports: list[int] = []
    while len(ports) < count:
        (port,) = free_ports(1)
        with suppress(OSError):  # Another process took the port after it was found to be free.
            owner.enter_context(reserve_port(port))
            ports.append(port)
    return ports
