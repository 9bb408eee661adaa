"""Mutation tests: inject known bugs into a copy of ``shop_sm`` and check that each is detected.

    python -m tests.unit.shop_sm.mutants            run every mutant and print a table
    python -m tests.unit.shop_sm.mutants NAME       run one mutant and print what detected it

A mutant is one text replacement. The random histories of ``comparison`` must detect it within a few seeds, through a
difference from the model or an invariant violation. A surviving mutant shows a gap in the checks.
"""

import shutil
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

import shop_sm

SEEDS = 4
STEPS = 400


@dataclass(frozen=True)
class Mutant:
    """A mutation that replaces ``before``, which must occur exactly once in ``file``, with ``after``."""

    name: str
    file: str
    before: str
    after: str


MUTANTS = [
    Mutant("forgets to return stock", "handlers/orders.py", "records.with_free_units(product, quantity)", "product"),
    Mutant(
        "returns stock twice",
        "handlers/orders.py",
        "with_free_units(product, quantity)",
        "with_free_units(product, 2 * quantity)",
    ),
    Mutant("reserves nothing", "handlers/orders.py", "product.on_hand -= quantity", "pass"),
    Mutant("sells what is not there", "handlers/orders.py", "if quantity > product.on_hand:", "if False:"),
    Mutant(
        "sells one more than there is",
        "handlers/orders.py",
        "quantity > product.on_hand:",
        "quantity > product.on_hand + 1:",
    ),
    Mutant("takes any amount", "handlers/orders.py", "if command.amount_minor != amount_minor or", "if"),
    Mutant(
        "takes a second payment",
        "handlers/orders.py",
        "return paid(command.order, order) if is_same else AlreadyPaid(command.order, order.payment)",
        "pass",
    ),
    Mutant(
        "takes a late payment",
        "handlers/orders.py",
        "if order.status is PLACED and now_ms < order.placed_ms + order.pay_within_ms:",
        "if order.status is PLACED:",
    ),
    Mutant("expires a moment late", "handlers/expiry.py", "if due > now or", "if due >= now or"),
    Mutant("never expires", "handlers/expiry.py", "overdue.append(order_id.decode())", "pass"),
    Mutant("expires without bound", "handlers/expiry.py", "or len(overdue) == orders_max", ""),
    Mutant(
        "forgets who is due next",
        "handlers/orders.py",
        "if due < context.next_due",
        "if False and due < context.next_due",
    ),
    Mutant(
        "remembers a later due time", "handlers/orders.py", "if due < context.next_due", "if due > context.next_due"
    ),
    Mutant(
        "takes the same order twice",
        "handlers/orders.py",
        "if stored is not None:\n        return repeat_order",
        "if False:\n        return repeat_order",
    ),
    Mutant("takes another order for the same", "handlers/orders.py", "if is_same else OrderDiffers(command.order)", ""),
    Mutant("takes a sku twice", "handlers/orders.py", "if key in products:", "if False:"),
    Mutant("ignores the withdrawal", "handlers/orders.py", "if product.is_withdrawn:", "if False:"),
    Mutant(
        "ships what is not paid",
        "order_status.py",
        "(Status.PAID, Action.SHIP): Status.SHIPPED,",
        "(Status.PAID, Action.SHIP): Status.SHIPPED,\n    (Status.PLACED, Action.SHIP): Status.SHIPPED,",
    ),
    Mutant(
        "refunds without cancelling",
        "order_status.py",
        "(Status.REFUND_DUE, Action.REFUND)",
        "(Status.PAID, Action.REFUND)",
    ),
    Mutant(
        "counts cancelled money as revenue",
        "order_status.py",
        "Status.REFUND_DUE: Holding.NOWHERE",
        "Status.REFUND_DUE: Holding.SOLD",
    ),
    Mutant("leaves the old list entry", "handlers/orders.py", "state.delete(index_key(order))", "pass"),
    Mutant(
        "lists no customer's orders",
        "handlers/orders.py",
        "put(keys.customer_orders(order.customer) + position, order_id)",
        "pass",
    ),
    Mutant("numbers orders alike", "handlers/orders.py", "day.placed_count += 1", "day.placed_count = 1"),
    Mutant("forgets the day's revenue", "handlers/orders.py", "day.revenue_minor += sign * order.total_minor", "pass"),
    Mutant(
        "gives the stock of a part back each time",
        "handlers/cancellations.py",
        "if done.reference == command.reference:",
        "if False:",
    ),
    Mutant(
        "forgets the stock of a part", "handlers/cancellations.py", "HOLDING[order.status], Holding.NOWHERE", "1, 1"
    ),
    Mutant(
        "gives a whole order back after a part",
        "model/pricing.py",
        "if isinstance(order, ChargedOrder) and",
        "if False and",
    ),
    Mutant(
        "owes what was never paid",
        "handlers/cancellations.py",
        "is_paid = order.status is not Status.PLACED",
        "is_paid = True",
    ),
    Mutant("refunds a part twice", "handlers/cancellations.py", "if not done.refunded_ms:", "if True:"),
    Mutant("cancels more than there is", "handlers/cancellations.py", "if min(left) < 0:", "if False:"),
    Mutant("takes every order for a large one", "handlers/cancellations.py", "order.free_from_minor and ", ""),
    Mutant("rounds half up", "model/pricing.py", "2 * rest == PPM and whole % 2", "2 * rest == PPM"),
    Mutant(
        "taxes the sum", "model/pricing.py", "with_tax(line.price_minor * count, tax_ppm)", "line.price_minor * count"
    ),
    Mutant("takes any price", "handlers/checkout.py", "if command.total_minor not in (-1, total_minor) or", "if"),
    Mutant("takes any currency", "handlers/checkout.py", 'or command.currency not in ("", basket.currency):', ":"),
    Mutant("sells what nobody saw", "handlers/checkout.py", "if revision != product.revision:", "if False:"),
    Mutant("keeps the cart", "handlers/checkout.py", "cart.revision == command.cart and", "False and"),
    Mutant("orders a cart twice", "handlers/checkout.py", "if revision != command.cart:", "if False:"),
    Mutant(
        "fills a cart again", "handlers/checkout.py", "if command.revision not in (-1, cart.revision):", "if False:"
    ),
    Mutant("undoes unseen terms", "handlers/checkout.py", "if command.seen is not None and", "if False and"),
    Mutant(
        "withdraws what nobody saw",
        "handlers/catalogue.py",
        "if command.revision not in (-1, product.revision):",
        "if False:",
    ),
    Mutant(
        "sells again what was withdrawn",
        "handlers/catalogue.py",
        "product.is_withdrawn and command.keeps_withdrawn",
        "False",
    ),
    Mutant("sends off what was cancelled", "handlers/orders.py", "if units not in (-1, order.units):", "if False:"),
    Mutant(
        "takes back what has come back",
        "handlers/cancellations.py",
        "and command.units not in (-1, order.units)",
        "and False",
    ),
    Mutant(
        "sends the rest for nothing",
        "handlers/cancellations.py",
        "order.shipping_minor = shipping_of_rest(order, left)",
        "pass",
    ),
    Mutant(
        "makes an order dearer by cancelling",
        "model/pricing.py",
        "return min(most_minor, order.full_shipping_minor)",
        "return order.full_shipping_minor",
    ),
    Mutant("loses a cent of shipping", "model/pricing.py", "most_minor += 1", "pass"),
    Mutant("answers another request", "handlers/idempotency.py", "if cached.request == once.request", "if True"),
    Mutant("forgets a reply at once", "handlers/idempotency.py", "if context.now_ms < cached.until_ms:", "if False:"),
    Mutant("books a delivery twice", "handlers/catalogue.py", "if booked is not None:", "if False:"),
    Mutant("forgets what was received", "handlers/catalogue.py", "product.received += command.delta", "pass"),
    Mutant("gives a name twice", "handlers/catalogue.py", "if state.get(name_key) is not None:", "if False:"),
    Mutant("ignores a change of price", "handlers/catalogue.py", "product.price_minor = command.price_minor", "pass"),
]


