"""A cache stays true although only the leader runs a command, and any other attribute must not change (D5)."""

import functools
import random
import re
import sqlite3
import threading
from collections import deque
from contextlib import closing, suppress
from datetime import timedelta
from itertools import count
from typing import ClassVar

import attrs
import msgspec
import pytest

import replog
from replog.apply.applier import Applier
from replog.apply.deploys.versions import LOGGED_RESULTS
from replog.apply.execution.suspendable_call import Interrupted
from replog.errors import ConfigError
from replog.recipes import KV
from replog.testing import Sandbox
from shop_sm.shop import MALFORMED, Shop
from tests.unit.service.cluster_versions import unfinalized

from .replica_pair import Replicas, request


class Locked:
    def __init__(self):
        self.lock, self.rows = threading.Lock(), {}


class Counts(replog.StateMachine):
    """Adds 1 to a key, and reads through a write-through cache. ``place`` returns its dictionary."""

    def __init__(self):
        self.cache = {}

    def place(self):
        return self.cache

    def apply(self, state, command):
        count = self.place()[command.payload] = b"%d" % (int(self.query(state, command.payload)) + 1)
        state.put(command.payload, count)
        return count

    def query(self, view, request):
        return self.place().setdefault(request, view.get(request, b"0"))


def in_class():
    class InClass(Counts):
        ROW_CACHE: ClassVar = {}

        def place(self):
            return self.ROW_CACHE

    return InClass()


class Late(Counts):
    def place(self):
        return vars(self).setdefault("late_cache", {})


class WithLock(Counts):
    def __init__(self):
        self.cache = Locked()

    def place(self):
        return self.cache.rows


class Memoized(Counts):
    def __init__(self):
        self.cached_place = functools.cache(dict)

    def place(self):
        return self.cached_place()


@attrs.define
class Slotted(Counts):
    cache: dict = attrs.Factory(dict)


class Wrapper(replog.StateMachine):
    def __init__(self, inner):
        self.inner = inner

    def apply(self, state, command):
        return self.inner.apply(state, command)

    def query(self, view, request):
        return self.inner.query(view, request)


@pytest.mark.parametrize("make", [Counts, in_class, Late, WithLock, Memoized, Slotted, lambda: Wrapper(Counts())])
def test_a_cache_stays_true_while_the_lead_moves(make):
    replicas, draw, counts = Replicas(make(), make()), random.Random(1), {b"a": 0, b"b": 0}
    for _ in range(40):
        key = draw.choice(list(counts))
        counts[key] += 1
        assert replicas.submit(key, leader=draw.randrange(2)) == b"%d" % counts[key]
        if draw.random() < 0.5:
            assert replicas.appliers[draw.randrange(2)].query(key) == b"%d" % counts[key]


def test_a_leader_keeps_its_cache_between_its_own_commands():
    replicas = Replicas(machine := Counts())
    replicas.submit(b"a")
    replicas.stores[0].write({b"a": b"7"})  # only a command that misses its cache would see this
    assert (replicas.submit(b"a"), machine.cache) == (b"2", {})


def test_a_cache_shows_nothing_of_a_batch_that_is_unchosen_or_dropped():
    replicas = Replicas(machine := Counts())
    (applier,), (store,) = replicas.appliers, replicas.stores
    replicas.submit(b"a")
    applier.begin_flush(), applier.flush(), applier.end_flush()
    replicas.submit(b"a", is_chosen=False)
    assert applier.query(b"a") == b"1"
    assert replicas.submit(b"a", is_chosen=False) == b"3"
    store.drop_unflushed()
    assert Applier(machine, store).query(b"a") == b"1"


def test_a_trial_run_leaves_no_trace_in_a_cache():
    replicas = Replicas(Counts())
    trial = replicas.commands(b"a")
    replicas.appliers[0].upkeep.estimate_space(trial)
    assert replicas.run(trial)[0].replies == [b"1"]


