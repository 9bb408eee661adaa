"""Version 4 of the state machine: the index of unpaid orders, its migration, paced expiry, and subclasses."""

import random
from datetime import timedelta

import pytest
from msgspec.structs import replace

from replog.apply.deploys.versions import NEWEST_CLUSTER_VERSION
from replog.apply.submission_format import ActivateCluster, ActivateMachine, MigrateStep
from replog.state_machine import Command, StateMachine, StateView, TimerState
from shop_sm import Shop
from shop_sm import commands as c
from shop_sm import queries as q
from shop_sm import results as r
from shop_sm.limits import EXPIRED_PER_TIMER_MAX, EXPIRY_PAUSE_MS
from shop_sm.model import keys, records
from shop_sm.model.context import INDEX_COMPLETE, load_context
from shop_sm.order_status import Status
from shop_sm.workload import ShopWorkload

from .comparison import first_difference
from .shop_under_test import ShopUnderTest, stocked_shop
from .test_version_2 import HASH, OLD, Store, place


class OwnVersion4(Shop, version=4):
    pass


class ChildOfOwnVersion4(OwnVersion4):
    pass


class Inheriting(Shop, min_version=2):
    pass


class Versioned(StateMachine, version=4):
    pass


class VersionOfMixin(Versioned, Shop):
    pass


class VersionOfShop(type("Unversioned", (StateMachine,), {}), Shop, Versioned):
    pass


class Adopting(Shop, version=5):
    def shop_version_at(self, version: int) -> int:
        return 4 if version >= 5 else min(version, 3)


class Delegating(StateMachine, version=4):
    def __init__(self, shop: Shop) -> None:
        self.shop = shop

    def apply(self, state: TimerState, command: Command) -> bytes:
        return self.shop.apply(state, command)

    def query(self, view: StateView, request: bytes) -> bytes:
        return self.shop.query(view, request)


def rows(shop: ShopUnderTest, prefix: bytes = b"") -> dict[bytes, bytes]:
    return dict(shop.store.scan(prefix, keys.past(prefix) if prefix else None))


def activate(shop: ShopUnderTest, version: int) -> None:
    shop.apply(ActivateCluster(NEWEST_CLUSTER_VERSION))
    shop.apply(ActivateMachine(version, 1))
    assert shop.applier.versions.machine == version


def migrate_one_step(shop: ShopUnderTest) -> bool:
    """Run the next step of the migration, and return whether there was one."""
    versions = shop.applier.versions
    if versions.migration is not None:
        assert not versions.migration.error
        shop.apply(MigrateStep(versions.machine, versions.migration.steps))
    return versions.migration is not None


def listed(shop: ShopUnderTest, status: Status | None) -> list[str]:
    found, cursor = [], b""
    while True:
        page = shop.ask(q.OrdersQuery(status, "", cursor, 1))
        found += [order.order for order in page.orders]
        if not (cursor := page.next_cursor):
            return found


def sorted_records(shop: ShopUnderTest, status: Status | None) -> list[str]:
    orders = {key[1:].decode(): records.decode_order(value) for key, value in rows(shop, keys.ORDER).items()}
    names = [name for name, order in orders.items() if status in (None, order.status)]
    return sorted(names, key=lambda name: orders[name].position, reverse=True)


