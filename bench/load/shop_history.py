"""The seeded commands that make a lived-in shop: one that has sold for three years.

Most orders are delivered, some are cancelled or refunded, and a tenth are unpaid. One customer has placed 1% of them.
The catalogue, the customers and the best seller's stock ledger grow with the number of orders.
"""

import itertools
from collections.abc import Iterator
from random import Random

from shop_sm import commands
from shop_sm.commands import SingleCommand, Wanted
from shop_sm.limits import BATCH_COMMANDS_MAX, PAY_WITHIN_MS_MAX

DAYS = 3 * 365
ORDERS_PER_PRODUCT = 20
ORDERS_PER_CUSTOMER = 10
ORDERS_PER_DELIVERY = 500
PENDING_REFUNDS = 30
CURRENCY = "EUR"
PRICE_MINOR = 1_250
BEST_SELLER = "sku-000000"
RARE_WORD = "samovar"
"""Only the name of the last product has this word."""
REGULAR = "c-000000"
"""The id of the customer with 1% of the orders."""
REGULAR_LOGIN = "customer000000@example.org"
MERCHANT = "merchant"
_ORDERS_WITH_EVENTS = 200


def order_id(number: int) -> str:
    return f"o-{number:08}"


def history(orders: int, today: int, password_hash: str, *, unpaid_share: float = 0.1) -> Iterator[commands.Batch]:
    """Yield the shop's commands in batches, which must be applied in order. None of them is refused.

    Args:
        today: The day of the last order, in days since 1970.
        password_hash: The password hash of every login.
    """
    skus = [f"sku-{number:06}" for number in range(max(3, orders // ORDERS_PER_PRODUCT))]
    customers = [f"c-{number:06}" for number in range(max(2, orders // ORDERS_PER_CUSTOMER))]
    steps: Iterator[SingleCommand] = itertools.chain(
        _catalogue(skus, orders // ORDERS_PER_DELIVERY),
        [commands.SignUp(MERCHANT, MERCHANT, password_hash, is_merchant=True)],
        (commands.SignUp(one, f"customer{one[2:]}@example.org", password_hash) for one in customers),
        _sales(orders, today, skus, customers[1:], unpaid_share),
    )
    while batch := list(itertools.islice(steps, BATCH_COMMANDS_MAX)):
        yield commands.Batch(batch)


def _catalogue(skus: list[str], deliveries: int) -> Iterator[SingleCommand]:
    yield commands.SetTerms(CURRENCY, 190_000, 490)
    for sku in skus:
        yield commands.PutProduct(sku, f"Fine {RARE_WORD if sku == skus[-1] else 'tea'}", PRICE_MINOR, CURRENCY)
        yield commands.AdjustStock(sku, 10**8, "opening")
    for number in range(deliveries):
        yield commands.AdjustStock(BEST_SELLER, 100, f"delivery-{number}")


def _sales(orders: int, today: int, skus: list[str], others: list[str], unpaid_share: float) -> Iterator[SingleCommand]:
    random = Random(1)
    owed = set(random.sample(range(orders), min(orders, PENDING_REFUNDS)))
    for number in range(orders):
        order = order_id(number)
        later = orders - 1 - number
        if number == max(0, orders - _ORDERS_WITH_EVENTS):
            yield commands.OpenFeed()
        lines = [Wanted(sku, 2) for sku in random.sample(skus, random.randint(1, 3))]
        customer = random.choice(others) if number % 100 else REGULAR
        yield commands.PlaceOrder(order, customer, lines, today - later * DAYS // orders, PAY_WITHIN_MS_MAX)
        if number in owed:  # a web process would refund a card payment by itself
            yield _payment(order, lines, f"transfer-{number}")
            if number % 2:
                yield commands.CancelOrder(order)
            else:
                yield from (commands.ShipOrder(order), commands.DeliverOrder(order))
                yield commands.ReturnLines(order, "return", [Wanted(lines[0].sku, 1)])
        elif random.random() >= unpaid_share:
            yield commands.SetAddress(order, f"{customer[2:]} Harbour Street, 20457 Hamburg")
            yield from _later_steps(order, lines, random.random(), later / orders)


def _later_steps(order: str, lines: list[Wanted], draw: float, age: float) -> list[SingleCommand]:
    """Return what happened to a placed order. ``age`` is 0 for the newest order and almost 1 for the oldest."""
    payment = _payment(order, lines, f"{order}~1")
    if draw < 0.02:
        return [commands.CancelOrder(order)]
    if draw < 0.04:
        return [payment, commands.CancelOrder(order), commands.RefundOrder(order)]
    steps: list[SingleCommand] = [payment, commands.ShipOrder(order), commands.DeliverOrder(order)]
    if age < 0.015:
        return steps[:1]
    if age < 0.03:
        return steps[:2]
    return steps


def _payment(order: str, lines: list[Wanted], reference: str) -> commands.PayOrder:
    return commands.PayOrder(order, PRICE_MINOR * sum(line.quantity for line in lines), CURRENCY, reference)
