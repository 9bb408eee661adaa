"""Scans, pages and counts agree with a dict: in queries, after a command's own writes, and at each migration step.

Set ``TABLE_SEEDS`` for a larger run.
"""

import os
from contextlib import closing, suppress
from random import Random
from typing import Any

import attrs
import pytest

import replog
from replog import testing
from replog.apply.submission_format import ActivateMachine, MigrateStep
from replog.service.calls.method_lookup import method_of
from replog.service.versions import migration
from replog.storage.state.lmdb_store import LmdbStateStore
from replog.storage.state.memory_store import MemoryStateStore

SEEDS = int(os.environ.get("TABLE_SEEDS", "2"))
Key = tuple[str, int]
Writes = list[tuple[Key, tuple[str, int] | None]]
Row = tuple[str, int]
Read = tuple[list[tuple[Key, Row]], list[tuple[Key, Row]], str | None, int, int]
Options = dict[str, Any]


@attrs.frozen
class Old:
    state: str
    cents: int

    @property
    def price(self):
        return self.cents // 100


@attrs.frozen
class Order:
    state: str
    price: int
    notes: list[str] = attrs.Factory(list)


def up(old):
    return Order(old.state, old.price)


def down(order):
    return Old(order.state, 100 * order.price)


def as_tuples(pairs):
    return [(key, (order.state, order.price)) for key, order in pairs]


class Methods:
    def stored_page(self, source, bounds, paging, step):
        where = (lambda order: order.price % step == 0) if step else None
        return getattr(self, source).page(**bounds, **paging, where=where)

    @replog.command
    def write(self, writes: Writes) -> None:
        for key, row in writes:
            self.orders.pop(key, None) if row is None else self.orders.update({key: self.new_row(Order(*row))})

    @replog.query
    def read(self, source: str, bounds: Options, paging: Options, step: int) -> Read:
        rows, page = getattr(self, source), self.stored_page(source, bounds, paging, step)
        scan = (rows.find if "value" in bounds else rows.scan)(**bounds, reverse=paging["reverse"])
        return as_tuples(scan), as_tuples(page.rows), page.cursor, rows.count(**bounds), len(self.orders)

    @replog.command
    def write_and_read(
        self, writes: Writes, undone: Writes, source: str, bounds: Options, paging: Options, step: int
    ) -> Read:
        self.write(writes)
        with suppress(KeyError), self.atomic():
            self.write(undone)
            raise KeyError(len(self.orders))
        return self.read(source, bounds, paging, step)


class First(Methods, replog.Service):
    orders = replog.Table[Key, Old]()
    by_state = orders.index(lambda order: order.state)
    by_price = orders.index(lambda key, order: (key[0], order.price))
    new_row = staticmethod(down)

    @replog.query
    def page(self, source: str, bounds: Options, paging: Options, step: int) -> replog.Page[Key, Old]:
        return self.stored_page(source, bounds, paging, step)


class NewMethods(Methods):
    new_row = staticmethod(lambda order: order)

    @replog.query
    def page(self, source: str, bounds: Options, paging: Options, step: int) -> replog.Page[Key, Order]:
        return self.stored_page(source, bounds, paging, step)


class Added(NewMethods, replog.Service, version=2, min_version=1):
    """Runs before its version is active, when its new index has no entries."""

    orders = replog.Table[Key, Order]()
    orders.migrate(to=2, old=Old, up=up, down=down)
    by_state = orders.index(lambda order: order.state)
    by_price = orders.index(lambda key, order: (key[0], order.price))
    by_number = orders.index(lambda key, order: (order.state, -key[1]), since=2)


class Changed(NewMethods, replog.Service, version=2, previous=First):
    """Changes the entries of an index, so that the migration keeps a second copy of it."""

    orders = replog.Table[Key, Order]()
    orders.migrate(to=2, old=Old, up=up)
    by_state = orders.index(lambda order: order.state)
    by_price = orders.index(lambda key, order: (key[0], -order.price))


ORDERS = {
    "orders": lambda key, _: key,
    "by_state": lambda _, row: row[0],
    "by_price": lambda key, row: (key[0], row[1]),
}
ORDERS_OF = {
    First: ORDERS,
    Added: ORDERS | {"by_number": lambda key, row: (row[0], -key[1])},
    Changed: ORDERS | {"by_price": lambda key, row: (key[0], -row[1])},
}
"""What the table and each index are ordered by."""


