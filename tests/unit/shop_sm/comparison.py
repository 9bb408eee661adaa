"""Model-based testing: check that the shop and the reference model agree on results, stock and money."""

import random
from collections.abc import Iterator

from shop_sm import commands as c
from shop_sm.answers import CartAnswer
from shop_sm.order_status import Status
from shop_sm.queries import CartQuery

from .model import ModelShop
from .shop_under_test import ShopUnderTest

SKUS = ["tea", "pot", "cup", "scone"]
CUSTOMERS = ["ann", "bob"]
OPENING = [
    *(c.PutProduct(sku, sku, 250, "USD") for sku in SKUS[:3]),
    *(c.AdjustStock(sku, 30, "opening") for sku in SKUS[:3]),
    *(c.RegisterCustomer(customer, customer.title()) for customer in CUSTOMERS[:1]),
]
ORDERS = [f"o-{number}" for number in range(60)]


def differences(shop: ShopUnderTest, model: ModelShop) -> list[str]:
    """Return the differences between the shop and the model, and any violations of the shop's invariants."""
    found = list(shop.violations())
    for sku in model.products:
        expected = (model.on_hand(sku), model.reserved(sku), model.sold(sku))
        if shop.stock(sku) != expected:
            found.append(f"stock of {sku}: {shop.stock(sku)}, expected {expected}")
    for row in shop.totals().currencies:
        orders = [order for order in model.orders.values() if order.currency == row.currency]
        by_status = [sum(order.status is status for order in orders) for status in Status]
        expected_row = (len(orders), by_status, model.revenue(row.currency), model.refund_due(row.currency))
        if (row.orders, row.by_status, row.revenue_minor, row.refund_due_minor) != expected_row:
            found.append(f"totals {row}, expected {expected_row}")
    return found + cart_differences(shop, model)


def cart_differences(shop: ShopUnderTest, model: ModelShop) -> list[str]:
    """Return a message for each cart that differs between the shop and the model."""
    found = []
    for customer in model.customers:
        cart = shop.ask(CartQuery(customer))
        assert isinstance(cart, CartAnswer), cart
        shown = {line.product.sku: line.quantity for line in cart.lines}
        if shown != model.cart(customer):
            found.append(f"cart of {customer}: {shown}, expected {model.cart(customer)}")
    return found


def step(shop: ShopUnderTest, model: ModelShop, command: c.Command) -> str | None:
    """Run ``command`` on the shop and the model. Return a message if their results differ."""
    expected = model.do(command, shop.now_ms)
    result = shop.do(command)
    if result == expected:
        return None
    return f"{command}: {result}, expected {expected}"


def random_command(rng: random.Random, model: ModelShop) -> c.Command:
    """Return a random command that is valid about half the time. Most payments have the right amount."""
    sku, order = rng.choice(SKUS), rng.choice(ORDERS)
    kind = rng.choices(range(11), weights=[2, 1, 4, 3, 24, 14, 5, 3, 6, 1, 30])[0]
    if kind == 0:
        price_minor, keeps_withdrawn = rng.choice([0, 100, 250]), rng.random() < 0.2
        return c.PutProduct(
            sku, sku.title(), price_minor, "GBP" if sku == "scone" else "USD", keeps_withdrawn=keeps_withdrawn
        )
    if kind == 1:
        return c.WithdrawProduct(sku, rng.choice([-1, 1, 2]))
    if kind == 2:
        return c.AdjustStock(sku, rng.choice([-3, 5, 20]), f"d-{rng.randrange(30)}")
    if kind == 3:
        return c.RegisterCustomer(rng.choice(CUSTOMERS), rng.choice(["Ann", "Bob"]))
    if kind == 4:
        lines = [c.Wanted(rng.choice(SKUS), rng.randrange(1, 5)) for _ in range(rng.randrange(1, 4))]
        return c.PlaceOrder(
            order, rng.choice(CUSTOMERS), lines, rng.choice([0, 0, 9_000]), rng.choice([999, 1_000, 60_000])
        )
    if kind == 5:
        known = model.orders.get(order)
        amount = known.due() if known and rng.random() < 0.9 else 1
        return c.PayOrder(
            order, amount, known.currency if known else "USD", rng.choice(["p-1", "p-2", f"p-{order}", f"p-{order}"])
        )
    if kind == 10:
        return random_purchase(rng, model, order)
    if kind == 9:
        return c.ExpireOrders(rng.choice([1, 100]))
    if kind == 6:
        return c.ShipOrder(order, rng.choice([-1, -1, 2]))
    steps = {7: c.DeliverOrder, 8: rng.choice([c.CancelOrder, c.RefundOrder])}
    return steps[kind](order)