def what_catches(mutant: Mutant) -> str | None:
    """Apply the mutant to a copy of the shop and run the histories. Return the first difference, or None."""
    with tempfile.TemporaryDirectory() as directory:
        apply_mutant(mutant, Path(directory))
        program = (
            f"import sys; sys.path.insert(0, {directory!r})\n"
            "import shop_sm\n"
            f"assert shop_sm.__file__.startswith({directory!r})\n"
            "from tests.unit.shop_sm.comparison import first_difference\n"
            f"found = (first_difference(seed, {STEPS}) for seed in range({SEEDS}))\n"
            "print(next((one for one in found if one), ''))"
        )
        run = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    if run.returncode != 0:
        return run.stderr.strip().splitlines()[-1]
    return run.stdout.strip() or None


def apply_mutant(mutant: Mutant, directory: Path) -> None:
    copy = directory / "shop_sm"
    shutil.copytree(Path(shop_sm.__file__).parent, copy, ignore=shutil.ignore_patterns("__pycache__", "data"))
    path = copy / mutant.file
    text = path.read_text()
    if text.count(mutant.before) != 1:
        raise SystemExit(f"mutant {mutant.name!r}: its text stands {text.count(mutant.before)} times in {mutant.file}")
    path.write_text(text.replace(mutant.before, mutant.after))


def main() -> None:
    chosen = [mutant for mutant in MUTANTS if not sys.argv[1:] or mutant.name in sys.argv[1:]]
    missed = 0
    for mutant in chosen:
        caught_by = what_catches(mutant)
        missed += caught_by is None
        print(f"{mutant.name:36} {'caught: ' + caught_by[:160] if caught_by else 'NOT CAUGHT'}", flush=True)
    print(f"{len(chosen) - missed} of {len(chosen)} mutants caught")
    raise SystemExit(1 if missed or not chosen else 0)


if __name__ == "__main__":
    main()
