"""``check_store``, which tests an application's store for ``Log.replicate`` without a cluster."""

import pickle
import tempfile
import warnings
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import anyio
import sniffio

from replog.recipes.parts.log import Log
from replog.recipes.record_store import AppliesRecords, call_here, has_snapshots, read_snapshot, write_snapshot


def check_store[V](log: Log[V], make_store: Callable[[], AppliesRecords[V, object]], values: Iterable[V]) -> None:
    """Check that the copies of a store return the same results, also after a snapshot and a restore.

    It applies the values to two stores, in four passes. From the second pass on, one of them takes a snapshot after
    each record. In the third pass a new store restores that and continues, and in the fourth a store that is behind.

    It compares only what ``apply`` returns, so include values whose results depend on each part of the state. Async
    methods run under the caller's async library, or otherwise under asyncio.

    Args:
        log: The log, such as ``Exchange.orders``. The values pass through its encoding.
        make_store: Returns a new, empty store. It is called about once for each value.
        values: The values to apply, in order.

    Raises:
        AssertionError: A result differs, or the store has raised an exception. The message names the first such record.
        TypeError: An argument or a value has the wrong type.
        ValueError: There are fewer than two values, so no result would follow a restore.
    """
    if not isinstance(log, Log):
        raise TypeError(f"log must be the Log of a service, such as Exchange.orders, not {log!r:.100}")
    if len(rows := log._records.example_rows(values)) < 2:
        raise ValueError(f"check_store needs at least two values, not {len(rows)}")

    has_results = False

    async def compare(cause: str, successor: Callable[[Any, Any], Any] | None = None) -> None:
        nonlocal has_results
        first = make_store()
        second = make_store()
        behind = make_store()
        copies = (log._records.records(0, rows, is_reader=True) for _ in range(2))  # a store may change its value
        for record, same in zip(*copies, strict=True):
            where = f"record {record.position} ({record.value!r:.200})"
            expected = await _checked(f"apply of {where}", call_here(first.apply, record))
            result = await _checked(f"{cause}: apply of {where}", call_here(second.apply, same))
            if not _is_equal(expected, result):
                raise AssertionError(f"{cause}: the result of {where} is {result!r:.200}, and not {expected!r:.200}")
            has_results |= expected is not None
            if successor is not None:
                behind, second = second, successor(second, behind)
                with tempfile.TemporaryFile() as file:
                    await _checked(f"snapshot after {where}", write_snapshot(call_here, behind, file))
                    if second is not behind:
                        await _checked(f"restore after {where}", read_snapshot(call_here, second, file))

    async def check() -> None:
        can_restore = has_snapshots(make_store())
        await compare("apply is not deterministic, or two stores share their state")
        if not has_results:
            warnings.warn("apply returns only None, so check_store cannot compare the stores", stacklevel=1)
        if can_restore:
            await compare("snapshot changes the store", lambda same, _: same)
            await compare("snapshot or restore leaves out some state", lambda *_: make_store())
            await compare("restore keeps some of the earlier state", lambda _, behind: behind)

    try:
        backend = sniffio.current_async_library()
    except sniffio.AsyncLibraryNotFoundError:
        backend = ""
    if not backend:
        return anyio.run(check)
    with ThreadPoolExecutor(1) as thread:  # this thread already has an event loop
        return thread.submit(lambda: anyio.run(check, backend=backend)).result()


async def _checked(what: str, call: Awaitable[Any]) -> Any:
    try:
        return await call
    except Exception as error:
        raise AssertionError(f"{what} has raised {error!r:.300}") from error


def _is_equal(one: object, other: object) -> bool:
    """Compare two results. The pickles decide for NaN, and for objects without ``__eq__``, such as exceptions."""
    try:
        return (one == other) is True or pickle.dumps(one) == pickle.dumps(other)
    except pickle.PicklingError, TypeError, AttributeError:
        return False
