"""Differential testing: apply one log with runs of orders, and with a call of ``Shop.apply`` for each command."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from itertools import count

import msgspec
import pytest
from msgspec.structs import replace

from replog.apply.applier import Applier
from replog.apply.deploys.versions import NEWEST_CLUSTER_VERSION
from replog.apply.execution.time_slice import never
from replog.apply.submission_format import Commands, FoundCluster, OpenSession
from replog.paxos.values import Batch, encode_value
from replog.state_machine import StateMachine
from replog.storage.state.interface import StateStore
from replog.storage.state.memory_store import MemoryStateStore
from shop_sm import Shop, limits
from shop_sm import commands as c
from shop_sm.handlers import order_runs
from shop_sm.handlers.orders import DAY_MS
from shop_sm.model import keys, records
from shop_sm.workload import ShopWorkload

from .shop_under_test import MONDAY_MS

SKUS = [chr(code) for code in range(ord("!"), ord("!") + 94)] + [f"s{number}" for number in range(8)]
"""They are so short that an order with too many lines is still a small value."""
LONG_SKUS = [f"{number:060d}" for number in range(20)]


class OneByOne(Shop):
    """The oracle. A subclass has no fast path."""


def _product(price_minor: int = 5, currency: str = "USD", name: str = "Thing", units: int = 10**6) -> bytes:
    return records.encode(records.Product(name, "", price_minor, currency, 1, on_hand=units, received=units))


ROWS = {keys.PRODUCT + sku.encode(): _product() for sku in [*SKUS, *LONG_SKUS, "bad\n", "gone"]} | {
    keys.PRODUCT + b"euro": _product(currency="EUR"),
    keys.PRODUCT + b"yen": _product(currency="JPY"),
    keys.PRODUCT + b"rare": _product(units=3),
    keys.PRODUCT + b"most": _product(limits.DAY_MINOR_MAX),
    keys.PRODUCT + b"cent": _product(1),
    keys.PRODUCT + b"large": _product(name="x" * 1024),
    keys.PRODUCT + b"damaged": b"\xc1",
    keys.CUSTOMER + b"bad\n": records.encode(records.Customer("Bad", 1)),
    keys.day_key(MONDAY_MS // DAY_MS, "JPY"): records.encode(
        records.DayWithGaps(0, records.new_day().by_status, gap_count=limits.DAY_ORDERS_MAX - 1)
    ),
}
"""Some of these rows would take billions of commands, or could only come from a subclass."""
OPENING = [
    *(c.RegisterCustomer(name, name) for name in ("ann", "bob", "left")),
    c.ForgetCustomer("left"),
    c.WithdrawProduct("gone"),
    c.PutProduct("dear", "Dear", limits.PRICE_MINOR_MAX, "USD"),
    c.PutProduct("dear", "Dear", limits.HIGH_PRICE_MINOR_MAX, "USD"),
    c.AdjustStock("dear", 10**6, "delivery"),
    c.PlaceOrder("first", "ann", [c.Wanted("A", 1)]),
]


class Replica:
    """A stocked shop with one session, which applies many commands in one slot."""

    def __init__(
        self,
        machine: StateMachine,
        store: StateStore | None = None,
        *,
        version: int = 4,
        cluster: int = NEWEST_CLUSTER_VERSION,
    ) -> None:
        self.store = MemoryStateStore() if store is None else store
        self.applier = Applier(machine, self.store)
        self.now_ms, self.sequence = MONDAY_MS, 1
        self.is_over: Callable[[], bool] = never
        self.apply(FoundCluster(cluster, version))
        self.open_session()
        self.submit([c.ExpireOrders(1)])
        self.store.write(ROWS)
        for command in OPENING:
            self.submit([command])

    def open_session(self) -> None:
        self.key = self.now_ms.to_bytes(16, "big")
        self.session, self.sequence = self.apply(OpenSession(self.key))[-1][1].session, 1

    def apply(self, submission: msgspec.Struct) -> list:
        value = encode_value(Batch(self.now_ms, [msgspec.msgpack.encode(submission)]))
        self.applier.begin(self.applier.applied_through + 1, value)
        while (outcomes := self.applier.run(self.is_over)) is None:
            pass
        return outcomes

    def submit(self, commands: list, kind: type[Commands] = Commands) -> tuple:
        """Apply commands or payloads in one slot. Return the outcomes, the digest and the counters."""
        payloads = [one if isinstance(one, bytes) else c.encode_command(one) for one in commands]
        first, self.sequence = self.sequence, self.sequence + len(payloads)
        outcomes, applier = self.apply(kind(self.session, first, first, payloads, self.key)), self.applier
        return outcomes, applier.digest, applier.counts() | {"apply_yields": 0}, applier.next_timer_ms


def count_steps(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Return a list that collects the number of orders that each step of a run has placed."""
    counts, step = [], order_runs.OrderRun.__call__

    def counted(run: order_runs.OrderRun, payloads: list[bytes]) -> tuple:
        replies, writes = step(run, payloads)
        counts.append(len(replies))
        return replies, writes

    monkeypatch.setattr(order_runs.OrderRun, "__call__", counted)
    return counts