class Run:
    def __init__(self, seed):
        self.random, self.model = Random(seed), {}
        self.sandbox = testing.Sandbox(First())

    def writes(self, count):
        pick = self.random.choice
        numbers = range(pick([0, 0, -3]), 60)
        rows = [None, *((state, price) for state in ("open", "opened", "") for price in (1, 2, 30))]
        return [((pick(["a", "ab"]), pick(numbers)), pick(rows)) for _ in range(count)]

    def written(self, count):
        writes = self.writes(count)
        self.model |= dict(writes)
        self.model = {key: order for key, order in self.model.items() if order}
        return writes

    def bounds(self, source):
        pick = self.random.choice
        one, other = (self.orders[source](*pick(list(self.model.items()))) for _ in range(2))
        choices = [{}, {"prefix": one[:1]}, {"start": one}, {"stop": one[:1]}, {"start": one, "stop": other}]
        return pick([*choices, {"prefix": one[:1], "stop": other}, {} if source == "orders" else {"value": one}])

    def expected(self, source, bounds, is_reverse):
        def is_inside(value):
            prefix = bounds.get("prefix", value)
            is_between = bounds.get("start", value) <= value and ("stop" not in bounds or value < bounds["stop"])
            return is_between and value[: len(prefix)] == prefix and bounds.get("value", value) == value

        rows = [pair for pair in self.model.items() if is_inside(self.orders[source](*pair))]
        return sorted(rows, key=lambda pair: self.position(source, pair), reverse=is_reverse)

    def position(self, source, pair):
        return self.orders[source](*pair), pair[0]

    def check(self, source):
        """Read up to three pages. Rows change between them, and each is read in a query and in a command."""
        pick, sandbox, last = self.random.choice, self.sandbox, None
        bounds, step = self.bounds(source), pick([0, 0, 2, 5, 7])
        paging = {"limit": pick([1, 7, 20, 40, 500]), "cursor": None, "reverse": pick([False, True])}
        for _ in range(3):
            arguments = source, bounds, paging, step
            in_command = sandbox.call(
                self.caller.write_and_read, self.written(pick([0, 3])), self.writes(2), *arguments
            )
            scan = self.expected(source, bounds, paging["reverse"])
            rest = [pair for pair in scan if not step or pair[1][1] % step == 0]
            if last is not None:
                is_after = last.__gt__ if paging["reverse"] else last.__lt__
                rest = [pair for pair in rest if is_after(self.position(source, pair))]
            page = sandbox.call(self.caller.page, *arguments)
            rows = as_tuples(page.rows)
            assert (rows, page.cursor is None) == (rest[: paging["limit"]], len(rest) <= paging["limit"])
            expected = scan, rows, page.cursor, len(scan), len(self.model)
            assert in_command == sandbox.call(self.caller.read, *arguments) == expected
            request = method_of(self.caller.page).encode_call(arguments, {})
            assert sandbox.query(request) == sandbox.submit(request).reply
            if page.cursor is None:
                break
            paging, last = paging | {"cursor": page.cursor}, self.position(source, rows[-1])

    def check_all(self, newest):
        if self.random.random() < 0.5:
            self.sandbox.restart()  # flushes
        is_active = self.sandbox._applier.versions.machine == 2
        self.orders = ORDERS_OF[newest if is_active or newest is Added else First]
        self.caller = newest if is_active and (newest is Changed or self.random.random() < 0.7) else First
        for source in ("by_price", self.random.choice(sorted(self.orders.keys() - {"by_price"}))):
            self.check(source)


@pytest.mark.slow
@pytest.mark.parametrize("newest", [Added, Changed])
@pytest.mark.parametrize("seed", range(SEEDS))
def test_reads_agree_with_a_dict_before_during_and_after_a_migration(seed, newest, tmp_path, monkeypatch):
    monkeypatch.setattr(migration, "STEP_KEYS_MAX", 60)
    with closing(MemoryStateStore() if seed % 2 else LmdbStateStore.open(tmp_path)) as store:
        monkeypatch.setattr(testing, "MemoryStateStore", lambda: store)
        run = Run(seed)
        sandbox = run.sandbox
        sandbox.call(First.write, run.written(150))
        run.check_all(First)
        sandbox.restart(newest())
        run.check_all(newest)
        sandbox._apply(ActivateMachine(2, 1))
        while (progress := sandbox._applier.versions.migration) is not None:
            assert not progress.error
            run.check_all(newest)
            sandbox._apply(MigrateStep(2, progress.steps))
        for _ in range(3):
            run.check_all(newest)
