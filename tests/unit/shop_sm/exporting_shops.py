"""Models of a merchant's old shop, its warehouse and its exports. They know nothing of the new shop's books."""

import csv
import datetime
import io
import random
from collections import Counter
from collections.abc import Iterator, Sequence
from zoneinfo import ZoneInfo

import attrs

MINUTE_MS = 60_000
DAY_MS = 86_400_000
PRICES_MINOR = {"mug": 1_000, "cup": 450, "jug": 2_390, "tin": 799, "pot": 3_500, "lid": 150}
SHIPPING_MINOR = 490
CUSTOM = "gift wrap"


@attrs.define
class Line:
    """An order line. ``written_sku`` is what the export shows."""

    sku: str
    written_sku: str
    units: int
    price_minor: int
    left_ms: int = 0
    refunded_units: int = 0


@attrs.define
class Order:
    """An order whose ``state`` is pending, on hold, paid, failed, cancelled or refunded."""

    number: int
    placed_ms: int
    lines: list[Line]
    coupons: list[str]
    state: str
    paid_ms: int = 0
    closed_ms: int = 0
    modified_ms: int = 0
    refunded_minor: int = 0

    @property
    def goods_minor(self) -> int:
        return sum(line.units * line.price_minor for line in self.lines)

    @property
    def discount_minor(self) -> int:
        return 50 * len(self.coupons)

    @property
    def tax_minor(self) -> int:
        return (self.goods_minor - self.discount_minor + SHIPPING_MINOR) // 10

    @property
    def total_minor(self) -> int:
        return self.goods_minor - self.discount_minor + SHIPPING_MINOR + self.tax_minor

    @property
    def waiting(self) -> list[Line]:
        is_open = self.state in ("pending", "on hold", "paid")
        return [line for line in self.lines if is_open and not line.left_ms]

    @property
    def left_ms(self) -> int:
        """When the last parcel left, or 0 if one has not."""
        times_ms = [line.left_ms for line in self.lines]
        return max(times_ms) if all(times_ms) else 0


def amount(minor: int) -> str:
    return f"{minor // 100}.{minor % 100:02}"


def csv_text(rows: list[dict[str, object]]) -> str:
    text = io.StringIO()
    writer = csv.DictWriter(text, rows[0])
    writer.writeheader()
    writer.writerows(rows)
    return text.getvalue()


