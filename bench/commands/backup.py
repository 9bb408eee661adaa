"""``bench backup``: what saving a shop costs its customers, and how soon a new one begins with it."""

from __future__ import annotations

from functools import partial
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
from bench.scenarios.backup import measure_restoring, measure_saving, saving_row
from bench.scenarios.membership_change import fill_shop


@with_own_defaults
def backup(
    *,
    orders: CountOrNone = 1_000_000,
    kept: Path | None = None,
    asked: bool = False,
    clients: Count = 64,
    connections: Count = 16,
    options: RunOptions = RunOptions(rounds=1, seconds=40.0),  # noqa: B008 - frozen
) -> int:
    """Save a shop with many orders while more are placed, archive its log, and restore it.

    --seconds is the window in which all of that happens but the restore; --rounds means nothing here.

    Parameters
    ----------
    orders
        How many the shop has; filling it takes minutes.
    kept
        Folder that keeps the filled shop for the next time with as many orders, as of `bench members`.
    asked
        Ask a node for its state, as from another machine, instead of reading it in the node's directory.
    clients
        Commands under way.
    connections
        Client objects that share them.
    """
    plan = LoadPlan(outstanding=clients, connections=connections, warmup_s=options.warmup, seconds=options.seconds)
    facts: list[dict[str, Any]] = []
    failures: list[str] = []
    with options.data_folder() as folder:
        with progress("backup", 3) as step, keep_found(facts, failures):
            step(f"filling a shop with {orders:,} orders")
            shop = fill_shop(kept or folder, orders)
            step("saving it under load")
            saved = folder / "saved"
            saved.mkdir()
            found, measured = trio.run(partial(measure_saving, is_asked=asked), plan, shop, saved)
            facts += [{"orders": orders} | saving_row(found, measured, saved), attrs.asdict(found)]
            step("restoring it")
            facts[0]["restore_s"] = round(trio.run(measure_restoring, saved), 1)
        with result_file(
            "backup",
            results=options.results,
            data=folder,
            settings=options.settings(orders=orders, asked=asked, clients=clients, connections=connections),
            facts=facts,
            failures=failures,
            systems={Replog.name: Replog().about()},
        ):
            print_facts(facts[:1], is_json=options.as_json)
    return exit_code(failures)
