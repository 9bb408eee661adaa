"""Runs of orders give exactly the results of ``Shop.apply``."""

from __future__ import annotations

import inspect
from contextlib import closing
from pathlib import Path
from types import ModuleType

import pytest

from replog.apply import applier
from replog.apply.deploys.versions import NEWEST_CLUSTER_VERSION
from replog.apply.execution import command_loop, fast_path
from replog.storage.state.lmdb_store import LmdbStateStore
from shop_sm import Shop
from shop_sm.handlers import order_runs
from shop_sm.limits import HIGH_PRICES
from shop_sm.model import context

from .run_comparison import compare, count_steps


@pytest.fixture
def steps(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    return count_steps(monkeypatch)


SMALL_LIMITS = {"FOLDED_WRITES": 200, "REPLIES_PIECE_BYTES": 990}


@pytest.fixture
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes folds and pieces of replies frequent. Each large value folds the digest. Runs never back off."""
    monkeypatch.setattr(fast_path, "DEBT_MAX", 0)
    monkeypatch.setattr(command_loop, "FOLDED_BYTES", 1)
    for name, value in SMALL_LIMITS.items():
        monkeypatch.setattr(command_loop, name, value)
        monkeypatch.setattr(fast_path, name, value)


@pytest.mark.slow
def test_both_paths_agree_on_lmdb(tmp_path: Path, steps: list[int]) -> None:
    with closing(LmdbStateStore.open(tmp_path / "state")) as store:
        compare(0, store)
    assert sum(steps) > 400


@pytest.mark.usefixtures("small_limits")
@pytest.mark.parametrize(
    "seeds", [pytest.param(range(6), marks=pytest.mark.slow), pytest.param(range(6, 200), marks=pytest.mark.long)]
)
@pytest.mark.parametrize("cluster", [HIGH_PRICES - 1, NEWEST_CLUSTER_VERSION])
def test_both_paths_agree(cluster: int, seeds: range, steps: list[int]) -> None:
    for seed in seeds:
        compare(seed, cluster=cluster)
    assert sum(steps) > 300 * len(seeds)


@pytest.mark.slow
@pytest.mark.parametrize("version", [1, 2, 3])
def test_earlier_versions_apply_no_runs(version: int, steps: list[int]) -> None:
    compare(0, version=version)
    assert not any(steps)


BUGS = {
    order_runs: [
        ("self._context.version >= 4", "True"),
        ("self._context.unpaid_index", "True"),
        ("self._context.is_canonical", "True"),
        ("stored is not None", "False"),
        ("customer is None", "False"),
        ("customer == FORGOTTEN_CUSTOMER", "False"),
        ("del writes[complete_writes:]", "pass"),
        ("command.booked_day", "False"),
        ("0 < len(command.lines)", "0 <= len(command.lines)"),
        ("<= LINES_MAX", "<= LINES_MAX + 1"),
        ("0 < within_ms", "0 <= within_ms"),
        ("<= PAY_WITHIN_MS_MAX", "<= PAY_WITHIN_MS_MAX + 1"),
        ("sku in lines", "False"),
        ("0 < quantity", "0 <= quantity"),
        ("<= QUANTITY_MAX", "<= QUANTITY_MAX + 1"),
        ("sku in products", "False"),
        ("may_be_stored(sku)", "True"),
        ("> product.on_hand", "> product.on_hand + 1"),
        ("product.is_withdrawn", "False"),
        ("product.currency != currency", "False"),
        ("encode(product)) >", "encode(product)) > 9 *"),
        ("self._days.get(currency)", "None"),
        ("day.next_number", "day.placed_count"),
        ("> DAY_MINOR_MAX", "> DAY_MINOR_MAX + 1"),
        (">= DAY_ORDERS_MAX", "> DAY_ORDERS_MAX"),
        ("due < context.next_due", "False"),
        ("encode(order)) >", "encode(order)) > 9 *"),
        ("context.next_event", "False"),
        ("context.next_event", "True"),
        ("DAY_MS, DAY_MAX)", "DAY_MS, DAY_MAX - 1)"),
        ("UnicodeDecodeError):\n            break", "UnicodeDecodeError):\n            continue"),
        ("key in orders", "False"),
        ("is_identifier(command.order)", "True"),
        ("may_be_stored(command.customer)", "True"),
    ],
    context: [
        ("> EVENTS_KEPT:\n            writes", ">= EVENTS_KEPT:\n            writes"),
        ("next_event + self.next_forgotten", "next_event"),
    ],
    fast_path: [
        (">= FOLDED_WRITES", "> FOLDED_WRITES"),
        (">= REPLIES_PIECE_BYTES", "> REPLIES_PIECE_BYTES"),
        ("run.weight = weight", "pass"),
    ],
}


@pytest.mark.slow
@pytest.mark.usefixtures("small_limits")
@pytest.mark.parametrize(("module", "right", "wrong"), [(module, *bug) for module in BUGS for bug in BUGS[module]])
def test_a_planted_bug_is_caught(module: ModuleType, right: str, wrong: str, monkeypatch: pytest.MonkeyPatch) -> None:
    source, mutated = inspect.getsource(module), dict(vars(module))
    assert source.count(right) == 1
    exec(source.replace(right, wrong), mutated)
    mutated.update(SMALL_LIMITS, DEBT_MAX=0)
    if module is order_runs:
        monkeypatch.setattr(Shop, "_replog_fast_path", (Shop.apply, mutated["OrderRun"]))
    elif module is context:
        monkeypatch.setattr(order_runs, "load_context", mutated["load_context"])
    else:
        monkeypatch.setattr(applier, "FastPath", mutated["FastPath"])

    def compare_seeds() -> None:
        for seed in range(100):
            compare(seed, version=1 if seed == 1 else 4)

    with pytest.raises(AssertionError):
        compare_seeds()
