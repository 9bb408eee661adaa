"""A cluster whose nodes each have a network namespace, joined by a bridge.

The host's own network is not changed. The test runs in the bridge's namespace and can reach every node. nftables drops
traffic between nodes, in one direction or both.
"""

import ctypes
import os
import shutil
import subprocess
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path

import trio
from trio._core._thread_cache import THREAD_CACHE

from replog.local_cluster import LocalCluster, start_child
from replog.local_cluster.cluster import _FIRST_START_TIMEOUT_S
from replog.paxos.ballot import NodeId

from .load import MACHINE

PORT = 7101
_CLONE_NEWNET = 0x40000000
_libc = ctypes.CDLL(None, use_errno=True)


def missing() -> str:
    """Return why namespaces cannot be created here, or "" if they can."""
    if os.geteuid() != 0:
        return "needs root"
    for tool in ("ip", "nft"):
        if shutil.which(tool) is None:
            return f"needs the command {tool}"
    probe = f"replog-probe-{os.getpid()}"
    try:
        _run("ip", "netns", "add", probe)
        try:
            _run("ip", "netns", "exec", probe, "nft", "add", "table", "inet", "probe")
        finally:
            _run("ip", "netns", "delete", probe)
    except subprocess.CalledProcessError as error:
        return f"can't make a network namespace: {error.stderr.strip()}"
    return ""


def _run(*words: str) -> str:
    return subprocess.run(words, check=True, capture_output=True, text=True).stdout


def address(number: int) -> str:
    return f"10.77.0.{number}"


class Network:
    """Three network namespaces and a bridge."""

    def __init__(self) -> None:
        self._prefix = f"replog-{os.getpid()}"
        self.numbers = (1, 2, 3)

    @property
    def bridge(self) -> str:
        return f"{self._prefix}-bridge"

    def machine(self, number: int) -> str:
        return f"{self._prefix}-{number}"

    def build(self) -> None:
        bridge = self.bridge
        _run("ip", "netns", "add", bridge)
        _run("ip", "-n", bridge, "link", "add", "bridge", "type", "bridge")
        _run("ip", "-n", bridge, "addr", "add", f"{address(100)}/24", "dev", "bridge")
        _run("ip", "-n", bridge, "link", "set", "bridge", "up")
        for number in self.numbers:
            machine = self.machine(number)
            _run("ip", "netns", "add", machine)
            _run("ip", "-n", machine, "link", "set", "lo", "up")
            _run(
                "ip",
                "-n",
                machine,
                "link",
                "add",
                "wire",
                "type",
                "veth",
                "peer",
                "name",
                f"n{number}",
                "netns",
                bridge,
            )
            _run("ip", "-n", machine, "addr", "add", f"{address(number)}/24", "dev", "wire")
            _run("ip", "-n", machine, "link", "set", "wire", "up")
            _run("ip", "-n", bridge, "link", "set", f"n{number}", "master", "bridge", "up")
            self._nft(number, "add table inet cut")
            self._nft(number, "add chain inet cut input { type filter hook input priority 0; policy accept; }")

    def destroy(self) -> None:
        for name in (self.bridge, *map(self.machine, self.numbers)):
            subprocess.run(["ip", "netns", "delete", name], check=False, capture_output=True)

    def _nft(self, number: int, rule: str) -> None:
        _run("ip", "netns", "exec", self.machine(number), "nft", rule)

    def deafen(self, number: int, *, to: int) -> None:
        """Drop all packets from ``to`` to ``number``."""
        self._nft(number, f"add rule inet cut input ip saddr {address(to)} drop")

    def isolate(self) -> None:
        """Drop all packets between nodes. The bridge's namespace still reaches them."""
        for number in self.numbers:
            others = ", ".join(address(other) for other in self.numbers if other != number)
            self._nft(number, f"add rule inet cut input ip saddr {{ {others} }} drop")

    def cut_off(self) -> None:
        """Drop all packets, including those from the bridge's namespace."""
        for number in self.numbers:
            self._nft(number, "add rule inet cut input iifname wire drop")

    def connections(self, one: int, other: int) -> set[tuple[int, int]]:
        """List the connections between two nodes, each with the initiating node and its port."""
        found = set()
        for dialler, dialled in ((one, other), (other, one)):
            listed = _run(
                *("ip", "netns", "exec", self.machine(dialler), "ss", "-Htn", "state", "established"),
                *("dst", f"{address(dialled)}:{PORT}"),
            )
            found |= {(dialler, int(line.split()[2].rpartition(":")[2])) for line in listed.splitlines()}
        return found

    def swallow(self, one: int, other: int) -> set[tuple[int, int]]:
        """Drop the packets of the existing connections in both directions. New connections work."""
        connections = self.connections(one, other)
        for dialler, port in connections:
            dialled = other if dialler == one else one
            self._nft(dialler, f"add rule inet cut input tcp sport {PORT} tcp dport {port} drop")
            self._nft(dialled, f"add rule inet cut input tcp sport {port} tcp dport {PORT} drop")
        return connections

    def heal(self) -> None:
        for number in self.numbers:
            self._nft(number, "flush chain inet cut input")


class NamespaceCluster(LocalCluster):
    """Replica processes, each in its own namespace."""

    def __init__(self, folder: Path, network: Network, settings: Mapping[str, object]) -> None:
        members = {NodeId(number): f"{address(number)}:{PORT}" for number in network.numbers}
        super().__init__(folder, members, MACHINE, {"insecure": True, **settings})
        self.network = network

    def _command(self, name: str) -> list[str]:
        machine = self.network.machine(int(name[1:]))
        return ["ip", "netns", "exec", machine, *super()._command(name)]


@asynccontextmanager
async def namespace_cluster(
    folder: Path, network: Network, settings: Mapping[str, object] = {}
) -> AsyncIterator[NamespaceCluster]:
    """Start a cluster like ``local_cluster``. Call this from the bridge's namespace."""
    cluster = NamespaceCluster(folder, network, settings)
    cluster._format()
    try:
        for name in cluster.nodes:
            cluster._spawn(name)
        await cluster.wait_until_serving(timeout_s=_FIRST_START_TIMEOUT_S)
        yield cluster
    finally:
        cluster._end_all()


def run_inside(network: Network, program: Callable[[], Awaitable[None]]) -> None:
    """Run a trio program in the bridge's namespace, in a temporary thread."""
    failures: list[BaseException] = []

    def run() -> None:
        try:
            with open(f"/run/netns/{network.bridge}") as handle:
                if _libc.setns(handle.fileno(), _CLONE_NEWNET):
                    raise OSError(ctypes.get_errno(), "setns")
            trio.run(program)
        except BaseException as error:
            failures.append(error)
        finally:
            # Threads keep their namespace, and trio would reuse them in the next test, which then could not reach any
            # node.
            THREAD_CACHE._idle_workers.clear()

    # The first start_child() creates the thread that spawns all children. Create that thread outside the namespace.
    start_child(["true"]).wait()
    thread = threading.Thread(target=run)
    thread.start()
    thread.join()
    if failures:
        raise failures[0]
