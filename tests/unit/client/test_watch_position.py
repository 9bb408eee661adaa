"""Watches of several tables, and waiting for a slot, in a sandbox. The system tests run the same checks on nodes."""

from concurrent.futures import ThreadPoolExecutor
from typing import Any

import anyio
import pytest

import replog
import replog.blocking
from replog.testing import Sandbox


class Sales(replog.Service):
    lines = replog.Table[int, str | None]()
    notes = replog.Table[int, str]()
    orders = replog.Table[int, int]()

    @replog.command
    def place(self, number: int) -> None:
        self.notes[number] = "not watched"
        if number not in self.orders:
            self.orders[number], self.lines[number] = 5, None


def rows(batch: replog.WatchBatch[Any, Any]) -> list[tuple[str, int, bool]]:
    return [(change.table, change.key, change.is_deleted) for change in batch.changes]


async def check_async_client(client: replog.Client) -> None:
    async def place(watch: replog.Watch[Any, Any], number: int) -> list[Any]:
        _, slot = await client.call_with_slot(Sales.place, number)
        found = [row async for batch in watch.until(slot) for row in rows(batch)]
        assert watch.slot >= slot
        return found

    async def apply_slowly() -> None:
        async for batch in watch:
            await anyio.sleep(0.01)
            copy.extend(rows(batch))

    copy: list[Any] = []
    async with anyio.create_task_group() as tasks, client.watch([Sales.orders, Sales.lines]) as watch:
        assert watch.slot == 0
        assert await place(watch, 1) == [("lines", 1, False), ("orders", 1, False)]
        assert await place(watch, 1) == []
        assert await place(watch, 2) == [("orders", 2, False), ("lines", 2, False)]
        _, slot = await client.call_with_slot(Sales.place, 3)
        with pytest.raises(TimeoutError):
            await watch.wait_for(slot, timeout=0.02)
        assert watch.slot < slot
        tasks.start_soon(apply_slowly)
        for number in (3, 4, 4):
            await watch.wait_for((await client.call_with_slot(Sales.place, number))[1])
            assert copy[-1] == ("lines", number, False)
    with pytest.raises(replog.Unavailable):
        await watch.wait_for(10**9)


def check_blocking_client(client: replog.blocking.Client) -> None:
    copy: list[Any] = []
    with ThreadPoolExecutor() as threads, client.watch([Sales.orders, Sales.lines]) as watch:
        for last in watch.until(client.call_with_slot(Sales.place, 10)[1]):
            assert last.is_complete == (watch.slot > 0)
        _, slot = client.call_with_slot(Sales.place, 10)
        assert (list(watch.until(slot)), watch.slot >= slot) == ([], True)
        threads.submit(copy.extend, (row for batch in watch for row in rows(batch)))
        for _ in range(2):
            watch.wait_for(client.call_with_slot(Sales.place, 11)[1])
            assert copy == [("orders", 11, False), ("lines", 11, False)]
    with client.watch([Sales.lines, Sales.orders], after=last.cursor) as resumed:
        assert rows(next(resumed)) == copy
        resumed.wait_for(client.call_with_slot(Sales.place, 11)[1])
    with pytest.raises(ValueError, match="another prefix"):
        client.watch([Sales.lines, Sales.notes], after=last.cursor)


@pytest.mark.parametrize("backend", ["trio", "asyncio"])
def test_an_async_watch_reaches_the_slot_of_a_call(backend: str) -> None:
    anyio.run(check_async_client, Sandbox(Sales()).async_client(), backend=backend)


def test_a_blocking_watch_reaches_the_slot_of_a_call() -> None:
    check_blocking_client(Sandbox(Sales()))


@pytest.mark.parametrize(
    "tables", [[], [Sales.orders, Sales.orders.only(1)], ["orders"], [b"%03d" % n for n in range(129)]]
)
def test_an_invalid_list_of_tables_is_refused(tables: Any) -> None:
    with pytest.raises((TypeError, ValueError)):
        Sandbox(Sales()).watch(tables)


def test_undecodable_changes_are_reported_table_by_table() -> None:
    class Other(replog.Service):
        lines = replog.Table[int, bytes]()
        orders = replog.Table[int, bytes]()

    (sandbox := Sandbox(Sales())).call(Sales.place, 1)
    watch = sandbox.watch([Other.lines, Sales.notes, Other.orders])
    for table in ("lines", "orders"):
        with pytest.raises(replog.UndecodableChange) as caught:
            next(watch)
        assert (caught.value.table, caught.value.keys) == (table, [1])
    assert rows(next(watch)) == [("notes", 1, False)]


@pytest.mark.slow
def test_a_new_thread_is_not_mistaken_for_the_ended_one_that_took_the_batch() -> None:
    """The system reuses the ids of threads, and Python those of tasks."""
    sandbox = Sandbox(Sales())
    slot, watch = sandbox.call_with_slot(Sales.place, 1)[1], sandbox.watch(Sales.orders)
    with ThreadPoolExecutor() as threads:
        threads.submit(next, watch)
    for _ in range(3):
        with ThreadPoolExecutor() as threads, pytest.raises(TimeoutError):
            threads.submit(watch.wait_for, slot, timeout=0.01).result()
