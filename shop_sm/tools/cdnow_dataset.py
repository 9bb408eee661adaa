"""Parse the CDNOW order data set and derive a catalogue that reproduces its totals exactly.

The files give each order's number of CDs and total price, but no products. The derived catalogue has one product for
each price in cents. An order of ``units`` CDs for ``cents`` consists of

    units - cents % units   items at the price  cents // units
            cents % units   items at the price  cents // units + 1

which is one line, or two if the total does not divide evenly. Units and amounts are exact without rounding. A free
order uses a product with price 0. The initial stock is exactly what the file sells, so an order that was applied twice
would cause another to be refused, and all stock is 0 after the last order.

Order IDs consist of the file name and the line number, not the content: 215 lines of the master file occur more than
once and are distinct orders.
"""

from __future__ import annotations

import codecs
import datetime
import importlib.resources
import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from decimal import Decimal
from pathlib import Path

import attrs

from shop_sm.answers import OrderAnswer
from shop_sm.commands import AdjustStock, Batch, PayOrder, PlaceOrder, PutProduct, RegisterCustomer, Wanted
from shop_sm.limits import DAY_MAX
from shop_sm.results import AdjustmentDiffers

CURRENCY = "USD"
EPOCH = datetime.date(1970, 1, 1)
LAST_DAY = EPOCH + datetime.timedelta(days=DAY_MAX)
LINE = re.compile(r"(\d{1,8})(?: +\d{1,8})? +(\d{8}) +(\d{1,5}) +(\d{1,7}\.\d\d)")
HEADER = ["customer_id", "date", "number_of_cds", "dollar_value"]


class FileError(ValueError):
    """A CDNOW file cannot be parsed. The message names the offending line."""


@attrs.frozen
class Purchase:
    """One order, parsed from one line of a CDNOW file.

    Attributes:
        line: The line number, starting at 1.
        day: The order date, in days since 1970-01-01.
    """

    line: int
    customer: str
    day: int
    units: int
    cents: int


@attrs.frozen
class KnownTotals:
    """Order, customer, unit and revenue totals, used to compare a file with the shop's state."""

    orders: int
    customers: int
    units: int
    revenue_minor: int


SAMPLE_TOTALS = KnownTotals(orders=6_919, customers=2_357, units=16_479, revenue_minor=24_409_194)
MASTER_TOTALS = KnownTotals(orders=69_659, customers=23_570, units=167_881, revenue_minor=250_031_563)


@contextmanager
def sample_file() -> Iterator[Path]:
    """Yield the path of the CDNOW sample file that is bundled with this package."""
    with importlib.resources.as_file(importlib.resources.files("shop_sm") / "data" / "cdnow_sample.txt") as path:
        yield path


def read_purchases(path: Path) -> list[Purchase]:
    """Read all orders of a CDNOW sample or master file. Raises ``FileError`` for an invalid line or no orders."""
    purchases = []
    for number, line in enumerate(_text(path).splitlines(), start=1):
        if line.strip() and line.split() != HEADER:
            purchases.append(parse_line(line, number))
    if not purchases:
        raise FileError("the file contains no orders; check that it is complete")
    return purchases


