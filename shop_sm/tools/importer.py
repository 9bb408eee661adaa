"""Load imported orders into the shop with many commands in flight, exactly once even across interruptions.

Each command's ID is derived from the import's name and a line number, so a load is safe to repeat. Lines are sent in
order within a sliding window. A repeated load finds a missing line by binary search and resumes one window earlier.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from random import Random

import anyio
import attrs

from replog.errors import ConfigError, OutcomeUnknown, Overloaded, SessionExpired, Unavailable
from shop_sm.answers import OrderAnswer
from shop_sm.client import ShopClient
from shop_sm.commands import AdjustStock, SingleCommand
from shop_sm.results import AdjustmentDiffers, RefundOwed, Refusal, SingleResult

from .cdnow_dataset import Import

OUTSTANDING = 256
WINDOW = 4_096
"""The sliding window, in lines. A line is sent only after the line this far before it was acknowledged.

A resumed load can therefore skip all lines more than a window before a missing one, whatever the earlier concurrency.
"""

BATCH = 128
RETRY_TIMEOUT_S = 60.0
REFUSALS_REPORTED_MAX = 10
_random = Random()


@attrs.define
class Progress:
    """The progress of an import.

    Attributes:
        total: The number of orders in the import.
        resumed_at: The number of orders skipped because an earlier run had loaded them.
        done: The number of orders acknowledged or skipped.
        repeats: The number of retries after cluster errors.
        refusals: The messages of the first few refusals.
        missing_lines: The line numbers of the refused orders.
    """

    total: int
    resumed_at: int = 0
    done: int = 0
    repeats: int = 0
    refusals: list[str] = attrs.Factory(list)
    missing_lines: set[int] = attrs.Factory(set)

    @property
    def refused(self) -> int:
        """The number of orders that were refused."""
        return len(self.missing_lines)


Watch = Callable[[Progress], None]


def watch_nothing(progress: Progress) -> None:
    """Ignore a progress update. This is the default callback."""


class Loader:
    """Loads one import into a shop.

    Args:
        shop: The client of the target shop.
        imported: The orders to load.
        outstanding: The number of commands in flight, at most ``WINDOW``.
        watch: A progress callback, called after every order.
    """

    def __init__(
        self, shop: ShopClient, imported: Import, *, outstanding: int = OUTSTANDING, watch: Watch = watch_nothing
    ) -> None:
        if not 0 < outstanding <= WINDOW:
            raise ValueError(f"outstanding (the number of commands in flight) must be 1 to {WINDOW}, not {outstanding}")
        self._shop = shop
        self._import = imported
        self._outstanding = outstanding
        self._watch = watch
        self.progress = Progress(total=len(imported.purchases))
        self._is_all_there = False
        self._booked: list[AdjustmentDiffers] = []
        self._begun = 0
        self._in_flight: dict[int, None] = {}
        self._window_moved = anyio.Event()

    async def load(self) -> Progress:
        """Load the catalogue and customers, then the orders, resuming where an earlier run stopped.

        Raises the replog client's error if the cluster is unavailable for ``RETRY_TIMEOUT_S`` seconds.
        """
        first = await self.first_to_send()
        if not self._is_all_there:
            await self.load_catalogue()
            await self.run_all(batches("customers", self._import.customers(), BATCH))
        self.progress.resumed_at = self.progress.done = first
        self._watch(self.progress)
        await self.run_all(
            (f"line {purchase.line}", self._import.order(purchase).commands)
            for purchase in self._import.purchases[first:]
        )
        return self.progress

    async def load_catalogue(self) -> None:
        """Create the products and their stock. If the file has grown since the last run, add the extra stock."""
        commands: Sequence[SingleCommand] = list(self._import.catalogue())
        pieces = {one.sku: one.delta for one in commands if isinstance(one, AdjustStock)}
        while commands:
            self._booked.clear()
            await self.run_all(batches("catalogue", commands, BATCH))
            more = (self._import.restock(one, pieces[one.sku]) for one in self._booked)
            commands = [one for one in more if one is not None]

    async def first_to_send(self) -> int:
        """Return the index of the order at which an interrupted import resumes.

        A binary search finds where the orders in the shop end. The interrupted run had up to ``WINDOW`` orders in
        flight, any of which may be missing, so the import resumes ``WINDOW`` orders before that point.

        Raises ``ConfigError`` if the orders to be skipped came from a different file with the same name.
        """
        purchases = self._import.purchases
        low, high = 0, len(purchases)
        other = ""
        while low < high:
            middle = (low + high) // 2
            order = await self._shop.order(self._import.order_id(purchases[middle]))
            if isinstance(order, OrderAnswer):
                low = middle + 1
                other = other or ("" if self._import.is_order(purchases[middle], order) else order.order)
            else:
                high = middle
        self._is_all_there = low == len(purchases)
        first = max(0, low - WINDOW)
        if first and other:
            name = self._import.name
            raise ConfigError(
                f"cannot resume the import: order {other} was imported from a different file that is also named "
                f"{name}; pass a different --name"
            )
        return first

    async def run_all(self, work: Iterable[tuple[str, Sequence[SingleCommand]]]) -> None:
        """Submit all batches in ``work`` in order, with up to ``outstanding`` in flight."""
        waiting = iter(work)
        async with anyio.create_task_group() as tasks:
            for _ in range(self._outstanding):
                tasks.start_soon(self._worker, waiting)

    async def _worker(self, waiting: Iterator[tuple[str, Sequence[SingleCommand]]]) -> None:
        for name, commands in waiting:
            number = self._begun
            self._begun += 1
            self._in_flight[number] = None
            while number - next(iter(self._in_flight)) >= WINDOW:
                await self._window_moved.wait()
            self._record_results(name, await self._submit_with_retries(commands))
            is_oldest = number == next(iter(self._in_flight))
            del self._in_flight[number]
            if is_oldest:
                self._window_moved.set()
                self._window_moved = anyio.Event()

    async def _submit_with_retries(self, commands: Sequence[SingleCommand]) -> list[SingleResult]:
        """Submit a batch and retry on cluster errors. The commands are idempotent, so retrying is safe."""
        give_up_at = anyio.current_time() + RETRY_TIMEOUT_S
        while True:
            try:
                return await self._shop.run_batch(commands)
            except (Unavailable, Overloaded, OutcomeUnknown, SessionExpired):
                if anyio.current_time() > give_up_at:
                    raise
            self.progress.repeats += 1
            await anyio.sleep(_random.uniform(0.02, 0.2))

    def _record_results(self, name: str, results: list[SingleResult]) -> None:
        self._booked += [result for result in results if isinstance(result, AdjustmentDiffers)]
        others = (result for result in results if not isinstance(result, AdjustmentDiffers))
        refusal = next((result for result in others if isinstance(result, Refusal | RefundOwed)), None)
        if refusal is not None and len(self.progress.refusals) < REFUSALS_REPORTED_MAX:
            self.progress.refusals.append(f"{name}: {refusal}")
        kind, _, line = name.partition(" ")
        if kind == "line":
            if refusal is not None:
                self.progress.missing_lines.add(int(line))
            self.progress.done += 1
            self._watch(self.progress)


def batches(name: str, commands: Iterable[SingleCommand], size: int) -> Iterator[tuple[str, list[SingleCommand]]]:
    """Yield the commands in batches of up to ``size``, each labelled with ``name``."""
    group: list[SingleCommand] = []
    for command in commands:
        group.append(command)
        if len(group) == size:
            yield name, group
            group = []
    if group:
        yield name, group
