"""``bench members``: what clients notice when the members of their cluster change."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import attrs
import trio

from bench.load.plan import LoadPlan
from bench.partial_results import exit_code, keep_found
from bench.progress import progress
from bench.replog_system import Replog
from bench.report.result_file import result_file
from bench.report.tables import print_facts
from bench.run_options import Count, CountOrNone, RunOptions, with_own_defaults
from bench.scenarios.membership_change import (
    fill_shop,
    measure_pauses,
    measure_replacement,
    pause_rows,
    replacement_row,
)


@with_own_defaults
def members(
    *,
    changes: CountOrNone = 50,
    orders: CountOrNone = 1_000_000,
    kept: Path | None = None,
    clients: Count = 64,
    connections: Count = 16,
    options: RunOptions = RunOptions(rounds=1, seconds=60.0),  # noqa: B008 - frozen
) -> int:
    """Change the members under load: the pause of a change, and a dead node replaced in a shop with many orders.

    --seconds is the window in which the node is replaced; --rounds means nothing here.

    Parameters
    ----------
    changes
        How many; in each a learner takes the place of one of three voters, whichever it is. 0: none.
    orders
        How many the shop has whose node is replaced; filling it takes minutes. 0: none is replaced.
    kept
        Folder that keeps the filled shop for the next time with as many orders.
    clients
        Commands under way.
    connections
        Client objects that share them.
    """
    plan = LoadPlan(outstanding=clients, connections=connections, warmup_s=options.warmup, seconds=options.seconds)
    facts: list[dict[str, Any]] = []
    tables = []
    failures: list[str] = []
    with options.data_folder() as folder:
        with progress("members", bool(changes) + 2 * bool(orders)) as step, keep_found(facts, failures):
            if changes:
                step(f"{changes} changes")
                found, measured = trio.run(measure_pauses, plan, changes, folder / "pauses")
                tables.append(pause_rows(found, measured))
                facts += [*tables[-1], *map(attrs.asdict, found)]
            if orders:
                step(f"filling a shop with {orders:,} orders")
                shop = fill_shop(kept or folder, orders)
                step("replacing a dead node")
                tables.append([replacement_row(*trio.run(measure_replacement, plan, shop), orders)])
                facts += tables[-1]
        with result_file(
            "members",
            results=options.results,
            data=folder,
            settings=options.settings(changes=changes, orders=orders, clients=clients, connections=connections),
            facts=facts,
            failures=failures,
            systems={Replog.name: Replog().about()},
        ):
            for rows in tables:
                print_facts(rows, is_json=options.as_json)
    return exit_code(failures)
