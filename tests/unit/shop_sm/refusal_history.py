"""Generate ``refusal_history.xz``: commands that reach every refusal of the shop, and the replies of a release.

A handler returns the first refusal that applies, so the order of its checks is part of the replicated reply. The
history therefore sends each command with every fault alone, and then with every two faults at once.

Copy this file into a checkout of commit 10206fa4 and run it there, so that the released code gives the replies. It
writes the history beside itself, and prints the digests for ``test_released_versions``:

    python -m tests.unit.shop_sm.refusal_history

No command reaches ``NOT_IMPORTED`` in ``obstacle_to_replacing``, because ``replace_order`` has checked that before.
"""

import hashlib
import itertools
import lzma
from pathlib import Path

import msgspec
from msgspec.structs import replace

from replog.state_machine import Command as LogCommand
from replog.state_machine import TimerState
from shop_sm import Shop, limits
from shop_sm import commands as c
from shop_sm.commands import ImportedLine, Wanted
from shop_sm.handlers.first_release_commands import apply_old_command
from shop_sm.model import keys, records
from shop_sm.order_status import Status
from shop_sm.results import Refusal, decode_result

from .shop_under_test import MONDAY_MS, ShopUnderTest

PATH = Path(__file__).with_name("refusal_history.xz")

FIRST_RELEASE = 0
"""Stands for the rules of the first release in place of a version of the shop."""
RULES = [(FIRST_RELEASE, 14), (1, 14), (2, 14), (3, 14), (4, 14), (4, 15)]
"""The pairs of shop version and cluster version under which the history is recorded."""

STEP_MS = 30
DAY_MS = 86_400_000
BAD_ID = "no good"
UNSTORABLE_ID = "two\nlines"
TOO_LONG = "x" * 501
HASH = "$argon2id$hash"
GOLD = [Wanted(f"gold-{number}", limits.QUANTITY_MAX) for number in range(15)]
"""These lines cost more than ``DAY_MINOR_MAX``. All but one of them cost a little less."""
NEARLY_A_DAY_MINOR = 14 * limits.QUANTITY_MAX * limits.PRICE_MINOR_MAX

Fault = dict[str, object]
"""The changes to a command's fields for which the shop refuses it."""


class History(msgspec.Struct):
    """The content of the file.

    Attributes:
        rows: The state before the first command.
        steps: Each encoded command, after the log time in milliseconds that passes before it.
        replies: The replies to the steps, for each entry of ``RULES``.
    """

    rows: dict[bytes, bytes]
    steps: list[tuple[int, bytes]] = []
    replies: dict[tuple[int, int], list[bytes]] = {}


class FirstReleaseShop(Shop):
    """Applies every command as one that the first release logged."""

    def apply(self, state: TimerState, command: LogCommand) -> bytes:
        apply_old_command(state, command.payload, command.time_ms)
        return b""


def load() -> History:
    return msgspec.msgpack.decode(lzma.decompress(PATH.read_bytes()), type=History)


def replay(history: History, version: int, cluster: int) -> tuple[list[bytes], str]:
    """Apply the history to a new shop. Return the replies, and a digest of the replies and the rows."""
    machine = FirstReleaseShop() if version == FIRST_RELEASE else Shop()
    shop = ShopUnderTest(machine, version=version, cluster=cluster)
    shop.store.write(history.rows)
    replies = []
    digest = hashlib.sha256()
    for number, (wait_ms, payload) in enumerate(history.steps, 1):
        shop.wait(wait_ms)
        reply = shop.do_bytes(payload)
        replies.append(reply)
        digest.update(reply)
        if number % 100 == 0 or number == len(history.steps):
            rows = list(shop.store.scan(b"", None))
            digest.update(msgspec.msgpack.encode(rows))
    return replies, digest.hexdigest()[:16]


