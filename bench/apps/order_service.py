"""The shop's order as a typed service, written as ``docs/guide/services.md`` teaches.

It stands for a new user's code, so it must not be tuned.

An order makes the checks of PostgreSQL's stored function, and rewrites three products. It then stores one row with two
compound indexes, and sets a timer for its expiry. Like PostgreSQL, the service keeps no daily totals.
"""

from dataclasses import dataclass, replace
from datetime import datetime, timedelta

import replog

PAY_WITHIN = timedelta(days=1)
LINES_MAX = 100


@dataclass(frozen=True)
class Product:
    name: str
    price_minor: int
    currency: str
    on_hand: int
    reserved: int = 0
    is_withdrawn: bool = False


@dataclass(frozen=True)
class Customer:
    name: str


@dataclass(frozen=True)
class Wanted:
    sku: str
    quantity: int


@dataclass(frozen=True)
class Line:
    sku: str
    quantity: int
    price_minor: int


@dataclass(frozen=True)
class Order:
    customer: str
    lines: list[Line]
    currency: str
    total_minor: int
    placed: datetime
    due: datetime
    status: str = "placed"


class OrderService(replog.Service):
    products = replog.Table[str, Product]()  # by SKU
    customers = replog.Table[str, Customer]()
    orders = replog.Table[str, Order]()
    by_customer = orders.index(lambda order: (order.customer, order.placed))
    by_status = orders.index(lambda order: (order.status, order.due))

    @replog.command
    def add_products(self, products: dict[str, Product]) -> None:
        """Add the products that are new. The others keep their stock."""
        for sku, product in products.items():
            self.products.setdefault(sku, product)

    @replog.command
    def add_customers(self, customers: dict[str, Customer]) -> None:
        self.customers.update(customers)

    @replog.command
    def place(self, order_id: str, customer: str, wanted: list[Wanted]) -> int:
        """Reserve the stock, store the order and return its total. A repeat returns the first total."""
        if earlier := self.orders.get(order_id):
            return earlier.total_minor
        if not 0 < len(wanted) <= LINES_MAX:
            raise replog.Rejected(f"an order must have 1 to {LINES_MAX} lines")
        if customer not in self.customers:
            raise replog.Rejected(f"there is no customer {customer}")
        lines = []
        currency = ""
        for item in wanted:
            product = self.products.get(item.sku)
            if product is None or product.is_withdrawn:
                raise replog.Rejected(f"{item.sku} is not for sale")
            if not 0 < item.quantity <= product.on_hand:
                raise replog.Rejected(f"cannot reserve {item.quantity} of {item.sku}")
            if currency and product.currency != currency:
                raise replog.Rejected("an order must have one currency")
            currency = product.currency
            self.products[item.sku] = replace(
                product, on_hand=product.on_hand - item.quantity, reserved=product.reserved + item.quantity
            )
            lines.append(Line(item.sku, item.quantity, product.price_minor))
        total_minor = sum(line.quantity * line.price_minor for line in lines)
        due = self.now + PAY_WITHIN
        self.orders[order_id] = Order(customer, lines, currency, total_minor, self.now, due)
        self.at(due, self.expire, order_id)
        return total_minor

    @replog.command(internal=True)
    def expire(self, order_id: str) -> None:
        """Return the stock of an order that was not paid in time."""
        order = self.orders[order_id]
        for line in order.lines:
            product = self.products[line.sku]
            self.products[line.sku] = replace(
                product, on_hand=product.on_hand + line.quantity, reserved=product.reserved - line.quantity
            )
        self.orders[order_id] = replace(order, status="expired")

    @replog.query
    def count_orders(self) -> int:
        return len(self.orders)

    @replog.query
    def reserved(self) -> dict[str, int]:
        return {sku: product.reserved for sku, product in self.products.items()}