def _text(path: Path) -> str:
    data = path.read_bytes()
    if data.startswith((codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        raise FileError("the file begins with a byte order mark; save it as plain ASCII text without one")
    try:
        return data.decode("ascii")
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise FileError(f"line {line} contains a non-ASCII byte: 0x{data[error.start]:02x}") from None


def parse_line(line: str, number: int) -> Purchase:
    match = LINE.fullmatch(line.strip())
    if match is None:
        raise FileError(
            f"line {number} is not an order: {line.strip()[:80]!r}; expected customer, date (yyyymmdd), number of CDs "
            "and dollar value, as in CDNOW's master or sample file"
        )
    customer, date, units, dollars = match.groups()
    try:
        day = (datetime.datetime.strptime(date, "%Y%m%d").date() - EPOCH).days
    except ValueError:
        raise FileError(f"line {number} has an invalid date: {date}; expected yyyymmdd") from None
    if not 0 < day <= DAY_MAX:
        raise FileError(f"line {number} is dated {date}; the date must be from 1970-01-02 to {LAST_DAY}")
    if int(units) == 0:
        raise FileError(f"line {number} orders no CD; the quantity must be at least 1")
    return Purchase(number, customer, day, int(units), int(Decimal(dollars) * 100))


def totals_of(purchases: Iterable[Purchase]) -> KnownTotals:
    """Compute the totals that the shop must report after these purchases are loaded."""
    orders = units = cents = 0
    customers: dict[str, None] = {}
    for purchase in purchases:
        orders += 1
        units += purchase.units
        cents += purchase.cents
        customers[purchase.customer] = None
    return KnownTotals(orders=orders, customers=len(customers), units=units, revenue_minor=cents)


@attrs.frozen
class Import:
    """Converts a file's purchases into shop commands. ``name`` is the prefix of the generated order IDs and SKUs."""

    name: str
    purchases: list[Purchase]

    def catalogue(self) -> Iterator[PutProduct | AdjustStock]:
        """Yield the commands that create one product per price and stock exactly the units that the file sells."""
        pieces: dict[int, int] = {}
        for purchase in self.purchases:
            for price, quantity in split_price(purchase):
                pieces[price] = pieces.get(price, 0) + quantity
        for price in sorted(pieces):
            yield PutProduct(self.sku(price), f"CD at {price // 100}.{price % 100:02} dollars", price, CURRENCY)
            yield AdjustStock(self.sku(price), pieces[price], self.name)

    def restock(self, booked: AdjustmentDiffers, pieces: int) -> AdjustStock | None:
        """Return the stock adjustment that raises a product's imported units to ``pieces``, or None if it has enough.

        This is needed when the file has grown since an earlier import. The adjustment's reference (its idempotency key)
        includes the number of units imported so far, so it is never applied twice.
        """
        before = booked.reference.removeprefix(self.name).removeprefix("-")
        there = int(before or 0) + booked.delta
        return AdjustStock(booked.sku, pieces - there, f"{self.name}-{there}") if there < pieces else None

    def customers(self) -> Iterator[RegisterCustomer]:
        """Yield a command that registers each customer in the file, in order of first purchase.

        A customer gets the same ID from CDNOW's sample file as from its complete (master) file.
        """
        for customer in dict.fromkeys(purchase.customer for purchase in self.purchases):
            yield RegisterCustomer(customer_id(customer), f"CDNOW customer {customer}")

    def order(self, purchase: Purchase) -> Batch:
        """Return a batch that places and pays an order in one log entry, so no imported order stays unpaid."""
        order_id = self.order_id(purchase)
        lines = [Wanted(self.sku(price), quantity) for price, quantity in split_price(purchase)]
        return Batch(
            [
                PlaceOrder(order_id, customer_id(purchase.customer), lines, booked_day=purchase.day),
                PayOrder(order_id, purchase.cents, CURRENCY, order_id),
            ]
        )

    def is_order(self, purchase: Purchase, order: OrderAnswer) -> bool:
        """Return whether ``order`` was created from ``purchase``, regardless of its current status."""
        lines = [(self.sku(price), quantity) for price, quantity in split_price(purchase)]
        made = (customer_id(purchase.customer), purchase.day, lines)
        return made == (order.customer, order.booked_day, [(line.sku, line.quantity) for line in order.lines])

    def order_id(self, purchase: Purchase) -> str:
        return f"{self.name}-{purchase.line:07}"

    def sku(self, price: int) -> str:
        return f"{self.name}-{price:07}"


def customer_id(customer: str) -> str:
    return f"cdnow-{customer}"


def split_price(purchase: Purchase) -> list[tuple[int, int]]:
    """Split a purchase into one or two (price in cents, quantity) pairs that add up to its exact total."""
    price, rest = divmod(purchase.cents, purchase.units)
    parts = [(price, purchase.units - rest), (price + 1, rest)]
    return [(price, quantity) for price, quantity in parts if quantity]
