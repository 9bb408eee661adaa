"""Helpers that connect a CLI command to the shop or to individual replicas."""

import math
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing, asynccontextmanager

import anyio

import replog
from replog.errors import CommandFailed, ConfigError, Refused
from shop_sm.client import ShopClient, UnexpectedAnswer
from shop_sm.replicas import other_machine
from shop_sm.tools.replica_audit import FULL_AUDIT
lazy from replog.client import ask_cluster, connect

PROBE_INTERVAL_S = 0.5


@asynccontextmanager
async def open_shop(endpoints: Sequence[str], timeout_s: float) -> AsyncIterator[ShopClient]:
    async with connect(endpoints, name="shop") as log:
        try:
            yield ShopClient(log, timeout_s=timeout_s)
        except (CommandFailed, Refused, UnexpectedAnswer) as error:
            if machine := await other_machine(log, timeout_s):
                raise Refused(
                    f"this cluster runs the state machine {machine}, which is not the shop. "
                    "Pass the shop's addresses with --endpoints, or stop that cluster and start one with shop_sm:Shop."
                ) from error
            raise


def with_shop[Outcome](
    endpoints: Sequence[str], timeout_s: float, act: Callable[[ShopClient], Awaitable[Outcome]]
) -> Outcome:
    """Connect to the shop, run ``act`` in a new event loop and return its result."""

    async def run() -> Outcome:
        async with open_shop(endpoints, timeout_s) as shop:
            return await act(shop)

    return anyio.run(run, backend="trio")


async def collect[Outcome](items: AsyncGenerator[Outcome], limit: int) -> tuple[list[Outcome], bool]:
    """Return the first ``limit`` items of a paged listing, and whether there are more.

    Raises ``ConfigError`` if ``limit`` is less than 1 or the shop rejects the query.
    """
    if limit < 1:
        raise ConfigError(f"--limit must be 1 or more, not {limit}")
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
    """Sends stale reads to one replica and never fails over. Implements ``tools.replica_audit.ReplicaReader``."""

    def __init__(self, address: str, name: str, timeout_s: float) -> None:
        self.name = name
        self.address = address
        self._timeout_s = timeout_s

    async def read(self, request: bytes) -> tuple[bytes, int]:
        """Run a query and return the reply with the replica's last applied slot. Raises ``Unavailable``."""
        if request == FULL_AUDIT:
            answer = await self._read_while_alive(request)
        else:
            answer = await replog.ask_query(self.address, request, timeout=self._timeout_s)
        return answer.reply, answer.applied_through

    async def _read_while_alive(self, request: bytes) -> replog.Answer:
        """Wait for a long query for as long as the node answers each status request within the timeout."""

        async def probe() -> None:
            while True:
                await anyio.sleep(PROBE_INTERVAL_S)
                await replog.ask_status(self.address, timeout=self._timeout_s)

        try:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(probe)
                answer = await replog.ask_query(self.address, request, timeout=math.inf)
                tasks.cancel_scope.cancel()
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None
        return answer


async def all_replicas(endpoints: Sequence[str], timeout_s: float) -> tuple[list[LogReplica], dict[str, str]]:
    """Discover all members through ``endpoints``. Return the reachable ones, and an error by address for the others.

    Witnesses (voters that run no state machine) are omitted. Raises ``Unavailable`` if no node responds.
    """
    statuses = await ask_cluster(endpoints, timeout=timeout_s)
    newest = max(statuses.values(), key=lambda status: status.membership_version)
    found = {status.node: address for address, status in statuses.items()}
    names = [name for name in (*newest.voters, *newest.learners) if name not in newest.witnesses]
    silent = [name for name in names if name not in found]
    return (
        [LogReplica(found[name], name, timeout_s) for name in names if name in found],
        {newest.members.get(name, name): f"{name} does not answer; run `replog status`" for name in silent},
    )
