"""The shop's data and rules. The nodes run this class, and clients import it to call its methods."""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, replace
from datetime import date, datetime, timedelta
from typing import Annotated, Literal

from msgspec import Meta

import replog
from replog.recipes import Job, Queue

PAYMENT_PERIOD = timedelta(minutes=30)
PAGE_ROWS = 20
ATTEMPTS = 50  # with the default backoff, which grows to ten minutes, they outlast an outage of six hours

# replog checks these constraints before a call enters the log.
type Name = Annotated[str, Meta(min_length=1, max_length=100)]
type Cents = Annotated[int, Meta(ge=0, le=10**9)]
type Units = Annotated[int, Meta(gt=0, le=10**6)]
type State = Literal["placed", "cancelled", "expired", "paying", "paid", "shipped", "refunding", "refunded"]


@dataclass(frozen=True)
class Product:
    name: str
    price_cents: int
    received: int = 0
    in_stock: int = 0


@dataclass(frozen=True)
class Order:
    customer: str
    units: dict[str, int]  # by SKU
    total_cents: int
    placed_at: datetime
    state: State = "placed"
    sold_on: date | None = None
    charge_key: int = 0  # the id of the job that charges the card, which is the bank's idempotency key
    tracking: str = ""


@dataclass(frozen=True)
class Sales:
    orders: int = 0
    units: int = 0
    cents: int = 0


@dataclass(frozen=True)
class Bill:
    order_id: int
    customer: str
    cents: int


@dataclass(frozen=True)
class Receipt:
    bill: Bill
    reference: str  # the bank's


@dataclass(frozen=True)
class Refund:
    order_id: int
    charge_key: int


class NotFound(replog.Rejected):
    """There is no such product or order."""


class OutOfStock(replog.Rejected):
    """The order wants more units than the shop has."""

    def __init__(self, sku: str, in_stock: int) -> None:
        super().__init__(sku, in_stock)
        self.sku = sku
        self.in_stock = in_stock


class OrderClosed(replog.Rejected):
    """The order is past the state that the call needs."""


