"""Run servers in separate network namespaces on one bridge, so that a benchmark can partition them.

A partition differs from a killed or suspended process: the server keeps running as leader and its sockets stay open,
but no packet gets through. This module needs root and iproute2, and removes everything that it creates.
"""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from .errors import BenchError
from .systems import Host


def missing_namespaces() -> str | None:
    """Return the reason why network namespaces cannot be created on this machine, or None if they can."""
    if os.geteuid() != 0:
        return "network namespaces need root"
    if shutil.which("ip") is None:
        return "network namespaces need iproute2"
    done = subprocess.run(["ip", "netns", "add", _name(0)], capture_output=True, check=False)
    if done.returncode:
        return "this kernel or container allows no network namespaces"
    _ip("netns", "delete", _name(0))
    return None


def _name(number: int) -> str:
    """Return a namespace and interface name unique to this process. Linux limits interface names to 15 characters."""
    return f"rb{os.getpid()}x{number}"


def _ip(*words: str) -> None:
    done = subprocess.run(["ip", *words], capture_output=True, text=True, check=False)
    if done.returncode:
        raise BenchError(f"ip {' '.join(words)} failed: {done.stderr.strip()}")


class Network:
    """``count`` network namespaces joined by a bridge that this process can reach. Use ``private_network``."""

    def __init__(self, count: int) -> None:
        # Derive the subnet from the process id, so that concurrent benchmarks are unlikely to collide.
        self._subnet = f"10.213.{os.getpid() % 256}"
        self.hosts = [
            Host(f"{self._subnet}.{number}", ("ip", "netns", "exec", _name(number))) for number in range(1, count + 1)
        ]

    def pull(self, host: Host) -> None:
        """Partition a host by taking its network link down. Its packets are dropped, but its connections stay open."""
        _ip("link", "set", _name(self.hosts.index(host) + 1), "down")

    def plug(self, host: Host) -> None:
        """Heal a host's partition by bringing its network link back up."""
        _ip("link", "set", _name(self.hosts.index(host) + 1), "up")

    def make(self, stack: ExitStack) -> None:
        """Create the bridge and the namespaces, and register their removal with ``stack``."""
        bridge = _name(0)
        _ip("link", "add", bridge, "type", "bridge")
        stack.callback(_ip, "link", "delete", bridge)
        _ip("address", "add", f"{self._subnet}.254/24", "dev", bridge)
        _ip("link", "set", bridge, "up")
        for number, host in enumerate(self.hosts, start=1):
            self._make_host(_name(number), host.address, bridge, stack)

    def _make_host(self, name: str, address: str, bridge: str, stack: ExitStack) -> None:
        _ip("netns", "add", name)
        stack.callback(_ip, "netns", "delete", name)
        _ip("link", "add", name, "type", "veth", "peer", "name", "eth0", "netns", name)
        # A namespace outlives its deletion while one of its sockets awaits a reply, so delete the link explicitly.
        stack.callback(_ip, "link", "delete", name)
        _ip("link", "set", name, "master", bridge, "up")
        _ip("-n", name, "address", "add", f"{address}/24", "dev", "eth0")
        _ip("-n", name, "link", "set", "eth0", "up")
        _ip("-n", name, "link", "set", "lo", "up")


@contextmanager
def private_network(count: int) -> Iterator[Network]:
    """Create a network of ``count`` hosts, and remove it when the ``with`` block exits."""
    with ExitStack() as stack:
        network = Network(count)
        network.make(stack)
        yield network
