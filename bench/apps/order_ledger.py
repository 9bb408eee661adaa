"""Random shop orders, and the totals that a system must have after it has placed them."""

import random
import time
import uuid
from collections import Counter
from typing import NamedTuple

from bench.errors import WrongResult
from bench.load.workloads import CUSTOMERS, ORDER_LINES, PRODUCTS, customer_id, price_minor, sku

_BASKETS = 20_000
"""The baskets are drawn in advance, because the load generator shares the CPU with the servers."""


class Basket(NamedTuple):
    """One unit of each of some products. The SKUs ascend, so that a system that locks rows cannot deadlock."""

    customer: str
    skus: list[str]
    total_minor: int


class ShopTotals(NamedTuple):
    """The number of orders in a shop, and the reserved units by SKU."""

    orders: int
    reserved: Counter[str]


class OrderLedger:
    """Issues orders for a shop that had the totals ``before``. Each must be placed exactly once."""

    def __init__(self, before: ShopTotals) -> None:
        self._before = before
        self._run = time.time_ns() // 1_000_000
        rng = random.Random(0)
        self._baskets = [_basket(rng) for _ in range(_BASKETS)]
        self.issued = 0

    def next_order(self) -> tuple[str, Basket]:
        """Return the id and the content of a new order. The ids ascend."""
        self.issued += 1
        return f"{self._run}-{self.issued:09d}", self._baskets[self.issued % _BASKETS]

    def verify(self, found: ShopTotals) -> None:
        """Raise ``WrongResult`` unless the totals grew by exactly the issued orders."""
        if found.orders != (orders := self._before.orders + self.issued):
            raise WrongResult(f"the shop has {found.orders:,} orders instead of {orders:,}")
        baskets = (self._baskets[number % _BASKETS] for number in range(1, self.issued + 1))
        reserved = self._before.reserved + Counter(one for basket in baskets for one in basket.skus)
        for one in reserved.keys() | found.reserved.keys():
            if found.reserved[one] != reserved[one]:
                raise WrongResult(f"{one} has {found.reserved[one]:,} reserved units instead of {reserved[one]:,}")


class GrownOrderLedger(OrderLedger):
    """Issues orders with random ids, for any of ``customers`` customers."""

    def __init__(self, before: ShopTotals, customers: int) -> None:
        super().__init__(before)
        self._customers = customers

    def next_order(self) -> tuple[str, Basket]:
        _, (_, skus, total_minor) = super().next_order()
        return str(uuid.uuid4()), Basket(customer_id(random.randrange(self._customers)), skus, total_minor)


def check_total(order: str, basket: Basket, total_minor: int) -> None:
    """Raise ``WrongResult`` unless an order was charged at the catalogue's prices."""
    if total_minor != basket.total_minor:
        raise WrongResult(f"order {order} costs {total_minor} instead of {basket.total_minor}")


def _basket(rng: random.Random) -> Basket:
    products = sorted(rng.sample(range(PRODUCTS), ORDER_LINES))
    customer = customer_id(rng.randrange(CUSTOMERS))
    skus = list(map(sku, products))
    return Basket(customer, skus, sum(map(price_minor, products)))
