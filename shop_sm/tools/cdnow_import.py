"""Load a CDNOW file into the shop with many commands in flight, exactly once even across interruptions.

An order's ID is the import's name and its line number. The loader therefore compares every line with the shop before
it writes, and writes nothing if a line was edited, inserted or removed since an earlier load.
"""

from collections.abc import Callable, Iterable, Sequence

import attrs

from shop_sm.answers import OrderAnswer
from shop_sm.client import ShopClient
from shop_sm.commands import AdjustStock, DeliverOrder, ShipOrder, SingleCommand, WithdrawProduct
from shop_sm.model.validation import WAS_FORGOTTEN
from shop_sm.order_status import Status
from shop_sm.results import AdjustmentDiffers, CustomerDiffers, RefundOwed, Refusal

from .cdnow_dataset import Import, Purchase
from .concurrent_requests import Sender, batches, for_each
from .csv_files.import_diagnostics import LineMessages
from .order_import import Tally

OUTSTANDING = 256
OUTSTANDING_MAX = 4_096
REFUSALS_REPORTED_MAX = 10
LINES_CHECKED_PAST_END = 100
"""A file that lost a header or blank lines has moved up, so its orders may be stored under later line numbers."""


@attrs.define
class Progress:
    """The progress of a load.

    Attributes:
        total: The number of orders in the file.
        resumed_at: The number of orders that an earlier run had loaded.
        done: The number of orders acknowledged or skipped.
        repeats: The number of retries after cluster errors.
        refusals: The messages of the first few refusals.
        refused: The number of orders that were refused.
        differences: The lines that differ from the shop. If there are any, nothing was written.
    """

    total: int
    resumed_at: int = 0
    done: int = 0
    repeats: int = 0
    refusals: list[str] = attrs.Factory(list)
    refused: int = 0
    differences: LineMessages = attrs.Factory(LineMessages)


class Loader:
    """Loads one file into a shop.

    Args:
        shop: The client of the target shop.
        imported: The orders to load.
        outstanding: The number of orders in flight.
        watch: A progress callback, called after every order.
        as_history: Import the orders as delivered history if the shop is at version 2. Otherwise, and to continue a
            load that began that way, create products and stock, and place and pay each order.
    """

    def __init__(
        self,
        shop: ShopClient,
        imported: Import,
        *,
        outstanding: int = OUTSTANDING,
        watch: Callable[[Progress], None] = lambda _progress: None,
        as_history: bool = False,
    ) -> None:
        if not 0 < outstanding <= OUTSTANDING_MAX:
            raise ValueError(f"outstanding must be 1 to {OUTSTANDING_MAX}, not {outstanding}")
        self._sender = Sender(shop)
        self._import = imported
        self._outstanding = outstanding
        self._watch = watch
        self._as_history = as_history
        self.progress = Progress(total=len(imported.purchases))

    async def load(self) -> Progress:
        """Load the orders that the shop lacks. Raises the replog client's error if the cluster stays unavailable."""
        progress = self.progress
        missing = await self._compare()
        progress.resumed_at = progress.done = progress.total - len(missing)
        if missing and not progress.differences.count:
            if self._as_history:
                self._as_history = await self._sender.retried(self._sender.shop.has_version_2)
            if not self._as_history:
                await self._load_catalogue()
            await self._run_all("customers", self._import.customers())
            self._watch(progress)
            await for_each(missing, self._load_order, self._outstanding)
        progress.repeats = self._sender.repeats
        return progress

    async def mark_delivered(self) -> None:
        """Mark the file's paid orders as delivered, and withdraw the products created for them."""
        steps: list[SingleCommand] = []
        skus: dict[str, None] = {}

        def collect(_line: int, order: OrderAnswer) -> None:
            if order.imported_status is None:
                skus.update(dict.fromkeys(line.sku for line in order.lines))
                if order.status is Status.PAID:
                    steps.extend([ShipOrder(order.order), DeliverOrder(order.order)])

        await self._visit(collect)
        for batch in batches([*steps, *map(WithdrawProduct, skus)]):
            await self._sender.run(batch)  # a step is refused only if it was repeated, or the order has just changed

    async def read_back(self) -> Tally:
        """Read this file's orders back from the shop, and return their totals."""
        tally = Tally()
        await self._visit(lambda _line, order: tally.add(order))
        return tally

    async def _visit(self, visit: Callable[[int, OrderAnswer], None]) -> None:
        """Call ``visit`` with each of this file's orders in the shop, and its line number."""

        async def read(lines: list[int]) -> None:
            names = {self._import.order_id(line): line for line in lines}
            for name, order in (await self._sender.orders(list(names))).items():
                visit(names[name], order)

        await for_each(batches(range(1, self._import.purchases[-1].line + LINES_CHECKED_PAST_END)), read)

    async def _compare(self) -> list[Purchase]:
        """Record the lines that differ from the shop, and return the purchases that the shop lacks."""
        missing = {purchase.line: purchase for purchase in self._import.purchases}

        def compare(line: int, order: OrderAnswer) -> None:
            self._as_history = self._as_history and order.imported_status is not None
            if difference := self._import.difference(missing.pop(line, None), order):
                self.progress.differences.add(line, difference)

        await self._visit(compare)
        return list(missing.values())

    async def _load_catalogue(self) -> None:
        """Create the products and their stock. If the file has grown since the last run, add the extra stock."""
        commands: Sequence[SingleCommand] = list(self._import.catalogue())
        pieces = {one.sku: one.delta for one in commands if isinstance(one, AdjustStock)}
        while commands:
            more = [self._import.restock(one, pieces[one.sku]) for one in await self._run_all("catalogue", commands)]
            commands = [one for one in more if one is not None]

    async def _run_all(self, what: str, commands: Iterable[SingleCommand]) -> list[AdjustmentDiffers]:
        """Submit commands in batches and report refusals.

        Return the refusals of stock adjustments whose reference an earlier load already used with different content.
        """
        booked: list[AdjustmentDiffers] = []

        async def run(batch: list[SingleCommand]) -> None:
            for result in await self._sender.run(batch):
                exists = isinstance(result, CustomerDiffers) or result == WAS_FORGOTTEN
                if isinstance(result, AdjustmentDiffers):
                    booked.append(result)
                elif isinstance(result, Refusal) and not (self._as_history and exists):
                    self._report(what, result)

        await for_each(batches(commands), run)
        return booked

    async def _load_order(self, purchase: Purchase) -> None:
        commands = [self._import.history(purchase)] if self._as_history else self._import.order(purchase).commands
        refusal = next((one for one in await self._sender.run(commands) if isinstance(one, Refusal | RefundOwed)), None)
        if refusal is not None:
            self._report(f"line {purchase.line}", refusal)
            self.progress.refused += 1
        self.progress.done += 1
        self._watch(self.progress)

    def _report(self, what: str, refusal: Refusal | RefundOwed) -> None:
        if len(self.progress.refusals) < REFUSALS_REPORTED_MAX:
            self.progress.refusals.append(f"{what}: {refusal}")