def rows_at_their_limits() -> dict[bytes, bytes]:
    """Return a product and a day that have reached limits which would take millions of commands to reach."""
    sold = limits.RECEIVED_MAX
    sand = records.Product("Sand", "", 1, "USD", revision=1, sold=sold, received=sold)
    full_day = records.new_day()
    full_day.placed_count = limits.DAY_ORDERS_MAX
    full_day.revenue_minor = limits.DAY_MINOR_MAX
    return {
        keys.PRODUCT + b"sand": records.encode(sand),
        keys.day_key(MONDAY_MS // DAY_MS, "CHF"): records.encode(full_day),
    }


class Recorder:
    """Collects the steps, and checks on a shop with the newest rules that each is accepted or refused as intended."""

    def __init__(self) -> None:
        self.history = History(rows_at_their_limits())
        version, cluster = RULES[-1]
        self.shop = ShopUnderTest(version=version, cluster=cluster)
        self.shop.store.write(self.history.rows)

    def send(self, payload: bytes, wait_ms: int = STEP_MS) -> bytes:
        self.history.steps.append((wait_ms, payload))
        self.shop.wait(wait_ms)
        return self.shop.do_bytes(payload)

    def accept(self, *commands: c.Command, wait_ms: int = STEP_MS) -> None:
        for command in commands:
            result = decode_result(self.send(c.encode_command(command), wait_ms))
            assert not isinstance(result, Refusal), (command, result)

    def refuse(self, *commands: c.Command) -> None:
        for command in commands:
            result = decode_result(self.send(c.encode_command(command)))
            assert isinstance(result, Refusal), (command, result)

    def refuse_faults(self, valid: c.Command, *faults: Fault) -> None:
        """Send the variants of ``valid`` that have one or two of ``faults``, and then ``valid`` itself."""
        self.refuse(*with_faults(valid, *faults))
        self.accept(valid)


def with_faults(valid: c.Command, *faults: Fault) -> list[c.Command]:
    """Return ``valid`` with each fault, and with each two faults that change different fields."""
    variants = [replace(valid, **fault) for fault in faults]
    for one, other in itertools.combinations(faults, 2):
        if one.keys().isdisjoint(other):
            variants.append(replace(valid, **one, **other))
    return variants


def each(field: str, *values: object) -> list[Fault]:
    return [{field: value} for value in values]


def tea(quantity: int) -> list[Wanted]:
    return [Wanted("tea", quantity)]


def imported_order(name: str, **changes: object) -> c.ImportOrder:
    order = c.ImportOrder(name, "bob", [ImportedLine("tea", 4, 100)], "USD", MONDAY_MS)
    return replace(order, **changes)


def open_shop(recorder: Recorder) -> None:
    """Add the products, customers and terms that the other parts use."""
    recorder.accept(c.OpenFeed())
    products = [("tea", "USD"), ("pot", "USD"), ("old", "USD"), ("jam", "EUR"), ("old-jam", "EUR"), ("watch", "CHF")]
    for sku, currency in products:
        recorder.accept(c.PutProduct(sku, sku, 100, currency), c.AdjustStock(sku, 1_000, "delivery"))
    recorder.accept(c.WithdrawProduct("old"), c.WithdrawProduct("old-jam"))
    for line in GOLD:
        recorder.accept(c.PutProduct(line.sku, "Gold", limits.PRICE_MINOR_MAX, "GBP"))
        recorder.accept(c.AdjustStock(line.sku, 10 * line.quantity, "delivery"))
    recorder.accept(c.RegisterCustomer("ann", "Ann"), c.SignUp("ann", "Ann", HASH), c.RegisterCustomer("bob", "Bob"))
    recorder.accept(c.SignUp("gone", "Gone", HASH), c.ForgetCustomer("gone"))
    recorder.accept(c.SetTerms("USD", 0, shipping_minor=50), c.SetTerms("GBP", limits.TAX_PPM_MAX))


def envelopes(recorder: Recorder) -> None:
    invalid_text = c.encode_command(c.CancelOrder("ab")).replace(b"ab", b"\xff\xff")
    for payload in (b"", b"\xc1", invalid_text):
        recorder.send(payload)
    too_many = [c.RegisterCustomer("crowd", "Crowd")] * (limits.BATCH_COMMANDS_MAX + 1)
    recorder.refuse(c.Batch([]), c.Batch(too_many), c.Batch([*too_many, c.ForgetCustomer("bob")]))
    recorder.refuse_faults(c.ExpireOrders(), *each("orders_max", 0, limits.SWEEP_MAX + 1))
    recorder.refuse_faults(c.MarkRead("mailer", 2), {"reader": BAD_ID})
    recorder.accept(c.MarkRead("mailer", 1), c.MarkRead("mailer", 10**6))
    recorder.refuse(c.MarkRead(BAD_ID, 0))

    once = c.Once("ann", "key", b"r" * 16, c.OpenFeed())
    recorder.accept(once)
    recorder.refuse_faults(once, {"customer": BAD_ID}, {"key": BAD_ID}, *each("request", b"short", b"s" * 16))
    recorder.refuse(replace(once, request=b"s" * 16, command=c.ForgetCustomer("nobody")))
    refused = c.Once("ann", "refused", b"r" * 16, c.CancelOrder("none"))
    recorder.refuse(refused, refused)


def products(recorder: Recorder) -> None:
    product = c.PutProduct("cup", "Cup", 300, "USD")
    faults = [
        *each("sku", BAD_ID, UNSTORABLE_ID),
        *each("price_minor", -1, limits.HIGH_PRICE_MINOR_MAX + 1),
        {"picture_url": TOO_LONG},
        *each("name", "", TOO_LONG),
        *each("currency", "usd", "ZZZ"),
    ]
    recorder.refuse_faults(product, *faults)
    recorder.accept(product, c.PutProduct("yacht", "Yacht", limits.PRICE_MINOR_MAX + 1, "USD"))

    changed = replace(product, price_minor=301)
    invalid = [replace(changed, **fault) for fault in faults]
    recorder.refuse_faults(c.ChangeProduct(changed, 1), {"revision": 9}, *each("product", *invalid))
    recorder.accept(c.ChangeProduct(changed, 1))
    recorder.refuse_faults(c.WithdrawProduct("cup", 2), {"sku": "none"}, {"revision": 9})
    recorder.accept(c.WithdrawProduct("cup", 9))

    recorder.refuse_faults(
        c.AdjustStock("tea", 5, "second"),
        *each("reference", BAD_ID, "delivery"),
        *each("delta", 0, limits.ADJUSTMENT_MAX + 1, -9_999),
        {"reason": TOO_LONG},
        *each("sku", "none", "sand"),
    )
    recorder.accept(c.AdjustStock("tea", 5, "second"))

    imported = replace(product, sku="JUG 01/W")
    sand = replace(product, sku="sand")
    invalid = with_faults(imported, *faults[1:])
    recorder.refuse_faults(
        c.ImportProduct(imported, stock=5),
        *each("product", *invalid[: len(faults) - 1], sand),
        *each("stock", -1, limits.ADJUSTMENT_MAX + 1),
        {"revision": 9},
    )
    recorder.refuse(*[c.ImportProduct(one) for one in invalid])
    recorder.refuse(c.ImportProduct(sand, stock=5, revision=1))
    recorder.refuse(c.ImportProduct(replace(sand, name=""), stock=5, revision=1))


def customers(recorder: Recorder) -> None:
    faults = [*each("customer", BAD_ID, "gone", "bob"), *each("name", "", TOO_LONG, "Ann")]
    recorder.refuse_faults(c.RegisterCustomer("cat", "Cat"), *faults)
    bad_hashes = each("password_hash", "plain", HASH + TOO_LONG)
    recorder.refuse_faults(c.SignUp("dan", "Dan", HASH), *faults, {"name": "ANN"}, *bad_hashes)
    recorder.refuse(c.SignUp("ann", "DAN", HASH), c.SignUp("eve", "Bob", HASH))
    recorder.refuse_faults(c.ChangeLogin("dan", HASH), *each("customer", "bob", UNSTORABLE_ID), *bad_hashes)
    recorder.refuse_faults(c.ForgetCustomer("dan"), *each("customer", "nobody", UNSTORABLE_ID))


def carts_and_terms(recorder: Recorder) -> None:
    buyers = each("customer", "nobody", "gone")
    quantities = each("quantity", -1, limits.QUANTITY_MAX + 1)
    recorder.refuse_faults(c.SetCart("ann", "tea", 1), *buyers, *quantities, {"sku": "none"}, {"revision": 9})
    recorder.accept(c.SetCart("ann", "tea", 1, revision=9))

    beads = [Wanted(f"bead-{number}", 1) for number in range(limits.LINES_MAX)]
    recorder.accept(c.Batch([c.PutProduct(line.sku, "Bead", 1, "USD") for line in beads]))
    unknown = Wanted("none", 1)
    lines = [[*beads, unknown], [*beads, *tea(-1)], [unknown, *tea(-1)], [*beads[1:], unknown], beads]
    recorder.refuse_faults(c.FillCart("ann", tea(2)), *buyers, *each("lines", *lines), {"revision": 9})
    recorder.refuse(c.FillCart("gone", []))

    recorder.refuse_faults(
        c.SetTerms("EUR", 70_000),
        {"currency": "ZZZ"},
        *each("tax_ppm", -1, limits.TAX_PPM_MAX + 1),
        *each("shipping_minor", -1, limits.HIGH_PRICE_MINOR_MAX + 1),
        *each("free_from_minor", -1, limits.DAY_MINOR_MAX + 1),
        {"seen": (1, 2, 3)},
    )
    recorder.accept(c.SetTerms("JPY", 0, limits.PRICE_MINOR_MAX + 1))


def new_orders(recorder: Recorder) -> None:
    recorder.accept(c.PlaceOrder("taken", "bob", tea(7)), imported_order("#taken"))  # the second ID is also invalid
    too_many = tea(1) * (limits.LINES_MAX + 1)
    on_a_full_day = [Wanted("watch", 1)]
    faults = [
        *each("order", BAD_ID, "taken", "#taken"),
        *each("lines", [], too_many, tea(0), [Wanted("none", 1)], tea(9_999), GOLD, on_a_full_day),
        *each("pay_within_ms", 0, limits.PAY_WITHIN_MS_MAX + 1),
        *each("customer", "nobody", "gone"),
    ]
    order = c.PlaceOrder("new", "ann", tea(1))
    for sku, quantity in itertools.product(("none", "tea", "old", "jam", "old-jam"), (0, 1, 9_999, 10_001)):
        line = Wanted(sku, quantity)
        recorder.refuse(replace(order, lines=[*tea(1), line]))
        recorder.refuse(replace(order, lines=[line, *tea(0)]))
    recorder.refuse(replace(order, lines=[*GOLD, *tea(1)]))
    recorder.refuse_faults(order, *faults, *each("booked_day", -1, limits.DAY_MAX + 1))
    recorder.accept(order)

    checkout = c.CheckOut("bought", "ann", tea(1))
    checkout_faults = [
        {"lines": GOLD[1:]},  # too large only with tax
        {"ship_to": TOO_LONG},
        {"is_whole_cart": True, "cart": 9},
        {"total_minor": 1},
        {"currency": "JPY"},
        {"revisions": [9]},
    ]
    recorder.refuse_faults(checkout, *faults, *checkout_faults)
    recorder.accept(checkout)
    recorder.refuse_faults(checkout, {"ship_to": "Elsewhere"}, {"total_minor": 1}, {"currency": "JPY"})


def orders_in_every_status(recorder: Recorder, prefix: str) -> dict[Status, str]:
    """Add an order of three teas in each status, from which a fourth was cancelled under the reference ``used``."""
    names = {status: f"{prefix}-{status.name.lower()}" for status in Status}
    for status, name in names.items():
        pay = c.PayOrder(name, 350, "USD", name)
        steps = {
            Status.PLACED: [],
            Status.PAID: [pay],
            Status.SHIPPED: [pay, c.ShipOrder(name)],
            Status.DELIVERED: [pay, c.ShipOrder(name), c.DeliverOrder(name)],
            Status.CANCELLED: [c.CancelOrder(name)],
            Status.EXPIRED: [c.ExpireOrders(), c.ExpireOrders()],
            Status.REFUND_DUE: [pay, c.CancelOrder(name)],
            Status.REFUNDED: [pay, c.CancelOrder(name), c.RefundOrder(name)],
        }
        pay_within_ms = 2 * STEP_MS if status is Status.EXPIRED else limits.PAY_WITHIN_MS_DEFAULT
        recorder.accept(c.CheckOut(name, "ann", tea(4), pay_within_ms=pay_within_ms))
        recorder.accept(c.CancelLines(name, "used", tea(1)), *steps[status])
    return names


def payments(recorder: Recorder) -> None:
    names = orders_in_every_status(recorder, "pay")
    recorder.refuse_faults(
        c.PayOrder(names[Status.PLACED], 350, "USD", "card"),
        *each("reference", BAD_ID, names[Status.SHIPPED]),
        *each("order", "none", names[Status.PAID]),
        {"amount_minor": 1},
        {"currency": "EUR"},
    )
    recorder.accept(c.PayOrder(names[Status.EXPIRED], 350, "USD", "late"))

    recorder.accept(c.PlaceOrder("gold-1", "ann", GOLD[1:]), c.PlaceOrder("gold-2", "ann", GOLD[1:]))
    first = c.PayOrder("gold-1", NEARLY_A_DAY_MINOR, "GBP", "bank-1")
    second = c.PayOrder("gold-2", NEARLY_A_DAY_MINOR, "GBP", "bank-2")
    recorder.accept(first, first)
    recorder.refuse(second, replace(first, reference="bank-2"))
    recorder.refuse(*with_faults(second, *each("reference", BAD_ID, "bank-1"), {"amount_minor": 1}))

    recorder.accept(c.Batch([c.PlaceOrder(f"lapsed-{n}", "ann", tea(1), pay_within_ms=1) for n in range(5)]))
    recorder.accept(c.PayOrder("lapsed-4", 100, "USD", "too-late"))  # version 1 has expired only four of them

    for name in ("tried", "tried-and-cancelled"):
        attempts = [c.TryPayment(name, f"card-{number}") for number in range(limits.PAYMENTS_TRIED_MAX)]
        recorder.accept(c.PlaceOrder(name, "ann", tea(1)), c.Batch(attempts))
    recorder.accept(c.CancelOrder("tried-and-cancelled"), c.TryPayment("tried-and-cancelled", "card-0"))
    refusing = each("order", "none", names[Status.PAID], "tried", "tried-and-cancelled")
    recorder.refuse_faults(c.TryPayment("taken", "new-card"), {"reference": BAD_ID}, *refusing)


def transitions(recorder: Recorder) -> None:
    names = orders_in_every_status(recorder, "move")

    def all_but(*allowed: Status) -> list[Fault]:
        refusing = [name for status, name in names.items() if status not in allowed]
        return each("order", "none", UNSTORABLE_ID, *refusing)

    placed = names[Status.PLACED]
    addresses = each("ship_to", " \n", TOO_LONG)
    recorder.refuse_faults(c.SetAddress(placed, "Home"), *all_but(Status.PLACED, Status.PAID), *addresses)
    recorder.refuse_faults(c.RefundOrder(names[Status.REFUND_DUE]), *all_but(Status.REFUND_DUE))
    recorder.refuse_faults(c.DeliverOrder(names[Status.SHIPPED]), *all_but(Status.SHIPPED))
    recorder.refuse_faults(c.ShipOrder(names[Status.PAID], 3), *all_but(Status.PAID), {"units": 4})
    recorder.refuse_faults(c.CancelOrder(placed), *all_but(Status.PLACED))
    recorder.accept(c.SetAddress(placed, "Home"))


def cancellations(recorder: Recorder) -> None:
    names = orders_in_every_status(recorder, "part")
    placed = names[Status.PLACED]
    delivered = names[Status.DELIVERED]
    unshipped = [name for status, name in names.items() if status not in (Status.SHIPPED, Status.DELIVERED)]
    past_cancelling = [name for status, name in names.items() if status not in (Status.PLACED, Status.PAID)]

    recorder.accept(imported_order("taxed", tax_minor=1), imported_order("plain"))
    recorder.accept(c.ReturnLines("plain", "used", tea(1)))
    for name in ("worn", "worn-and-shipped"):  # no further cancellation fits, and three teas are left
        count = limits.CANCELLATIONS_MAX
        parts = [c.CancelLines(name, f"part-{number}", tea(1)) for number in range(1, count)]
        recorder.accept(c.PlaceOrder(name, "ann", tea(count + 3)))
        recorder.accept(c.CancelLines(name, "used", tea(1)), c.Batch(parts))
    recorder.accept(c.PayOrder("worn-and-shipped", 300, "USD", "worn"), c.ShipOrder("worn-and-shipped"))

    too_many = tea(1) * (limits.LINES_MAX + 1)
    not_ordered = [[Wanted("pot", 1)], [Wanted("pot", 0)]]
    duplicated = [tea(1) * 2, [*tea(1), *tea(0)]]
    invalid = [[], too_many, tea(0), *not_ordered, *duplicated]
    faults = [
        *each("reference", BAD_ID, "used"),
        *each("order", "none", "taxed", "worn", "worn-and-shipped"),
        *each("lines", *invalid, tea(4)),
    ]
    cancellation = c.CancelLines(placed, "new", tea(2))
    recorder.refuse_faults(cancellation, *faults, {"lines": tea(3)}, *each("order", *past_cancelling))
    recorder.refuse_faults(c.ReturnLines(delivered, "back", tea(2)), *faults, {"units": 9}, *each("order", *unshipped))

    # One reference for a cancellation and a return is a retry only without ``tells_kinds``.
    recorder.accept(c.ReturnLines(delivered, "used", tea(1)), c.CancelLines(delivered, "back", tea(2)))
    recorder.refuse(c.ReturnLines(delivered, "used", tea(1), tells_kinds=True))
    recorder.refuse(c.CancelLines(delivered, "back", tea(2), tells_kinds=True))
    recorder.accept(c.ReturnLines("plain", "used", tea(1), tells_kinds=True))

    recorder.accept(c.PlaceOrder("free", "ann", tea(2)), c.PayOrder("free", 200, "USD", "free"))
    recorder.accept(c.CancelLines("free", "used", tea(1)))
    unsold = [name for name in unshipped if name != names[Status.PAID]]
    recorder.accept(imported_order("imported-unpaid", status=Status.PLACED))
    refusing = each("order", "none", "taxed", "plain", "imported-unpaid", "free", "worn", *unsold)
    waiver = c.RefundShipping(names[Status.PAID], "sorry")
    recorder.refuse_faults(waiver, *each("reference", BAD_ID, "used"), *refusing)
    recorder.refuse(replace(waiver, reference="again"))
    recorder.accept(waiver, c.CancelOrder(waiver.order), waiver)

    refund = c.RefundLines(delivered, "back")
    recorder.refuse_faults(refund, *each("order", "none", placed), *each("reference", "none", "used"))
    recorder.accept(refund)

    # An order that got free shipping has a charge to waive only after a cancellation has brought the charge back.
    recorder.accept(c.SetTerms("EUR", 70_000, shipping_minor=50, free_from_minor=400))
    for name, keeps_names in (("large", False), ("large-and-named", True)):
        checkout = c.CheckOut(name, "ann", [Wanted("jam", 4)], keeps_terms=True, keeps_names=keeps_names)
        recorder.accept(checkout, c.PayOrder(name, 428, "EUR", name))
        recorder.refuse(c.RefundShipping(name, "sorry"))
        recorder.accept(c.CancelLines(name, "used", [Wanted("jam", 1)]), c.RefundShipping(name, "sorry"))


def imports(recorder: Recorder) -> None:
    too_much = limits.DAY_MINOR_MAX + 1
    line = ImportedLine("tea", 1, 100)
    line_faults = [{"sku": ""}, {"name": TOO_LONG}, {"price_minor": too_much}, {"quantity": 10**9 + 1}]
    faults = [
        {"order": UNSTORABLE_ID},
        {"customer": BAD_ID},
        *each("lines", [], *[[replace(line, **fault)] for fault in line_faults]),
        *each("placed_ms", 0, 1, (limits.DAY_MAX + 1) * DAY_MS),
        {"utc_offset_min": 24 * 60},
        {"refunded_minor": too_much},
        {"discount_minor": 9_999, "status": Status.PAID},
        {"ship_to": TOO_LONG},
        *each("currency", "ZZZ", "CHF"),
    ]
    order = imported_order("#1")
    recorder.refuse(*[replace(order, lines=[invalid]) for invalid in with_faults(line, *line_faults)])
    recorder.refuse(replace(order, lines=[replace(line, sku="")] * (limits.IMPORTED_LINES_MAX + 1)))
    day_too_large = {"currency": "GBP", "shipping_minor": NEARLY_A_DAY_MINOR}
    recorder.refuse_faults(order, *faults, day_too_large, *each("order", "taken", "taxed"))
    recorder.accept(order, c.ReplaceOrder(order))
    recorder.accept(c.ReplaceOrder(imported_order("#2", customer="newcomer")))
    recorder.refuse(replace(order, currency="EUR"))

    # Each of these orders has the obstacles to a replacement that its name lists.
    obstacles = ["address", "part", "status", "attempt", "address+part", "address+status", "part+status"]
    for changes in obstacles:
        recorder.accept(imported_order(changes, status=Status.PLACED))
        if "address" in changes:
            recorder.accept(c.SetAddress(changes, "Home"))
        if "part" in changes:
            recorder.accept(c.CancelLines(changes, "used", tea(1)))
        if "status" in changes:
            recorder.accept(c.PayOrder(changes, 300 if "part" in changes else 400, "USD", changes))
        if "attempt" in changes:
            recorder.accept(c.TryPayment(changes, "card"))
    correction = replace(order, shipping_minor=5)
    invalid = [{"customer": BAD_ID}, *each("currency", "ZZZ", "CHF"), day_too_large]
    variants = with_faults(correction, *each("order", UNSTORABLE_ID, "taken", *obstacles), *invalid)
    recorder.refuse(*[c.ReplaceOrder(variant) for variant in variants])
    recorder.accept(c.ReplaceOrder(correction), c.ReplaceOrder(imported_order("part+status", status=Status.PLACED)))


def a_day_later(recorder: Recorder) -> None:
    """Reuse an idempotency key that has expired."""
    recorder.accept(c.Once("ann", "key", b"s" * 16, c.OpenFeed()), wait_ms=limits.REPLY_KEPT_MS)


PARTS = [
    open_shop,
    envelopes,
    products,
    customers,
    carts_and_terms,
    new_orders,
    payments,
    transitions,
    cancellations,
    imports,
    a_day_later,
]


def main() -> None:
    recorder = Recorder()
    for part in PARTS:
        part(recorder)
    history = recorder.history
    for version, cluster in RULES:
        replies, digest = replay(history, version, cluster)
        history.replies[version, cluster] = replies
        print(f'({version}, {cluster}): "{digest}",')
    PATH.write_bytes(lzma.compress(msgspec.msgpack.encode(history)))


if __name__ == "__main__":
    main()