def service():
    class Counter(replog.Part):
        counts = replog.Table[str, int]()

        def __init__(self):
            super().__init__()
            self.count_cache = {}

        @replog.query
        def get(self, key: str) -> int:
            return self.count_cache.setdefault(key, self.counts.get(key, 0))

        @replog.command
        def add(self, key: str) -> int:
            count = self.counts[key] = self.count_cache[key] = self.get(key) + 1
            return count

    class App(replog.Service):
        counter = Counter()
        cache = KV[int]()  # a part or a table is no cache, whatever its name is
        cached_rows = replog.Table[str, int]()
        seen_cache: ClassVar = set()

        @replog.command
        def see(self, key: str) -> int:
            self.seen_cache.add(key)
            self.cached_rows[key] = 1
            self.cache.put(key, 1)
            return len(self.seen_cache)

    return App


def test_the_caches_of_a_service_and_of_its_parts_are_restored():
    replicas, app = Replicas(service()(), service()()), service()
    assert [replicas.call(app.counter.add, "a", leader=leader) for leader in (0, 1, 0, 0)] == [1, 2, 3, 4]
    assert [replicas.call(app.see, str(n), leader=leader) for n, leader in enumerate((0, 0, 1, 0))] == [1, 2, 1, 1]


def test_a_long_query_and_a_later_command_do_not_share_a_cache():
    replicas = Replicas((app := service())())
    queries = replicas.appliers[0].queries.long
    queries.begin(1, request(app.counter.get, "a"))
    replicas.call(app.counter.add, "a")
    assert msgspec.msgpack.decode(queries.resume(1))[1] == 0
    assert replicas.call(app.counter.add, "a") == 2


def bank(is_cached):
    class Bank(replog.Service):
        balances = replog.Table[str, int]()
        balance_cache: ClassVar = {}

        @replog.query
        def balance(self, name: str) -> int:
            stored = self.balances.get(name, 0)
            return self.balance_cache.setdefault(name, stored) if is_cached else stored

        @replog.command
        def add(self, name: str, ending: str) -> int:
            if ending in ("atomic", "replaced"):
                replaced = self.balance_cache
                with suppress(replog.Rejected), self.atomic():
                    self.add(name, "reject")
                balance = self.balance(name)
                if ending == "replaced":
                    balance = self.balances[name] = replaced[name] = balance + 1
                return balance
            if ending == "timer":
                self.after(timedelta(0), self.add, name, "fail")
                return 0
            balance = self.balance_cache[name] = self.balance(name) + 1
            if ending == "before the write":
                raise replog.Rejected("refused")
            self.balances[name] = balance
            if ending != "store":
                raise {"reject": replog.Rejected, "fail": KeyError}[ending]("refused")
            return balance

    return Bank


@pytest.mark.parametrize("seed", range(4))
def test_a_cache_forgets_undone_writes_so_that_results_equal_those_without_a_cache(seed):
    def history(app):
        replicas, draw, results = Replicas(app()), random.Random(seed), []
        endings = ("store", "store", "reject", "fail", "before the write", "atomic", "replaced", "timer")
        for _ in range(15):
            calls = [request(app.add, draw.choice("ab"), draw.choice(endings)) for _ in range(draw.randint(1, 12))]
            results += [one.replies for one in replicas.run(replicas.commands(*calls))]
            results.append(replicas.ask(0, app.balance, draw.choice("ab")))
        return results

    assert history(bank(is_cached=True)) == history(bank(is_cached=False))


@pytest.mark.parametrize(("version", "balance"), [(LOGGED_RESULTS - 1, 2), (LOGGED_RESULTS, 1)])
@pytest.mark.parametrize("ending", ["reject", "fail", "atomic"])
def test_an_old_slot_replays_with_the_cache_that_it_had(version, balance, ending):
    sandbox = unfinalized((app := bank(is_cached=True))(), version)
    with suppress(replog.Rejected, replog.CommandFailed):
        sandbox.call(app.add, "a", ending)
    assert sandbox.call(app.add, "a", "store") == balance


@pytest.mark.parametrize("caught", [ZeroDivisionError, BaseException], ids=["raises", "catches"])
def test_an_interrupted_query_leaves_no_half_filled_cache(caught):
    class Prices(replog.Service):
        prices = replog.Table[int, int]()
        price_cache: ClassVar = {}

        @replog.command
        def fill(self) -> None:
            self.prices.update(dict.fromkeys(range(100), 1))

        @replog.query
        def total(self) -> int:
            if not self.price_cache:
                with suppress(caught):
                    for key in range(100):
                        self.price_cache[key] = self.prices[key]
            return sum(self.price_cache.values())

    replicas = Replicas(Prices())
    replicas.call(Prices.fill)
    replicas.appliers[0]._reads.clock = count().__next__
    with pytest.raises(Interrupted):
        replicas.ask(0, Prices.total, is_interruptible=True)
    assert replicas.ask(0, Prices.total) == 100


