"""Report a process's state to systemd with the sd_notify protocol, and feed its watchdog.

Each message is one datagram to the Unix socket that ``NOTIFY_SOCKET`` names. ``WATCHDOG_USEC`` is the time after which
systemd kills a process that has sent no ``WATCHDOG=1``. See sd_notify(3) and sd_watchdog_enabled(3).
"""

import os
import socket
from collections.abc import Callable, MutableMapping
from typing import Final

import trio

from .logger import Logger

INTERVAL_S_MAX: Final = 1.0
_PINGS_PER_TIMEOUT: Final = 4


class ServiceManager:
    """The connection to systemd. Without ``NOTIFY_SOCKET``, its methods do nothing.

    Args:
        environment: The process's variables. Those of the protocol are removed, so that children do not inherit them.
    """

    def __init__(self, environment: MutableMapping[str, str] = os.environ) -> None:
        address = environment.pop("NOTIFY_SOCKET", "")
        self._address = f"\0{address[1:]}" if address.startswith("@") else address
        timeout_us = environment.pop("WATCHDOG_USEC", "")
        pid = environment.pop("WATCHDOG_PID", "")
        is_watched = timeout_us.isdecimal() and pid in ("", str(os.getpid()))
        self._watchdog_s = int(timeout_us) / 1e6 if is_watched else 0.0
        self._socket: socket.socket | None = None
        self._has_failed = False

    async def report_forever(self, is_alive: Callable[[], bool], status: Callable[[], str]) -> None:
        """Report that startup is complete. Then feed the watchdog while ``is_alive``, and report each new ``status``.

        Run this on the event loop that the watchdog should guard: if the loop hangs, the pings stop.
        """
        if not self._address:
            return
        interval_s = min(INTERVAL_S_MAX, self._watchdog_s / _PINGS_PER_TIMEOUT or INTERVAL_S_MAX)
        is_ready_sent = False
        reported = ""
        while True:
            is_ready_sent = is_ready_sent or self._send("READY=1")
            line = " ".join(status().split())
            if line != reported and self._send(f"STATUS={line}"):
                reported = line
            if self._watchdog_s and is_alive():
                self._send("WATCHDOG=1")
            await trio.sleep(interval_s)

    def report_stopping(self) -> None:
        """Report that a graceful shutdown has begun. systemd then applies its stop timeout instead of the watchdog."""
        if self._address:
            self._send("STOPPING=1\nSTATUS=stopping")

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()

    def _send(self, message: str) -> bool:
        """Send a message without blocking, and return whether that worked. Only the first failure is logged."""
        try:
            if self._socket is None:  # it stays open, because clients may use up all descriptors later
                self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
                self._socket.setblocking(False)
            self._socket.sendto(message.encode(errors="replace"), self._address)
        except OSError as error:
            if not self._has_failed:
                self._has_failed = True
                Logger(__name__).warning("notify_failed", reason=error.strerror or str(error))
            return False
        return True
