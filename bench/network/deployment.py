"""The interface through which a trial uses replog or etcd: a key-value cluster with mutual TLS, placed in regions."""

import abc
import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import NamedTuple

from bench.child_process import Child

from .regions import Region, Regions

_POLL_S = 0.1


class Calls(NamedTuple):
    """The calls of one connection to the leader. ``get`` is linearizable, and ``scan`` is how a watch begins."""

    put: Callable[[int, bytes], Awaitable[object]]
    get: Callable[[int], Awaitable[bytes | None]]
    scan: Callable[[], Awaitable[list[bytes]]]


class Deployment(abc.ABC):
    """A cluster whose nodes n1, n2 and so on are in ``places``. They end with this process.

    Args:
        folder: The directory for the data and the logs. The certificates are in its parent.
    """

    def __init__(self, regions: Regions, places: Sequence[Region], folder: Path) -> None:
        self.regions = regions
        self.folder = folder
        self._places = {f"n{number}": region for number, region in enumerate(places, 1)}
        self._children: dict[str, Child] = {}
        self.expected_term: object = None

    def address(self, node: str, base_port: int = 7100) -> str:
        return f"{self._places[node].ip}:{base_port + int(node[1:])}"

    def _spawn(self, node: str, *words: object) -> None:
        command = self.regions.command(self._places[node], *words)
        self._children[node] = Child(command, log_path=self.folder / f"{node}.log")

    def _has_logged(self, node: str, text: str) -> bool:
        return text in (self.folder / f"{node}.log").read_text()

    async def pause(self) -> None:
        """Wait between two polls. Raise ``ChildFailed`` if a node has ended."""
        for child in self._children.values():
            child.check_running()
        await asyncio.sleep(_POLL_S)

    @abc.abstractmethod
    async def start(self) -> None:
        """Start the nodes, and wait until n1 leads."""

    @abc.abstractmethod
    async def term(self) -> object:
        """Return a value that every election changes. A new member may change it too."""

    @abc.abstractmethod
    async def join(self, node: str, region: Region) -> None:
        """Add a member that needs a snapshot, and wait until its process has started up."""

    @abc.abstractmethod
    def has_installed_snapshot(self, node: str) -> bool:
        """Return whether the node has logged the end of a snapshot transfer."""

    @abc.abstractmethod
    def connect(self) -> AbstractAsyncContextManager[Calls]:
        """Connect to n1 from the region of the calling thread."""

    @abc.abstractmethod
    async def read_at(self, node: str, keys: Sequence[int]) -> list[bytes | None] | None:
        """Return the values in the node's own state, or None if it does not answer."""
