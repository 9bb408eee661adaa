"""From a command's options to an open shop: one event loop, one client, one call."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing, asynccontextmanager
from typing import TypeVar

import anyio

import replog
from replog.errors import ConfigError
from shop_sm.client import ShopClient
from shop_sm.replicas import CheckedLog

Outcome = TypeVar("Outcome")


@asynccontextmanager
async def open_shop(endpoints: Sequence[str], timeout_s: float) -> AsyncIterator[ShopClient]:
    from replog.client import connect

    async with connect(endpoints, name="shop") as log:
        yield ShopClient(CheckedLog(log), timeout_s=timeout_s)


def with_shop(endpoints: Sequence[str], timeout_s: float, act: Callable[[ShopClient], Awaitable[Outcome]]) -> Outcome:
    """Runs ``act`` with an open shop and waits for it."""

    async def run() -> Outcome:
        async with open_shop(endpoints, timeout_s) as shop:
            return await act(shop)

    return anyio.run(run, backend="trio")


async def collect(items: AsyncGenerator[Outcome, None], limit: int) -> tuple[list[Outcome], bool]:
    """The first ``limit`` of a paged list, and whether there are more.

    Raises ``ConfigError`` for no limit at all, and for what can't be listed.
    """
    if limit < 1:
        raise ConfigError(f"--limit is {limit}; write 1 or more")
    found: list[Outcome] = []
    async with aclosing(items):
        try:
            async for item in items:
                if len(found) == limit:
                    return found, True
                found.append(item)
        except ValueError as error:
            raise ConfigError(str(error)) from None
    return found, False


class LogReplica:
    """Stale reads of one replica, and of no other however slow it is; satisfies ``auditing.ReplicaReader``."""

    def __init__(self, address: str, name: str, timeout_s: float) -> None:
        self.name = name
        self.address = address
        self._timeout_s = timeout_s

    async def read(self, request: bytes) -> tuple[bytes, int]:
        """The answer, and the slot the replica had applied through when it gave it. Raises ``Unavailable``."""
        answer = await replog.ask_query(self.address, request, timeout=self._timeout_s)
        return answer.reply, answer.applied_through


async def all_replicas(endpoints: Sequence[str], timeout_s: float) -> tuple[list[LogReplica], dict[str, str]]:
    """Those of the cluster's members that answer, whichever of them are named, and why the others do not, by address.

    Witnesses are left out: they have no state. Raises ``Unavailable`` if nobody answers.
    """
    from replog.client import ask_cluster

    statuses = await ask_cluster(endpoints, timeout=timeout_s)
    newest = max(statuses.values(), key=lambda status: status.membership_version)
    found = {status.node: address for address, status in statuses.items()}
    names = [name for name in (*newest.voters, *newest.learners) if name not in newest.witnesses]
    silent = [name for name in names if name not in found]
    return (
        [LogReplica(found[name], name, timeout_s) for name in names if name in found],
        {newest.members.get(name, name): f"{name} does not answer; `replog status` says why" for name in silent},
    )