class Shop(replog.Service):
    """Products, orders and payments."""

    products = replog.Table[str, Product]()
    orders = replog.Table[int, Order]()
    by_customer = orders.index(lambda order: order.customer)
    sales = replog.Table[date, Sales]()
    charges = Queue[Bill, str](attempts_max=ATTEMPTS, time_limit=timedelta(minutes=1))
    shipments = Queue[Bill, str](attempts_max=ATTEMPTS, time_limit=timedelta(minutes=1))
    refunds = Queue[Refund](attempts_max=ATTEMPTS, time_limit=timedelta(minutes=1))
    receipts = Queue[Receipt](attempts_max=ATTEMPTS, time_limit=timedelta(minutes=1))
    reports = Queue[str](attempts_max=ATTEMPTS, time_limit=timedelta(minutes=1))

    # --- products ---

    @replog.command
    def put_product(self, sku: Name, name: Name, price_cents: Cents) -> None:
        """Add a product, or change its name and price. Existing orders keep their total."""
        product = self.products.get(sku, Product(name, price_cents))
        self.products[sku] = replace(product, name=name, price_cents=price_cents)

    @replog.command
    def restock(self, sku: Name, units: Units) -> int:
        """Book a delivery, and return the units in stock."""
        product = self.product(sku)
        self.products[sku] = replace(product, received=product.received + units, in_stock=product.in_stock + units)
        return product.in_stock + units

    @replog.query
    def product(self, sku: Name) -> Product:
        """Return one product."""
        if (product := self.products.get(sku)) is None:
            raise NotFound(f"there is no product {sku}")
        return product

    @replog.query
    def catalogue(self, cursor: str | None = None) -> replog.Page[str, Product]:
        """Return a page of products."""
        return self.products.page(PAGE_ROWS, cursor)

    # --- orders ---

    @replog.command
    def place_order(self, customer: Name, units: Annotated[dict[Name, Units], Meta(min_length=1)]) -> int:
        """Reserve the units, by SKU, and return the order's id. The order expires unless it is paid in 30 minutes."""
        total_cents = 0
        for sku, count in units.items():
            product = self.product(sku)
            if product.in_stock < count:
                raise OutOfStock(sku, product.in_stock)  # this also undoes the reservations of the earlier lines
            self.products[sku] = replace(product, in_stock=product.in_stock - count)
            total_cents += count * product.price_cents
        order_id = next(reversed(self.orders), 0) + 1
        self.orders[order_id] = Order(customer, units, total_cents, self.now)
        self.after(PAYMENT_PERIOD, self.expire, order_id)
        return order_id

    @replog.command
    def cancel_order(self, order_id: int) -> None:
        """Cancel an unpaid order, and put its units back into stock."""
        self._put_back(self._close(order_id, "cancelled"))

    @replog.command(internal=True)
    def expire(self, order_id: int) -> None:
        """End an order whose payment is overdue. Only its timer can run this command."""
        self._put_back(self._close(order_id, "expired"))

    @replog.query
    def order(self, order_id: int) -> Order:
        """Return one order."""
        if (order := self.orders.get(order_id)) is None:
            raise NotFound(f"there is no order {order_id}")
        return order

    @replog.query
    def orders_of(self, customer: Name, cursor: str | None = None) -> replog.Page[int, Order]:
        """Return a page of a customer's orders, newest first."""
        return self.by_customer.page(PAGE_ROWS, cursor, value=customer, reverse=True)

    def _close(self, order_id: int, state: State) -> Order:
        self.cancel(self.expire, order_id)
        return self._move(order_id, "placed", state)

    def _move(self, order_id: int, expected: State, state: State) -> Order:
        order = self.order(order_id)
        if order.state != expected:
            raise OrderClosed(f"order {order_id} is {order.state}")
        self.orders[order_id] = order = replace(order, state=state)
        return order

    def _put_back(self, order: Order) -> None:
        for sku, count in order.units.items():
            product = self.products[sku]
            self.products[sku] = replace(product, in_stock=product.in_stock + count)

    # --- payment: charge, then ship; if either fails, refund ---

    @replog.command
    def pay(self, order_id: int) -> Order:
        """Count an order as sold, and have a worker charge the customer's card."""
        order = self._close(order_id, "paying")
        charge_key = self.charges.push(Bill(order_id, order.customer, order.total_cents))
        self.orders[order_id] = order = replace(order, sold_on=self.now.date(), charge_key=charge_key)
        self._count_sale(order, 1)
        return order

    @charges.on_done
    def charged(self, job: Job[Bill], reference: str) -> None:
        self._move(job.value.order_id, "paying", "paid")
        self.receipts.push(Receipt(job.value, reference))
        self.shipments.push(job.value)

    @charges.on_dead
    def charge_failed(self, job: Job[Bill]) -> None:
        self._start_refund(job.value.order_id, "paying")  # the bank may have charged the card, and its reply was lost
        self.charges.discard(job.id)  # the refund takes over, so no operator is needed

    @shipments.on_done
    def shipped(self, job: Job[Bill], tracking: str) -> None:
        order = self._move(job.value.order_id, "paid", "shipped")
        self.orders[job.value.order_id] = replace(order, tracking=tracking)

    @shipments.on_dead
    def shipping_failed(self, job: Job[Bill]) -> None:
        self._start_refund(job.value.order_id, "paid")
        self.shipments.discard(job.id)

    @refunds.on_done  # a dead refund has no handler, and waits for an operator
    def refunded(self, job: Job[Refund]) -> None:
        order = self._move(job.value.order_id, "refunding", "refunded")
        self._put_back(order)
        self._count_sale(order, -1)

    def _start_refund(self, order_id: int, expected: State) -> None:
        self.refunds.push(Refund(order_id, self._move(order_id, expected, "refunding").charge_key))

    def _count_sale(self, order: Order, sign: int) -> None:
        assert order.sold_on is not None
        day = self.sales.get(order.sold_on, Sales())
        units = sign * sum(order.units.values())
        self.sales[order.sold_on] = Sales(day.orders + sign, day.units + units, day.cents + sign * order.total_cents)

    # --- reports ---

    @replog.query
    def recent_sales(self, days: Annotated[int, Meta(gt=0, le=366)] = 7) -> dict[date, Sales]:
        """Return the sales of the latest days that had any. Days begin at midnight UTC."""
        return dict(self.sales.page(days, reverse=True).rows)

    @replog.query
    def customer_count(self) -> int:
        """Count the customers who have placed an order. This reads every order."""
        return len({order.customer for order in self.orders.values()})

    # --- invariants, which the sandbox and the simulator check after every command ---

    @replog.invariant
    def every_unit_is_in_stock_or_in_an_order(self) -> Iterator[str]:
        ordered = Counter[str]()
        for order in self.orders.values():
            if order.state not in ("cancelled", "expired", "refunded"):
                ordered.update(order.units)
        for sku, product in self.products.items():
            if not 0 <= product.in_stock == product.received - ordered[sku]:
                yield f"{sku}: received {product.received}, ordered {ordered[sku]}, in stock {product.in_stock}"

    @replog.invariant
    def sales_match_the_sold_orders(self) -> bool:
        sold = (order for order in self.orders.values() if order.sold_on and order.state != "refunded")
        return sum(order.total_cents for order in sold) == sum(day.cents for day in self.sales.values())