def test_a_cache_forgets_undone_writes_after_a_command_has_kept_its_state():
    class Keeping(replog.StateMachine):
        def __init__(self):
            self.cache = {}

        def apply(self, state, command):
            if command.payload == b"keep":
                kept.append(state)
            elif command.payload == b"reject":
                self.cache[b"key"] = b"undone"
                state.put(b"key", b"undone")
                state.reject()
            return self.cache.get(b"key", b"absent")

        def query(self, view, request):
            return b""

    kept = []
    replicas = Replicas(Keeping())
    replicas.submit(b"keep")
    replicas.submit(b"reject")
    assert replicas.submit(b"read") == b"absent"


def test_a_cache_with_a_nested_lock_shows_a_query_no_unchosen_write():
    machine = Counts()
    machine.cache = {"parts": [Locked(), threading.Condition(), threading]}
    machine.place = lambda: machine.cache["parts"][0].rows
    replicas = Replicas(machine)
    assert replicas.submit(b"a", is_chosen=False) == b"1"
    assert replicas.appliers[0].query(b"a") == b"0"


def test_a_cache_with_a_nested_cached_function_shows_a_query_no_unchosen_write():
    machine = Counts()
    machine.cache = {"rows": functools.cache(dict)}
    machine.place = lambda: machine.cache["rows"]()
    replicas = Replicas(machine)
    assert replicas.submit(b"a", is_chosen=False) == b"1"
    assert replicas.appliers[0].query(b"a") == b"0"


def test_a_cache_that_cannot_be_copied_is_refused():
    machine = Counts()
    with (
        closing(sqlite3.connect(":memory:")) as machine.rows_cache,
        pytest.raises(ConfigError, match=r"Counts\.rows_cache"),
    ):
        Replicas(machine)


class Book(replog.StateMachine):
    helper = None
    count = 0

    def __init__(self, change):
        self.change, self.is_ready, self.rows, self.recent = change, False, {}, deque()

    def apply(self, state, command):
        self.change(self)
        state.put(b"key", b"")
        return b""

    def query(self, view, request):
        return view.get(b"key", b"unwritten")


CHANGES = {
    "count": lambda book: setattr(book, "count", book.count + 1),
    "is_ready": lambda book: setattr(book, "is_ready", True),
    "rows": lambda book: book.rows.update({len(book.rows): 1}),
    "recent": lambda book: book.recent.append(1),
    "change": lambda book: delattr(book, "change"),
}


@pytest.mark.parametrize("wrap", [lambda book: book, Wrapper])
@pytest.mark.parametrize("name", CHANGES)
def test_a_command_that_changes_an_attribute_fails_each_time_on_a_leader_and_in_a_sandbox(name, wrap):
    replicas, sandbox = Replicas(wrap(Book(CHANGES[name]))), Sandbox(wrap(Book(CHANGES[name])))
    error = rf"TypeError: a command cannot change Book\.{name}: .*`cache`"
    for _ in range(2):
        assert re.match(error, replicas.submit(b""))
        with pytest.raises(replog.CommandFailed, match=error):
            sandbox.submit(b"")
    assert replicas.appliers[0].query(b"") == sandbox.query(b"") == b"unwritten"


@pytest.mark.parametrize("name", ["helper", "missing"])
def test_a_command_may_build_a_helper_once(name):
    replicas = Replicas(Book(lambda book: setattr(book, name, getattr(book, name, None) or [1])))
    assert [replicas.submit(b""), replicas.submit(b"")] == [b"", b""]


def test_a_subclass_and_a_wrapper_of_the_shop_run_unless_they_keep_data():
    class Limited(Shop):
        limit = 5

    class Counting(Limited):
        def apply(self, state, command):
            self.limit -= 1
            return super().apply(state, command)

    assert [Replicas(machine).submit(b"?") for machine in (Limited(), Wrapper(Shop()))] == [MALFORMED] * 2
    assert "cannot change Counting.limit" in Replicas(Counting()).submit(b"?")
