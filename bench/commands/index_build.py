"""``bench index``: measure calls while the leader builds an index of a large table."""

import random
from functools import partial
from pathlib import Path
from typing import Any

import trio

import replog
from bench.background_calls import BackgroundCalls
from bench.load.index_service import Plain
from bench.node_exits import checked_cluster
from bench.partial_results import exit_code
from bench.report.result_file import result_file
from bench.report.tables import print_facts
from bench.run_options import Count, RunOptions, with_own_defaults
from replog.cli.kit import print_note

_SERVICES = "bench.load.index_service"
_CHANGES = ("added", "rewritten", "changed")
_ROWS_PER_COMMAND = 500
_BUILD_TIMEOUT_S = 3600.0
_POLL_INTERVAL_S = 0.05
_CHECKED_LOOKUPS = 100


@with_own_defaults
def index_build(
    *,
    rows: Count = 200_000,
    rate: Count = 100,
    options: RunOptions = RunOptions(rounds=1),  # noqa: B008 - frozen
) -> int:
    """Measure how long the leader takes to build an index, and the latency of other calls meanwhile.

    Three deploys follow each other. The first adds an index, the second rewrites its function so that every value stays
    the same, and the third changes every value. Half of the other calls write a row, and half read one by its key.
    An election, a failed call or a wrong lookup fails the benchmark.

    Example: `python -m bench index --rows 1000000`

    Args:
        rows: Number of rows in the table.
        rate: Calls a second, sent whether or not earlier ones have returned.
    """
    with options.data_folder() as folder:
        facts = trio.run(_measure, folder, rows, rate)
        failures = [
            f"{fact['index']}: {fact[key]} {key.replace('_', ' ')}"
            for fact in facts
            for key in ("elections", "failed_calls", "wrong_lookups")
            if fact[key]
        ]
        with result_file("index", options, failures, {"rows": rows, "rate": rate}, facts=facts):
            print_facts(facts, is_json=options.as_json)
    return exit_code(failures)


async def _measure(folder: Path, rows: int, rate: int) -> list[dict[str, Any]]:
    facts = []
    async with (
        checked_cluster(state_machine=f"{_SERVICES}:Plain", data_dir=folder) as cluster,
        cluster.client() as client,
    ):
        print_note(f"writing {rows:,} rows")
        for first in range(0, rows, _ROWS_PER_COMMAND):
            await client.call(Plain.put, first, min(rows, first + _ROWS_PER_COMMAND), 0)
        for change in _CHANGES:
            print_note(f"deploying; the index is {change}")
            # In a rolling restart, the build would begin while the last node starts, and would compete with that.
            for name in cluster.nodes:
                await cluster.stop(name)
            async with trio.open_nursery() as starting:
                for name in cluster.nodes:
                    starting.start_soon(partial(cluster.start, name, state_machine=f"{_SERVICES}:{change.title()}"))
                facts.append({"index": change, "rows": rows} | await _measure_build(client, rows, rate))
    return facts


async def _measure_build(client: replog.Client, rows: int, rate: int) -> dict[str, Any]:
    """Measure from the new leader's first command until the index is ready, and then check some lookups."""
    await client.with_options(timeout=_BUILD_TIMEOUT_S).call(Plain.put, 0, 1, 0)
    began_s = trio.current_time()
    ballot = (await client.status()).ballot
    calls = BackgroundCalls(lambda number: _write_or_read(client, rows, number))
    async with trio.open_nursery() as running, trio.open_nursery() as sending:
        sending.start_soon(calls.at_rate, running, rate)
        with trio.fail_after(_BUILD_TIMEOUT_S):
            while (await client.status()).versions.unready_indexes:  # noqa: ASYNC110 - another process
                await trio.sleep(_POLL_INTERVAL_S)
        took_s = trio.current_time() - began_s
        sending.cancel_scope.cancel()
    numbers = random.choices(range(rows), k=_CHECKED_LOOKUPS)
    return {
        "build_s": round(took_s, 1),
        "calls": len(calls.times_s),
        "p50_ms": calls.percentile_ms(50),
        "p99_ms": calls.percentile_ms(99),
        "max_ms": calls.percentile_ms(100),
        "elections": int((await client.status()).ballot != ballot),
        "failed_calls": calls.failed,
        "wrong_lookups": sum([await client.call(Plain.find, number) != [number] for number in numbers]),
    }


async def _write_or_read(client: replog.Client, rows: int, number: int) -> None:
    """Insert a row, replace one or read one. Insertions and replacements take turns."""
    if number % 2:
        await client.call(Plain.visits, random.randrange(rows))
    else:
        key = rows + number if number % 4 else random.randrange(rows)
        await client.call(Plain.put, key, key + 1, number)