def random_purchase(rng: random.Random, model: ModelShop, order: str) -> c.Command:
    """Return a random web command (cart, checkout or partial cancellation), possibly with an idempotency key."""
    customer, sku = rng.choice(CUSTOMERS), rng.choice(SKUS[:3])
    kind = rng.choices(range(7), weights=[4, 6, 12, 8, 1, 6, 3])[0]
    if kind == 0:
        revision = model.cart_revisions.get(customer, 0)
        seen = rng.choice([-1, -1, revision, revision - 1])
        if rng.random() < 0.5:
            return c.SetCart(customer, sku, rng.randrange(3), seen)
        return c.FillCart(customer, [c.Wanted(one, rng.randrange(3)) for one in SKUS[:2]], seen)
    if kind == 1:
        lines = [c.Wanted(one, rng.randrange(1, 5)) for one in rng.sample(SKUS[:3], rng.randrange(1, 4))]
        total = rng.choice([-1, -1, -1, 1_000])
        revision = model.cart_revisions.get(customer, 0) - (rng.random() < 0.1)
        is_whole_cart, keeps_terms = rng.random() < 0.5, rng.random() < 0.7
        currency = rng.choice(["", "", "USD", "USD", "USD", "GBP"])
        known = [model.products[one.sku].revision if one.sku in model.products else 0 for one in lines]
        seen, keeps_names = rng.choice([[], [], known, [1, 1]]), rng.random() < 0.7
        return c.CheckOut(
            order,
            customer,
            lines,
            total,
            revision,
            60_000,
            "",
            is_whole_cart,
            keeps_terms,
            currency,
            seen,
            keeps_names,
        )
    order = rng.choice(ORDERS[:12])
    known = model.orders.get(order)
    part = rng.randrange(3)
    if kind == 2:
        bought = known.placed.lines[0].sku if known else sku
        more = [c.Wanted(sku, 2)] if rng.random() < 0.2 else []
        kind_of_part = rng.choice([c.CancelLines, c.CancelLines, c.ReturnLines])
        return kind_of_part(order, f"part-{part}", [c.Wanted(bought, 1 + part), *more], tells_kinds=part > 0)
    if kind == 3:
        return c.Batch([c.RefundLines(order, f"part-{part}")] * 2)
    if kind == 6:
        return c.TryPayment(order, f"p-{part}")
    if kind == 4:
        seen = rng.choice([None, None, (0, 0, 0)])
        return c.SetTerms("USD", rng.choice([0, 70_000, 190_000, 250_001, 5_000]), rng.choice([0, 499]), 1_500, seen)
    inner = random_command(rng, model)
    if isinstance(inner, c.Batch | c.Once):
        inner = c.ExpireOrders(1)
    return c.Once(rng.choice(CUSTOMERS), f"key-{rng.randrange(12)}", rng.choice([bytes(16), b"x" * 16]), inner)


def late_payers(number: int) -> Iterator[tuple[int, c.Command]]:
    """Yield (elapsed ms, command) steps in which six orders fall due just as the last one's payment arrives.

    Random histories rarely hit this case: expiry is bounded per command, so the payment runs before its order expires.
    """
    sku = f"rush-{number}"
    yield 0, c.PutProduct(sku, "Rush", 100, "USD")
    yield 0, c.AdjustStock(sku, 8, "delivery")
    for order in range(6):
        yield 0, c.PlaceOrder(f"{sku}-{order}", "ann", [c.Wanted(sku, 1)], 0, 5_000)
    yield 5_000, c.PayOrder(f"{sku}-5", 100, "USD", "late")
    yield 0, c.ExpireOrders(1)


