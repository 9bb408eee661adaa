"""Send many requests to the shop concurrently, and retry them while the cluster fails over."""

from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from random import Random

import anyio

from replog.errors import OutcomeUnknown, Overloaded, SessionExpired, Unavailable
from shop_sm.answers import OrderAnswer
from shop_sm.client import ShopClient
from shop_sm.commands import SingleCommand
from shop_sm.limits import BATCH_COMMANDS_MAX
from shop_sm.results import SingleResult

RETRY_TIMEOUT_S = 60.0
BATCHES_IN_FLIGHT = 4
SMALL_BATCHES_IN_FLIGHT_MAX = 20
SMALL_BATCH_S = 0.004
"""About the time that a node takes to apply 64 imported orders."""
_random = Random()


class Sender:
    """Sends idempotent commands and reads orders, with retries. ``repeats`` counts the retries.

    It raises the replog client's error if the cluster stays unavailable for ``RETRY_TIMEOUT_S`` seconds.
    """

    def __init__(self, shop: ShopClient) -> None:
        self.shop = shop
        self.repeats = 0
        self._has_reached_shop = False

    async def run(self, commands: Sequence[SingleCommand]) -> list[SingleResult]:
        return await self.retried(lambda: self.shop.run_batch(commands))

    async def orders(self, names: Sequence[str]) -> dict[str, OrderAnswer]:
        return await self.retried(lambda: self.shop.orders_by_id(names))

    async def small_batches_in_flight(self) -> int:
        """Measure the round trip to a quorum, and return how many small batches keep the cluster busy during it."""
        trips_s = []
        for _ in range(2):  # one of them may wait for other work
            began_s = anyio.current_time()
            await self.orders(["-"])
            trips_s.append(anyio.current_time() - began_s)
        return min(BATCHES_IN_FLIGHT + int(min(trips_s) / SMALL_BATCH_S), SMALL_BATCHES_IN_FLIGHT_MAX)

    async def retried[Item](self, call: Callable[[], Awaitable[Item]]) -> Item:
        """Await ``call()``, and retry it on temporary cluster errors for up to ``RETRY_TIMEOUT_S`` seconds.

        Nothing is retried until some call has succeeded, so that a wrong endpoint fails at once.
        """
        give_up_at = anyio.current_time() + RETRY_TIMEOUT_S
        while True:
            try:
                result = await call()
            except Unavailable, Overloaded, OutcomeUnknown, SessionExpired:
                if anyio.current_time() > give_up_at or not self._has_reached_shop:
                    raise
            else:
                self._has_reached_shop = True
                return result
            self.repeats += 1
            await anyio.sleep(_random.uniform(0.02, 0.2))


async def for_each[Item](
    items: Iterable[Item], act: Callable[[Item], Awaitable[None]], in_flight: int = BATCHES_IN_FLIGHT
) -> None:
    """Await ``act`` for each item, starting them in order, with up to ``in_flight`` at a time."""
    waiting = iter(items)

    async def work() -> None:
        for item in waiting:
            await act(item)

    async with anyio.create_task_group() as tasks:
        for _ in range(in_flight):
            tasks.start_soon(work)


def batches[Item](items: Iterable[Item], weight: Callable[[Item], int] = lambda _item: 1) -> Iterator[list[Item]]:
    """Group items into lists that each fit into one ``Batch``. An item of weight 2 counts as two commands."""
    group: list[Item] = []
    size = 0
    for item in items:
        group.append(item)
        size += weight(item)
        if size >= BATCH_COMMANDS_MAX:
            yield group
            group = []
            size = 0
    if group:
        yield group
