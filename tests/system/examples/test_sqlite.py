"""The two SQLite examples agree with plain dicts."""

import random
import sqlite3
from collections import Counter
from pathlib import Path

import pytest

from examples import sql_reports, sqlite_store
from examples.sql_reports import Sales
from replog.testing import Sandbox


@pytest.mark.slow
async def test_every_sqlite_file_has_the_same_stock(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sqlite_store, "CHECKPOINT_RECORDS", 7)
    client, chance, model = Sandbox(sqlite_store.Warehouse()).async_client(), random.Random(1), Counter[str]()
    for step in range(40):
        item, count, path = chance.choice("ab"), chance.randint(-5, 5), tmp_path / f"{chance.randint(0, step // 8)}.db"
        is_refused = model[item] + count < 0
        model[item] += 0 if is_refused else count
        result = await sqlite_store.move(client, str(path), sqlite_store.Movement(item, count))
        assert result == f"{'refused: ' * is_refused}{model[item]} in stock"


async def test_the_store_works_on_a_snapshot_with_an_added_column(tmp_path: Path) -> None:
    client, log = Sandbox(sqlite_store.Warehouse()).async_client(), sqlite_store.Warehouse.movements
    with sqlite_store.opened_alone(str(tmp_path / "newer.db")) as db:
        async with log.replicate(client, sqlite_store.Stock(db), kind="stock") as replicated:
            await replicated.submit(sqlite_store.Movement("a", 1))
            db.execute("ALTER TABLE stock ADD COLUMN note TEXT DEFAULT ''")
            await replicated.checkpoint(trim=True)
    assert await sqlite_store.move(client, str(tmp_path / "older.db"), sqlite_store.Movement("a", 2)) == "3 in stock"


async def test_a_second_run_on_one_file_appends_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sqlite_store, "LOCK_TIMEOUT_S", 0)
    client, path = Sandbox(sqlite_store.Warehouse()).async_client(), str(tmp_path / "a.db")
    with sqlite_store.opened_alone(path), pytest.raises(sqlite3.OperationalError):
        await sqlite_store.move(client, path, sqlite_store.Movement("a", 1))
    assert await sqlite_store.move(client, path, sqlite_store.Movement("a", 2)) == "2 in stock"


@pytest.mark.slow
def test_every_report_has_all_acknowledged_orders(tmp_path: Path) -> None:
    sandbox, chance = Sandbox(Sales()), random.Random(1)
    model: dict[int, Counter[str]] = {}
    for _ in range(60):
        number, customer = chance.randrange(6), chance.choice("ab")
        if chance.random() < 0.4:
            sandbox.call(Sales.remove, number)
            model.pop(number, None)
        else:
            cents = {item: chance.randint(1, 99) for item in chance.sample("wxyz", 2)}
            sandbox.call(Sales.place, number, customer, cents)
            model[number] = Counter({customer: sum(cents.values())})
        if chance.random() < 0.2:
            sandbox.restart()  # the next watch begins with a snapshot
        totals = sum(model.values(), Counter[str]())
        assert sql_reports.report(sandbox, str(tmp_path / "copy.db")) == sorted(totals.items())
