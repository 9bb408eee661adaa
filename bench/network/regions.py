"""Three emulated regions and an observer. Each is a network namespace, and ``relay.c`` carries their packets.

The namespaces have no name and no route out. The kernel removes them when their last process has ended.
"""

import ctypes
import enum
import fcntl
import os
import socket
import struct
import subprocess
import threading
import time
from pathlib import Path

from bench.errors import BenchError, WrongResult
from replog.local_cluster import start_child

_CLONE_NEWNET = 0x40000000
_TUNSETIFF = 0x400454CA
_IFF_TUN_NO_PI = 0x1001
_SUBNET = "10.77.0"
_libc = ctypes.CDLL(None, use_errno=True)


class Region(enum.Enum):
    HOME = 1
    FAR = 2
    THIRD = 3
    OBSERVER = 4
    """Reaches every region without a delay, and without using its link."""

    @property
    def ip(self) -> str:
        return f"{_SUBNET}.{self.value}"


class Regions:
    """Creates the regions for the life of this process, and leaves the calling thread at the observer.

    Args:
        relay: The compiled ``relay.c``.
        round_trip_s: The round trip between any two regions.
        bytes_per_s: The bandwidth into each region.
    """

    def __init__(self, relay: Path, round_trip_s: float, bytes_per_s: float) -> None:
        self.round_trip_s = round_trip_s
        self.bytes_per_s = bytes_per_s
        self._namespaces: dict[Region, int] = {}
        devices = [self._create(region) for region in Region]
        self._relay = start_child(list(map(str, (relay, round_trip_s / 2, bytes_per_s, *devices))), pass_fds=devices)

    def _create(self, region: Region) -> int:
        """Move this thread to a new namespace, and return the descriptor of its tun device."""
        _check(_libc.unshare(_CLONE_NEWNET))
        self._namespaces[region] = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
        fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", b"wan", _IFF_TUN_NO_PI))
        script = (
            "link set lo up\n"
            f"address add {region.ip}/32 dev wan\n"
            "link set wan txqueuelen 20000 up\n"
            f"route add {_SUBNET}.0/24 dev wan congctl cubic\n"
        )
        subprocess.run(["ip", "-batch", "-"], input=script, text=True, check=True)
        # In this namespace, a connection must not start with what an earlier one has learned about the link.
        Path("/proc/sys/net/ipv4/tcp_no_metrics_save").write_text("1")
        return device

    def enter(self, region: Region) -> None:
        """Move the calling thread. Its new sockets and threads are then in ``region``, and the old ones stay."""
        _check(_libc.setns(self._namespaces[region], _CLONE_NEWNET))

    def command(self, region: Region, *words: object) -> list[str]:
        """Return a command line that runs a program in ``region``."""
        return ["nsenter", f"--net=/proc/{os.getpid()}/fd/{self._namespaces[region]}", *map(str, words)]

    def plain_tcp_s(self, size_bytes: int) -> float:
        """Return the time that a new TCP connection takes to fetch the bytes to ``FAR``. The thread stays there."""

        def send() -> None:
            with server.accept()[0] as sender:
                sender.sendall(bytes(size_bytes))

        self.enter(Region.HOME)
        with socket.create_server((Region.HOME.ip, 0)) as server:
            self.enter(Region.FAR)
            threading.Thread(target=send, daemon=True).start()
            with socket.create_connection(server.getsockname()) as receiver:
                began_s = time.monotonic()
                chunks = iter(lambda: receiver.recv(2**20), b"")
                if sum(map(len, chunks)) != size_bytes:
                    raise WrongResult("the plain TCP connection ended early")
                return time.monotonic() - began_s


def _check(result: int) -> None:
    if result:
        raise BenchError(f"cannot use a network namespace: {os.strerror(ctypes.get_errno())}")