def usual_orders(rng: random.Random) -> Iterator[c.PlaceOrder]:
    for number in count():
        lines = [c.Wanted(sku, rng.randint(1, 3)) for sku in rng.sample(SKUS[:6], rng.randint(1, 3))]
        yield c.PlaceOrder(f"u-{number}", rng.choice(["ann", "bob"]), lines)


def unusual_cases(orders: Iterator[c.PlaceOrder], rng: random.Random) -> list[list]:
    """Return short lists of commands on both sides of each of the fast path's conditions."""
    baskets = [[("A", quantity)] for quantity in (-1, 0, limits.QUANTITY_MAX, limits.QUANTITY_MAX + 1)]
    baskets += [[("!", 1), (sku, 1)] for sku in ("!", "", "none", "x" * 600, "bad\n", "gone", "euro", "damaged")]
    baskets += [[(sku, 1)] for sku in ("euro", "yen", "yen", "most", "large")] + [[("most", 1), ("cent", 1)]]
    baskets += [[("dear", quantity)] for quantity in (1, 140, 141, limits.QUANTITY_MAX)]
    baskets += [[(sku, 1) for sku in SKUS[:lines]] for lines in (0, limits.LINES_MAX, limits.LINES_MAX + 1)]
    baskets += [[(sku, 1) for sku in LONG_SKUS]]
    changes: list[dict] = [{"lines": [c.Wanted(*line) for line in basket]} for basket in baskets]
    changes += [{"order": name} for name in ("first", "", "a b", "é", "x" * 64, "x" * 65, "x" * 600)]
    changes += [{"customer": name} for name in ("", "nobody", "left", "bad\n", "x" * 600)]
    changes += [{"booked_day": day} for day in (-1, 100, limits.DAY_MAX + 1)]
    deadlines = -1, 0, 1, 500, limits.PAY_WITHIN_MS_MAX, limits.PAY_WITHIN_MS_MAX + 1, 2**64 - 1
    changes += [{"pay_within_ms": ms} for ms in deadlines]
    cases: list[list] = [[replace(next(orders), **change)] for change in changes]

    repeated, reused, cancelled, whole = next(orders), next(orders), next(orders), c.encode_command(next(orders))
    cases += [[repeated, repeated], [reused, replace(next(orders), order=reused.order)]]
    cases += [[cancelled, c.CancelOrder(cancelled.order)], [c.Batch([next(orders)])]]
    cases += [[replace(next(orders), lines=[c.Wanted("rare", 1)]) for _ in range(5)]]
    cases += [[c.ImportProduct(c.PutProduct("!", "Dearer", 7, "USD"))], [c.CheckOut("web", "ann", repeated.lines)]]
    cases += [[payload] for payload in (b"", whole[:-1], whole + b"\0", whole.replace(b"u-", b"\xff-"))]
    for _ in range(10):
        damaged = bytearray(c.encode_command(next(orders)))
        damaged[rng.randrange(len(damaged))] = rng.randrange(256)
        cases.append([bytes(damaged)])
    return cases


def compare(seed: int, store: StateStore | None = None, **versions: int) -> None:
    """Assert that both paths agree on a seeded log, with random ends of slots and time slices."""
    rng, cuts = random.Random(seed), random.Random(seed)
    fast, oracle = replicas = Replica(Shop(), store, **versions), Replica(OneByOne(), **versions)
    fast.is_over = lambda: cuts.random() < 0.2
    orders, workload, log = usual_orders(rng), ShopWorkload(), []
    cases = unusual_cases(orders, rng)
    rng.shuffle(cases)
    for number, case in enumerate(cases, -len(cases) // 2):
        log += [*(next(orders) for _ in range(rng.randint(3, 12))), *case]
        if number > 0:  # the first of these commands opens the feed
            log.append(workload.choose(rng, 0, number))

    def check(commands: list) -> None:
        assert fast.submit(commands) == oracle.submit(commands)

    while log:
        size = rng.randint(1, 80)
        check(log[:size])
        del log[:size]
        fast.now_ms = oracle.now_ms = fast.now_ms + rng.choice([0, 1, 700])
        if rng.random() < 0.2 and fast.applier.begin_flush():
            fast.applier.flush()
            fast.applier.end_flush()

    # An overdue deadline with: a feed that is about to wrap, an unfinished index, no index, and a padded form.
    overdue, wrapping = keys.due(1), keys.due(limits.EVENTS_KEPT - 3)
    for context in (wrapping + keys.NEVER_DUE + b"\2", b"\1", b"", bytes(8) + b"\2"):
        for replica in replicas:
            replica.store.write({keys.MOMENT: overdue + context})
        check([*(next(orders) for _ in range(6)), replace(next(orders), pay_within_ms=0)])
    for now_ms in (MONDAY_MS + DAY_MS, (limits.DAY_MAX + 1) * DAY_MS):
        for replica in replicas:
            replica.now_ms = now_ms
            replica.open_session()
        check([next(orders) for _ in range(10)])
    assert list(fast.store.scan(b"", None)) == list(oracle.store.scan(b"", None))