def returned_part(number: int) -> Iterator[tuple[int, c.Command]]:
    """Yield (elapsed ms, command) steps that cancel and refund part of a paid order, sending each twice."""
    sku, order = f"part-{number}", f"order-{number}"
    yield 0, c.PutProduct(sku, "Part", 333, "USD")
    yield 0, c.AdjustStock(sku, 5, "delivery")
    yield 0, c.PlaceOrder(order, "ann", [c.Wanted(sku, 3)], 0, 5_000)
    yield 0, c.PayOrder(order, 999, "USD", order)
    for _ in range(2):
        yield 1, c.CancelLines(order, "broken", [c.Wanted(sku, 1)])
        yield 1, c.RefundLines(order, "broken")


def order_cut_down(number: int) -> Iterator[tuple[int, c.Command]]:
    """Yield (elapsed ms, command) steps that cancel parts of an order at the free shipping threshold.

    A small order with stored product names keeps its shipping charge. The large order is paid and shipped with an
    outdated unit count, and then two clerks record the same returned item.
    """
    pot, spoon, order = f"pot-{number}", f"spoon-{number}", f"large-{number}"
    for sku, price_minor in ((pot, 1_000), (spoon, 101)):
        yield 0, c.PutProduct(sku, "Large", price_minor, "USD")
        yield 0, c.AdjustStock(sku, 7, "delivery")
    yield 0, c.SetTerms("USD", 190_000, 499, 1_500)
    yield 0, c.CheckOut(order, "ann", [c.Wanted(pot, 1), c.Wanted(spoon, 5)], pay_within_ms=5_000, keeps_terms=True)
    yield 0, c.CancelLines(order, "spoon", [c.Wanted(spoon, 1)])
    yield 0, c.CancelLines(order, "pot", [c.Wanted(pot, 1)])
    yield 0, c.CheckOut(f"small-{number}", "ann", [c.Wanted(spoon, 2)], keeps_terms=True, keeps_names=True)
    yield 0, c.CancelLines(f"small-{number}", "spoon", [c.Wanted(spoon, 1)])
    yield 0, c.PayOrder(order, 1_075, "USD", order)
    for units in (6, 4):
        yield 0, c.ShipOrder(order, units)
    for reference in ("ann", "bob"):
        yield 1, c.ReturnLines(order, reference, [c.Wanted(spoon, 1)], units=4)


def history(rng: random.Random, model: ModelShop, steps: int) -> Iterator[tuple[int, c.Command]]:
    """Yield (elapsed ms, command) steps: setup, then random commands mixed with the scripted scenarios."""
    for command in OPENING:
        yield 0, command
    for number in range(steps):
        if number % 100 == 99:
            yield from late_payers(number)
            yield from returned_part(number)
            yield from order_cut_down(number)
        command = random_command(rng, model)
        if rng.random() < 0.1:
            both = [one for one in (command, random_command(rng, model)) if not isinstance(one, c.Batch | c.Once)]
            command = c.Batch(both or [c.ExpireOrders(1)])
        pauses = [0, 1, 50, 500, 2_000, 43_200_000]
        yield rng.choices(pauses, weights=[600, 300, 120, 30, 30, 2])[0], command


def first_difference(seed: int, steps: int, version: int = 1) -> str | None:
    """Run a random history on the shop and the model. Return the first difference, or None."""
    shop, model = ShopUnderTest(version=version), ModelShop(version=version)
    for number, (ms, command) in enumerate(history(random.Random(seed), model, steps)):
        shop.wait(ms)
        found = step(shop, model, command)
        if found is None and number % 10 == 0:
            found = next(iter(differences(shop, model)), None)
        if found is not None:
            return f"seed {seed}, step {number}: {found}"
    return next(iter(differences(shop, model)), None)
