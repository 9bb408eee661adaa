"""Call ``Tickets`` on a cluster of processes, and check that every node keeps each value that a client has seen."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from functools import partial
from itertools import count

import trio

import replog
from tests.polling import eventually

from .load import settled
from .ticket_service import Tickets

MACHINE = f"{Tickets.__module__}:Tickets"
CALLERS = 8
DEADLINE_S = 120.0
PATIENT = replog.ClientOptions(timeout_s=DEADLINE_S)
until = partial(eventually, deadline_s=DEADLINE_S, interval_s=0.01)


class TicketLoad:
    """Callers that issue tickets, and a reader of the values that timers have stored.

    Attributes:
        tickets: The row that each acknowledged command must have left.
        stamps: The rows of timers that the reader has seen.
    """

    def __init__(self, client: replog.Client) -> None:
        self._client = client
        self.tickets: dict[str, list[str]] = {}
        self.stamps: dict[str, list[str]] = {}
        self.is_stopping = False

    async def issue(self, caller: int) -> None:
        for number in count():
            if self.is_stopping:
                return
            name = f"{caller}-{number}"
            self.tickets[name] = [await self._client.call(Tickets.issue, name)]

    async def read_stamps(self) -> None:
        """Poll for the stamp of a new ticket, in order to see it as early as a client can."""
        for number in count():
            name = f"read-{number}"
            self.tickets[name] = [await self._client.call(Tickets.issue, name)]
            stamps = []
            while not stamps:
                stamps = await self._client.call(Tickets.stamps_of, name)
            self.stamps[name] = stamps
            if self.is_stopping:
                return

    async def goes_on(self) -> None:
        """Wait until the clients have seen more results of commands and of timers."""
        tickets_min = len(self.tickets) + 50
        stamps_min = len(self.stamps) + 2

        async def has_gone_on() -> bool:
            return len(self.tickets) >= tickets_min and len(self.stamps) >= stamps_min

        await until(has_gone_on)

    async def until_timers_have_run(self) -> None:
        async def have_run() -> bool:
            tickets, stamps = await self._client.call(Tickets.rows)
            return tickets.keys() == stamps.keys()

        await until(have_run)


@asynccontextmanager
async def checked_load(cluster: replog.LocalCluster) -> AsyncIterator[TicketLoad]:
    """Generate load during the block, and then check every node. No call may fail."""
    async with cluster.client(options=PATIENT) as client:
        load = TicketLoad(client)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(load.read_stamps)
            for caller in range(CALLERS):
                nursery.start_soon(load.issue, caller)
            await load.goes_on()
            yield load
            load.is_stopping = True
        await load.until_timers_have_run()
    await _check(cluster, load)


async def _check(cluster: replog.LocalCluster, load: TicketLoad) -> None:
    """Check that the digests agree, and that each node has exactly the values that the clients have seen."""
    statuses = await settled(cluster, *cluster.nodes)
    slot = statuses[0].applied_through
    for endpoint in cluster.endpoints:
        async with replog.connect([endpoint], options=PATIENT) as client:
            own_state = client.with_options(consistency="stale", min_slot=slot)
            tickets, stamps = await own_state.call(Tickets.rows)
        assert tickets == load.tickets
        assert {name: stamps[name] for name in load.stamps} == load.stamps
        assert {name: len(values) for name, values in stamps.items()} == dict.fromkeys(tickets, 1)


async def kill(cluster: replog.LocalCluster, names: Sequence[str]) -> None:
    """Send SIGKILL to the nodes at once, and wait until they have ended."""
    for name in names:
        cluster.kill(name)
    for name in names:
        await cluster.wait_ended(name)


async def start(cluster: replog.LocalCluster, names: Sequence[str]) -> None:
    async with trio.open_nursery() as nursery:
        for name in names:
            nursery.start_soon(cluster.start, name)