def random_command(rng: random.Random) -> c.Command:
    name, day = f"o-{rng.randrange(60)}", rng.randrange(19_000, 19_004)
    status = rng.choice([Status.PLACED, Status.PLACED, Status.DELIVERED])
    imported = c.ImportOrder(name, "ann", [c.ImportedLine("tea", 1, 250)], "USD", day * 86_400_000, status=status)
    placed = c.PlaceOrder(name, "ann", [c.Wanted("tea", 1)], day, rng.randrange(1, 2_000))
    others = [imported, c.ReplaceOrder(imported), c.PayOrder(name, 250, "USD", name), c.CancelOrder(name)]
    return rng.choice([placed, placed, placed, *others, c.SignUp(name, name.upper(), HASH)])


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(9))
def test_the_lists_are_right_at_every_step_of_a_migration(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("accounts", "unpaid_index"):
        monkeypatch.setattr(f"shop_sm.handlers.{module}.MIGRATED_PER_STEP_MAX", 2)
    rng, shop = random.Random(seed), stocked_shop(version=1 + seed % 3)
    shop.do(c.AdjustStock("tea", 100, "more"))

    def work(count: int) -> None:
        for _ in range(count):
            shop.wait(10)
            shop.do(random_command(rng))
        for status in (None, Status.PLACED):
            assert listed(shop, status) == sorted_records(shop, status)
        assert shop.violations() == []

    work(50)
    activate(shop, 4)
    work(5)
    while migrate_one_step(shop):
        work(5)
    work(50)
    assert load_context(rows(shop), 0).unpaid_index == INDEX_COMPLETE
    assert len(rows(shop, keys.LOGIN_NAME)) == len(rows(shop, keys.LOGIN)) > 2


def test_new_orders_cannot_outrun_the_migration(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shop_sm.handlers.unpaid_index.MIGRATED_PER_STEP_MAX", 1)
    shop = stocked_shop(version=3)
    shop.do(place("old"))
    activate(shop, 4)
    for step in range(2):
        assert migrate_one_step(shop)
        shop.do(c.Batch([place(f"o-{step}-{number}") for number in range(3)]))
    assert not migrate_one_step(shop)


def test_a_new_shop_lists_orders_without_reading_all_unpaid_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr("shop_sm.handlers.order_search.sorted_unpaid")
    shop = stocked_shop(version=4)
    shop.do(c.Batch([place("o-1", 9_000), place("o-2")]))
    assert listed(shop, None) == ["o-2", "o-1"]


@pytest.mark.parametrize("value", [None, b"o-2"])
def test_a_missing_or_wrong_index_entry_is_a_violation(value: bytes | None) -> None:
    shop = stocked_shop(version=4)
    shop.do(c.Batch([place("o-1"), place("o-2")]))
    shop.store.write({min(rows(shop, keys.PLACED_ORDER)): value})
    assert len(shop.violations()) == (2 if value else 1)


@pytest.mark.slow
def test_a_backlog_expires_one_batch_per_slot() -> None:
    store = Store(4)
    store.do(c.Batch([place(f"o-{number}") for number in range(2 * EXPIRED_PER_TIMER_MAX + 1)]))
    store.do(place("later", 1_001 + 2 * EXPIRY_PAUSE_MS))
    left = []
    for ms in (1_000, EXPIRY_PAUSE_MS, EXPIRY_PAUSE_MS, 1):
        store.sandbox.advance(timedelta(milliseconds=ms))
        left.append(store.totals("USD").by_status[Status.PLACED])
    assert left == [EXPIRED_PER_TIMER_MAX + 2, 2, 1, 0]


@pytest.mark.slow
def test_the_old_commands_match_the_model() -> None:
    assert first_difference(0, 300, version=4) is None


@pytest.mark.slow
@pytest.mark.parametrize(
    ("machine", "version", "rules"),
    [
        (OwnVersion4, 4, 3),
        (ChildOfOwnVersion4, 4, 3),
        (Adopting, 4, 3),
        (Adopting, 5, 4),
        (Inheriting, 4, 4),
        (VersionOfMixin, 4, 3),
        (VersionOfShop, 4, 4),
    ],
)
def test_a_subclass_gets_the_rules_that_its_version_stands_for(machine: type[Shop], version: int, rules: int) -> None:
    def outcome(machine: Shop, version: int) -> object:
        shop, rng, replies = ShopUnderTest(machine, version=2), random.Random(1), []
        for number in range(1, 120):
            if number == 20:
                activate(shop, version)
            migrate_one_step(shop)
            shop.wait(30)
            replies.append(shop.do(ShopWorkload().choose(rng, 0, number)))
        return replies, shop.do(c.ForgetCustomer("c-0")), rows(shop)

    assert outcome(machine(), version) == outcome(Shop(), rules)


@pytest.mark.parametrize("version", [1, 2, 3])
def test_an_earlier_version_does_not_know_the_new_command(version: int) -> None:
    shop, command = stocked_shop(version), c.ForgetCustomer("ann")
    before = rows(shop)
    for wrapped in (command, c.Batch([place("o-1"), command]), c.Once("ann", "k", bytes(16), command)):
        assert r.explained(wrapped, shop.do(wrapped)) == r.NeedsUpgrade(4)
    assert rows(shop) == before


@pytest.mark.parametrize("first", [c.RegisterCustomer("ann", "Ann"), replace(OLD, customer="")])
def test_a_delegating_class_keeps_its_own_version_4_when_the_shop_is_upgraded(first: c.Command) -> None:
    def outcome(upgraded: Shop) -> object:
        shop = ShopUnderTest(machine := Delegating(OwnVersion4()), version=4)
        shop.do(first)
        machine.shop = upgraded
        shop.do(c.Batch([c.PutProduct("tea", "Tea", 1, "USD"), c.AdjustStock("tea", 999, "d")]))
        shop.do(c.Batch([place(f"o-{number}") for number in range(EXPIRED_PER_TIMER_MAX + 1)]))
        shop.wait(5_000)
        return shop.do(c.ForgetCustomer("ann")), rows(shop)

    assert outcome(Shop()) == outcome(OwnVersion4())