class OldShop:
    """A shop that keeps selling. ``oddness`` is the probability of each unusual event."""

    def __init__(self, rng: random.Random, zone: str, oddness: float) -> None:
        self.rng = rng
        self.zone = ZoneInfo(zone)
        self.oddness = oddness
        self.lines_max = 2
        self.shelves = dict.fromkeys(PRICES_MINOR, 400)
        self.unknown_units: Counter[str] = Counter()  # what has left the shelves without this shop's knowledge
        self.orders: list[Order] = []

    def is_odd(self) -> bool:
        return self.rng.random() < self.oddness

    def free(self, sku: str, states: tuple[str, ...] = ("pending", "on hold", "paid")) -> int:
        """Return the units on the shelves that no order in one of ``states`` needs."""
        lines = (line for order in self.orders if order.state in states for line in order.waiting)
        return self.shelves[sku] - sum(line.units for line in lines if line.sku == sku)

    def figure(self, sku: str) -> int:
        """Return the stock that this shop shows."""
        return self.free(sku) + self.unknown_units[sku]

    def is_exported(self, order: Order) -> bool:
        return True

    def name_of(self, order: Order) -> str:
        return str(order.number)

    def revenue_minor(self) -> int:
        return sum(order.total_minor - order.refunded_minor for order in self.orders if order.state == "paid")

    def step(self, now_ms: int) -> None:
        """Take an order, and work on some of the last month's."""
        for order in self.orders:
            if now_ms - order.placed_ms < 30 * DAY_MS and self.rng.random() < 0.3:
                before = attrs.astuple(order)
                self._advance(order, now_ms)
                if attrs.astuple(order) != before:
                    order.modified_ms = now_ms
        self.place(now_ms)

    def pay(self, order: Order, now_ms: int) -> None:
        order.state = "paid"
        order.paid_ms = now_ms
        order.modified_ms = now_ms

    def place(self, now_ms: int, *, is_odd: bool = False) -> None:
        rng = self.rng
        lines = []
        for sku in rng.sample(sorted(PRICES_MINOR), rng.randint(1, self.lines_max)):
            written_sku = rng.choice([sku.upper(), ""]) if self.is_odd() else sku
            lines.append(Line(sku, written_sku, rng.randint(1, 3), PRICES_MINOR[sku]))
        if self.is_odd():
            lines.append(Line(CUSTOM, "", 1, 300))
        coupons = ["spring", "friend"][: rng.choice([0, 0, 0, 1, 2])]
        state = rng.choice(["pending", "on hold", "failed"]) if is_odd or self.is_odd() or self.is_odd() else "paid"
        order = Order(1_001 + len(self.orders), now_ms, lines, coupons, state, modified_ms=now_ms)
        order.paid_ms = now_ms if state == "paid" else 0
        order.closed_ms = now_ms if state == "failed" else 0
        self.orders.append(order)

    def _advance(self, order: Order, now_ms: int) -> None:
        is_untouched = order.waiting == order.lines and not order.refunded_minor
        if order.state in ("pending", "on hold") and self.rng.random() < 0.6:
            self.pay(order, now_ms)
        elif order.state == "pending" and self.rng.random() < 0.3:
            order.state = "on hold"
        elif order.state in ("pending", "on hold"):
            order.state = self.rng.choice(["cancelled", "failed"])
            order.closed_ms = now_ms
        elif order.state != "paid":
            return
        elif is_untouched and self.is_odd():
            self._refund_all(order, now_ms)
        elif order.waiting and not order.refunded_minor and self.is_odd():
            order.refunded_minor = SHIPPING_MINOR
        elif order.waiting:
            self._ship(order, now_ms)
        elif not order.refunded_minor and self.is_odd() and self.rng.random() < 0.2:
            self._take_back(order)

    def _refund_all(self, order: Order, now_ms: int) -> None:
        order.state = "refunded"
        order.closed_ms = now_ms
        order.refunded_minor = order.total_minor
        for line in order.lines:
            line.refunded_units = line.units

    def _ship(self, order: Order, now_ms: int) -> None:
        for line in self.parcel(order):
            line.left_ms = now_ms
            if line.sku in self.shelves:
                self.shelves[line.sku] -= line.units

    def parcel(self, order: Order) -> list[Line]:
        return order.waiting

    def _take_back(self, order: Order) -> None:
        """Refund one unit, which comes back or is broken."""
        line = order.lines[0]
        line.refunded_units = 1
        order.refunded_minor = line.price_minor
        self.shelves[line.sku] += self.rng.randint(0, 1)

    def time_text(self, at_ms: int, form: str) -> str:
        return datetime.datetime.fromtimestamp(at_ms // 1_000, self.zone).strftime(form) if at_ms else ""

    def export_products(self) -> str:
        raise NotImplementedError

    def export_orders(self) -> str:
        orders = filter(self.is_exported, reversed(self.orders))
        return csv_text([row for order in orders for row in self.rows_of(order)])

    def rows_of(self, order: Order) -> Iterator[dict[str, object]]:
        raise NotImplementedError


class Shopify(OldShop):
    """Subtracts each order at once, writes times with their zone, and may ship an order in parts."""

    def name_of(self, order: Order) -> str:
        return f"#{order.number}"

    def parcel(self, order: Order) -> list[Line]:
        return order.waiting[:1] if self.is_odd() else order.waiting

    def export_products(self) -> str:
        rows: list[dict[str, object]] = [
            {
                "Handle": sku,
                "Title": sku.title(),
                "Published": "true",
                "Option1 Name": "Title",
                "Option1 Value": "Default Title",
                "Variant SKU": sku,
                "Variant Grams": 30 * number,
                "Variant Inventory Tracker": "shopify",
                "Variant Inventory Qty": self.figure(sku),
                "Variant Price": amount(price_minor),
                "Variant Compare At Price": amount(price_minor + 100) if number % 2 else "",
                "Variant Requires Shipping": "true",
                "Variant Taxable": "true" if number % 2 else "false",
                "Image Position": 1,
                "Gift Card": "false",
                "Cost per item": "1.10",
                "Included / International": "true" if number % 3 else "false",
                "Price / International": amount(price_minor + 200),
                "Status": "active",
            }
            for number, (sku, price_minor) in enumerate(PRICES_MINOR.items())
        ]
        return csv_text(rows)

    def rows_of(self, order: Order) -> Iterator[dict[str, object]]:
        form = "%Y-%m-%d %H:%M:%S %z"
        unpaid = {"pending": "pending", "on hold": "authorized", "failed": "voided", "cancelled": "voided"}
        paid = "partially_refunded" if order.refunded_minor else "paid"
        has_parcel = any(line.left_ms for line in order.lines)
        first_row = {
            "Financial Status": "refunded" if order.state == "refunded" else unpaid.get(order.state, paid),
            "Paid at": self.time_text(order.paid_ms, form),
            "Fulfillment Status": "fulfilled" if order.left_ms else "partial" if has_parcel else "unfulfilled",
            "Fulfilled at": self.time_text(order.left_ms, form),
            "Accepts Marketing": "yes" if order.number % 2 else "no",
            "Currency": "EUR",
            "Subtotal": amount(order.goods_minor - order.discount_minor),
            "Shipping": amount(SHIPPING_MINOR),
            "Taxes": amount(order.tax_minor),
            "Total": amount(order.total_minor),
            "Discount Code": ", ".join(order.coupons),
            "Discount Amount": amount(order.discount_minor),
            "Shipping Name": f"Buyer {order.number}",
            "Shipping Address1": f"{order.number} High Street",
            "Cancelled at": self.time_text(order.closed_ms, form),
            "Refunded Amount": amount(order.refunded_minor),
            "Outstanding Balance": amount(order.total_minor if order.state in ("pending", "on hold") else 0),
            "Id": 5_000_000_000 + order.number,
            "Tax 1 Value": amount(order.tax_minor),
        }
        for line in order.lines:
            yield {
                "Name": self.name_of(order),
                "Email": f"buyer{order.number % 7}@example.test",
                **(first_row if line is order.lines[0] else dict.fromkeys(first_row, "")),
                "Created at": self.time_text(order.placed_ms, form),
                "Lineitem quantity": line.units,
                "Lineitem name": line.sku.title(),
                "Lineitem price": amount(line.price_minor),
                "Lineitem sku": line.written_sku,
                "Lineitem requires shipping": "true" if line.sku != CUSTOM else "false",
                "Lineitem fulfillment status": "fulfilled" if line.left_ms else "pending",
            }


class WooCommerce(OldShop):
    """Subtracts no pending order, and writes local minutes. By default, its orders have none of the ``DATES``."""

    DATES = ("Paid Date", "Completed Date", "Modification Date")
    date_columns: Sequence[str] = ()
    has_default_columns = False
    """The plugin's default columns have the discount with its tax too, and prices after the coupons."""
    has_default_statuses = False
    """The plugin's default selection has no closed orders."""

    def figure(self, sku: str) -> int:
        return self.free(sku, ("on hold", "paid")) + self.unknown_units[sku]

    def is_exported(self, order: Order) -> bool:
        return order.state in ("pending", "on hold", "paid") or not self.has_default_statuses

    def item_cost_minor(self, order: Order, line: Line) -> int:
        if not self.has_default_columns:
            return line.price_minor
        return round(line.price_minor * (1 - order.discount_minor / order.goods_minor))

    def export_products(self) -> str:
        rows: list[dict[str, object]] = [
            {
                "ID": 10 + number,
                "Type": "simple",
                "SKU": sku,
                "Name": sku.title(),
                "Published": 1,
                "Is featured?": number % 2,
                "Visibility in catalog": "visible",
                "In stock?": 1,
                "Stock": self.figure(sku),
                "Low stock amount": 5,
                "Sold individually?": number % 2,
                "Weight (kg)": "0.35",
                "Sale price": "",
                "Regular price": amount(price_minor),
                "Download limit": -1,
                "Parent": "",
                "Position": number % 2,
                "Attribute 1 visible": number % 2,
                "Meta: _wc_cog_cost": "1.10",
            }
            for number, (sku, price_minor) in enumerate(PRICES_MINOR.items())
        ]
        return csv_text(rows)

    def rows_of(self, order: Order) -> Iterator[dict[str, object]]:
        form = "%Y-%m-%d %H:%M"
        statuses = {"pending": "Pending payment", "paid": "Completed" if order.left_ms else "Processing"}
        times_ms = dict(zip(self.DATES, (order.paid_ms, order.left_ms, order.modified_ms), strict=True))
        with_tax = {"Cart Discount Amount(inc. tax)": amount(order.discount_minor * 11 // 10)}
        for item, line in enumerate(order.lines, 1):
            for coupon in order.coupons or [""]:
                yield {
                    "Order Number": order.number,
                    "Order Status": statuses.get(order.state, order.state.capitalize()),
                    "Order Date": self.time_text(order.placed_ms, form),
                    **{header: self.time_text(times_ms[header], form) for header in self.date_columns},
                    "Customer Note": "",
                    "Postcode (Billing)": 10_115,
                    "Email (Billing)": f"buyer{order.number % 7}@example.test",
                    "Phone (Billing)": 5_550_100 + order.number,
                    "First Name (Shipping)": "Buyer",
                    "Last Name (Shipping)": order.number,
                    "Address 1&2 (Shipping)": f"{order.number} High Street",
                    "Payment Method Title": "Card",
                    "Cart Discount Amount": amount(order.discount_minor),
                    **(with_tax if self.has_default_columns else {}),
                    "Order Subtotal Amount": amount(order.goods_minor),
                    "Shipping Method Title": "Flat rate",
                    "Order Shipping Amount": amount(SHIPPING_MINOR),
                    "Order Refund Amount": amount(order.refunded_minor),
                    "Order Total Amount": amount(order.total_minor),
                    "Order Total Tax Amount": amount(order.tax_minor),
                    "SKU": line.written_sku,
                    "Item #": item,
                    "Item Name": line.sku.title(),
                    "Quantity (- Refund)": line.units - line.refunded_units,
                    "Item Cost": amount(self.item_cost_minor(order, line)),
                    "Coupon Code": coupon,
                    "Discount Amount": "0.50" if coupon else "",
                    "Discount Amount Tax": "0.05" if coupon else "",
                }
