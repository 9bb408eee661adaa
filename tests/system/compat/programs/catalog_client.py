"""The commands of ``workload.py`` for the machine ``catalog``. Each public function that takes a client is one."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Awaitable
from decimal import Decimal
from typing import Any

import attrs
import trio
from catalog import LONG, SHORT, Book, Catalog, CatalogV2, Chapter, Isbn, OutOfPrint, OverBudget
from catalog_samples import BOOKS, KEYS, UNSORTED, VALUES

import replog
from replog.recipes import LeaseLost, RevisionMismatch

TIMEOUT_S = 60.0
LOCKS = {"held": LONG, "handed over": SHORT, "freed": SHORT}


async def seed(client: replog.Client) -> None:
    """Fill every table and recipe. Some of the timers are due in a day or two, and the others in centuries."""
    call = client.with_options(timeout=TIMEOUT_S).call
    for number, book in BOOKS.items():
        await call(Catalog.add, number, book)
    await call(Catalog.keep, "all", *VALUES)
    for key in KEYS:
        await call(Catalog.count_key, key)
    await call(Catalog.receive, 0, 600, 1)
    for key, ttl in (("plain", None), ("lasting", LONG), ("expiring", SHORT)):
        await call(Catalog.kv.put, key, VALUES, ttl)
    for name, ttl in LOCKS.items():
        await call(Catalog.locks.acquire, name, "ann", ttl, label="first")
        if name != "freed":
            await call(Catalog.locks.acquire, name, "bob", LONG, wait=True)
    for queue, delay in ((Catalog.queue, SHORT), (Catalog.slow_queue, LONG)):
        for job in range(1, 5):
            value = Chapter(f"job {job}") if queue is Catalog.queue else {"job": job}
            await call(queue.push, value, delay if job == 3 else None)
        await call(queue.take, "worker 1")
        await call(queue.take, "worker 2")
        await call(queue.fail, 2, 1, "broken")  # delayed in one queue, and dead in the other
    await call(Catalog.set_alarm, "last to ring", 2 * SHORT)
    await call(Catalog.set_alarm, "never rings", LONG)
    await be_rejected(client)


async def _raised(kind: type[Exception], call: Awaitable[object]) -> Any:
    try:
        await call
    except kind as error:
        return error
    raise AssertionError(f"no {kind.__name__} was raised")


async def be_rejected(client: replog.Client) -> None:
    """Make calls that are rejected or fail, and check what the caller gets."""
    call = client.with_options(timeout=TIMEOUT_S).call
    duplicate = await _raised(replog.Duplicate, call(Catalog.add, 5, Book("Twin", Isbn("978-1"))))
    assert duplicate.args == ("by_isbn", "978-1")
    out_of_print = await _raised(OutOfPrint, call(Catalog.reject, "attributes", 1, UNSORTED))
    assert (out_of_print.book, out_of_print.editions) == (BOOKS[1], UNSORTED)
    over_budget = await _raised(OverBudget, call(Catalog.reject, "fields", 1, UNSORTED))
    assert (over_budget.price, over_budget.budgets) == (Decimal("12.50"), {"a": 1, "b": 2})
    await _raised(replog.Rejected, call(Catalog.reject, "text with a set", 1, UNSORTED))
    await _raised(replog.CommandFailed, call(Catalog.reject, "no rejection", 1, UNSORTED))
    assert (await _raised(RevisionMismatch, call(Catalog.kv.put, "plain", 0, expect=0))).args == (1,)
    await _raised(LeaseLost, call(Catalog.write_fenced, "held", 0))


async def use_recipes(client: replog.Client) -> None:
    """Hold a lock, work on a job and watch a key expire, as a program does. ``dump`` shows none of it."""
    call = client.with_options(timeout=TIMEOUT_S).call
    with trio.fail_after(3 * TIMEOUT_S):
        async with Catalog.locks.hold(client, "used", ttl=SHORT) as lease:
            await call(Catalog.locks.check, "used", lease.token)
        assert await call(Catalog.locks.holder, "used") is None
        pushed = await call(Catalog.chores.push, "sweep")
        async with await anext(aiter(Catalog.chores.jobs(client))) as job:
            taken = job.id, job.value
        assert (taken, await call(Catalog.chores.get, pushed)) == ((pushed, "sweep"), None)
        await call(Catalog.kv.put, "watched", 1)
        async with client.watch(Catalog.kv.under("watched")) as batches:
            async for batch in batches:
                if batch.changes[-1:] and batch.changes[-1].value == 1:
                    await call(Catalog.kv.put, "watched", 2, ttl=SHORT / 1_000_000)
                elif batch.changes[-1:] and batch.changes[-1].value is None:
                    break
        if hasattr(replog.Watch, "until"):  # since release 0.5
            await _watch_two_tables(client)
    await be_rejected(client)


async def _watch_two_tables(client: replog.Client) -> None:
    """Check that a watch of two tables gets whole commands and no other rows, and reaches the slot of a call."""
    call = client.with_options(timeout=TIMEOUT_S).call_with_slot
    counts: dict[str, int] = {}
    async with client.watch([Catalog.ledger.only("count"), Catalog.counter.last], timeout=TIMEOUT_S) as watch:
        for _ in range(2):
            page, slot = await call(Catalog.ledger_page, "")
            async for batch in watch.until(slot):
                counts |= {change.table: int(change.value) for change in batch.changes}
                assert not batch.is_complete or counts["ledger"] == counts["counter.last"]
            assert counts["ledger"] >= int(page["count"])
    async with client.watch([Catalog.books, Catalog.rung], timeout=TIMEOUT_S) as quiet:
        assert [batch async for batch in quiet.until(slot)]
        _, slot = await call(Catalog.kv.delete, "watched")
        later = [batch async for batch in quiet.until(slot)]
        assert not later or later[0].reset  # a new leader may start again with a snapshot
        assert quiet.slot >= slot


async def await_alarm(client: replog.Client) -> None:
    """Wait for the last of the short timers of ``seed``, without writing."""
    with trio.fail_after(2 * TIMEOUT_S):
        while not await client.with_options(timeout=TIMEOUT_S).call(Catalog.alarms_rung):  # noqa: ASYNC110
            await trio.sleep(0.05)


async def resume(client: replog.Client) -> None:
    """Go on with the locks, the jobs and the key that ``seed`` left, once the migration has finished."""
    call = client.with_options(timeout=TIMEOUT_S).call
    holder = await call(Catalog.locks.holder, "held")
    assert await call(Catalog.locks.renew, "held", holder.token, LONG)
    assert await call(Catalog.locks.release, "held", "ann")
    assert (await call(Catalog.locks.holder, "held")).token > holder.token
    assert await call(Catalog.slow_queue.ack, 1, 1)
    assert await call(Catalog.slow_queue.requeue, 2)
    assert [(await call(Catalog.slow_queue.take)).id for _ in range(2)] == [2, 4]
    assert await call(Catalog.kv.put, "plain", 0, expect=1) > 3
    await call(CatalogV2.reserve, 0)
    await _raised(replog.Duplicate, call(CatalogV2.reserve, 595))


def _plain(value: Any) -> Any:
    """Convert a value to JSON values that keep its types. A record becomes an object, so it may gain fields."""
    if attrs.has(type(value)) or dataclasses.is_dataclass(value):
        fields = attrs.fields(type(value)) if attrs.has(type(value)) else dataclasses.fields(value)
        return {field.name: _plain(getattr(value, field.name)) for field in fields}
    if isinstance(value, set | frozenset):
        return sorted(map(repr, value))
    if isinstance(value, list | tuple | dict):
        return [_plain(item) for item in (value.items() if isinstance(value, dict) else value)]
    return None if value is None else repr(value)


async def dump(client: replog.Client) -> None:
    """Print the ledger's keys, and everything else under the key ``catalog``."""
    call = client.with_options(timeout=TIMEOUT_S).call
    state: dict[str, Any] = {}
    while page := await call(Catalog.ledger_page, max(state, default="")):
        state |= page
    queries = {
        "books": Catalog.all_books,
        "indexes": Catalog.look_up,
        "values": Catalog.kept,
        "keys": Catalog.mixed_keys,
        "stock": Catalog.counts,
        "alarms": Catalog.alarms_rung,
    }
    catalog = {name: _plain(await call(query)) for name, query in queries.items()}
    catalog["kv"] = {key: _plain(await call(Catalog.kv.entry, key)) for key in ("plain", "lasting", "expiring")}
    catalog["locks"] = {
        name: _plain([await call(Catalog.locks.holder, name), *await call(Catalog.locks.waiters, name)])
        for name in LOCKS
    }
    for name in ("queue", "slow_queue"):
        queue = getattr(Catalog, name)
        jobs = [await call(queue.get, job) for job in range(1, 5)]
        catalog[name] = {"jobs": _plain(jobs), "counts": await call(queue.counts)}
    if (await client.upgrade_status()).machine_version == 2:
        catalog["new index"] = await call(CatalogV2.with_count, 3)
    print(json.dumps(state | {"catalog": catalog}))
