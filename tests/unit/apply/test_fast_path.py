"""When the applier takes the fast path, and that nothing that observes commands misses one."""

from __future__ import annotations

import random
from collections.abc import Callable
from itertools import islice
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from replog.apply.execution import command_loop
from replog.apply.execution.time_slice import STEP_MAX
from replog.apply.machine_wrapper import MachineWrapper
from replog.apply.submission_format import Repairs
from replog.errors import Lacking, StorageError
from shop_sm import Shop
from shop_sm.commands import PlaceOrder
from shop_sm.model import keys
from tests.unit.shop_sm.run_comparison import OneByOne, Replica, count_steps, usual_orders


def orders(count: int) -> list[PlaceOrder]:
    return list(islice(usual_orders(random.Random(0)), count))


@pytest.fixture
def steps(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    return count_steps(monkeypatch)


def test_only_the_unusual_orders_leave_the_fast_path(steps: list[int]) -> None:
    mixed = [replace(order, customer="nobody") if at % 30 == 9 else order for at, order in enumerate(orders(300))]
    Replica(Shop()).submit(mixed)
    assert sum(steps) == 290


def test_runs_back_off_while_orders_are_refused_and_resume_afterwards(steps: list[int]) -> None:
    shop = Replica(Shop())
    shop.submit([replace(order, customer="nobody") for order in orders(2000)])
    assert len(steps) < 20
    shop.submit(orders(800))
    assert sum(steps) > 200


@pytest.mark.parametrize(("orders_per_slice", "longest"), [(1, 1), (5, 4), (1000, 4 * STEP_MAX)])
def test_steps_grow_only_while_they_are_quick(orders_per_slice: int, longest: int, steps: list[int]) -> None:
    shop, slice_ends = Replica(Shop()), [0]

    def is_over() -> bool:
        if sum(steps) >= slice_ends[-1] + orders_per_slice:
            slice_ends.append(sum(steps))
        return slice_ends[-1] == sum(steps)

    shop.is_over = is_over
    shop.submit(orders(200))
    assert steps[0] <= STEP_MAX
    assert (max(steps[1:]), sum(steps)) == (longest, 200)


@pytest.mark.parametrize("machine", [OneByOne(), MachineWrapper(Shop())])
def test_a_subclass_or_a_wrapper_applies_no_runs(machine: Shop, steps: list[int]) -> None:
    Replica(machine).submit(orders(20))
    assert not steps


@pytest.mark.parametrize("is_class", [False, True])
def test_an_apply_that_is_patched_later_sees_every_command(is_class: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    shop = Replica(machine := Shop())
    monkeypatch.setattr(Shop if is_class else machine, "apply", lambda *_: b"patched")
    assert shop.submit(orders(20))[0][0][1].replies == [b"patched"] * 20


def seen_by_a_long_query(shop: Replica) -> object:
    snapshot = shop.applier._loop.snapshots.open()
    shop.submit(orders(40))
    return snapshot.window(b"", None, 1000, False), snapshot.undo_bytes


def seen_by_watches(shop: Replica) -> object:
    seen = shop.applier._digest.retained = []
    shop.applier.feed = SimpleNamespace(end_slot=lambda *arguments: seen.append(arguments))
    shop.submit(orders(700))
    return seen


def seen_by_a_replay(shop: Replica) -> object:
    seen = []
    shop.applier.observe_writes(lambda command, writes, _: seen.append((command, dict(writes))))
    shop.submit(orders(40))
    return seen


def seen_by_the_deploy_guard(shop: Replica) -> object:
    shop.applier._verified.is_checking = True
    shop.submit(orders(40))
    return shop.applier.command_hashes(1, shop.applier.applied_through)


def sent_as_repairs(shop: Replica) -> object:
    return shop.submit(orders(40), Repairs)


@pytest.mark.parametrize(
    "observe", [seen_by_a_long_query, seen_by_watches, seen_by_a_replay, seen_by_the_deploy_guard, sent_as_repairs]
)
def test_observers_see_the_same_on_both_paths(observe: Callable[[Replica], object]) -> None:
    assert (expected := observe(Replica(OneByOne())))
    assert observe(Replica(Shop())) == expected


def test_the_pacer_of_a_migration_counts_every_new_order(monkeypatch: pytest.MonkeyPatch) -> None:
    shop = Replica(Shop())
    prefixes = property(lambda _: (keys.ORDER,), lambda *_: None)  # the applier sets them in every slot
    monkeypatch.setattr(command_loop.InsertCounter, "prefixes", prefixes, raising=False)
    shop.submit(orders(40))
    assert shop.applier._loop.inserts.take() == 40


def test_a_slot_that_cached_replies_have_filled_runs_as_many_commands(monkeypatch: pytest.MonkeyPatch) -> None:
    def retried(shop: Replica) -> object:
        shop.submit(orders(20))
        shop.sequence -= 20
        return shop.submit(orders(40))

    monkeypatch.setattr(command_loop, "SLOT_REPLIES_BYTES_MAX", 100)
    assert retried(Replica(Shop())) == retried(Replica(OneByOne()))


def test_a_late_import_of_changed_code_stops_the_node() -> None:
    shop = Replica(Shop())
    shop.applier._loop._late_imports = SimpleNamespace(module_count=0, changed_import=lambda: "changed.py")
    with pytest.raises(Lacking):
        shop.submit(orders(20))


def failing_once(error: Exception) -> Replica:
    """Return a shop whose store fails in the middle of the next order."""
    shop, errors = Replica(Shop()), [error]
    get = shop.store.get

    def failing_get(key: bytes) -> bytes | None:
        if errors and key.startswith(keys.DAY):
            raise errors.pop()
        return get(key)

    shop.store.get = failing_get
    return shop


def test_a_storage_error_in_a_run_stops_the_node() -> None:
    shop = failing_once(StorageError("the disk failed"))
    with pytest.raises(StorageError):
        shop.submit(orders(20))
    assert shop.applier.has_failed


def test_a_passing_memory_error_in_a_run_changes_no_result() -> None:
    assert failing_once(MemoryError()).submit(orders(20)) == Replica(OneByOne()).submit(orders(20))
