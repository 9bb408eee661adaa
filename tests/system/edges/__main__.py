"""``make edges``: run every row of the matrix and print its exit code and message. Exit with 1 if a row fails."""

import argparse
import os
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from anyio.from_thread import start_blocking_portal

from replog.cli.kit import print_line
from replog.cli.kit.console import shown
from replog.local_cluster import local_cluster

from .rows import Row, every_row
from .runner import RowResult, run_row, template


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.system.edges", description=__doc__)
    parser.add_argument("words", nargs="*", help="only rows in whose area or text all of these are")
    parser.add_argument("--faults", action="store_true", help="print only rows that are wrong")
    parser.add_argument("--part", default="1/1", help="only one part of several, like 2/8")
    chosen = parser.parse_args()
    part, parts = map(int, chosen.part.split("/"))
    rows = [row for row in every_row() if all(word in f"{row.area} {row.what}" for word in chosen.words)]
    rows = rows[part - 1 :: parts]
    wrong = 0
    for ended in _ended(rows):
        wrong += bool(ended.fault)
        if ended.fault or not chosen.faults:
            print_line(_line(ended))
    print_line(f"{len(rows) - wrong:,} rows right, {wrong:,} wrong")
    return 1 if wrong else 0


def _ended(rows: list[Row]) -> Iterator[RowResult]:
    """Start a shop cluster, run the rows concurrently (they mostly wait), and yield their results in order."""
    with ExitStack() as stack:
        folder = Path(
            stack.enter_context(tempfile.TemporaryDirectory(prefix="replog-edges-", ignore_cleanup_errors=True))
        )
        portal = stack.enter_context(start_blocking_portal("trio"))
        shop = portal.wrap_async_context_manager(local_cluster(replicas=1, state_machine="shop_sm:Shop"))
        served = stack.enter_context(shop).endpoints[0]
        templates = template(folder)
        workers = 2 * (os.cpu_count() or 1)
        pool = ThreadPoolExecutor(workers)
        stack.callback(pool.shutdown, cancel_futures=True)
        yield from pool.map(lambda row: run_row(row, templates, folder, served), rows)


def _line(ended: RowResult) -> str:
    said = shown((ended.fault and f"WRONG: {ended.fault}: {ended.sentence}") or ended.sentence)
    return (
        f"{ended.code:>4}  {ended.took_s:>5.1f} s  {ended.row.area:<11}  {shown(ended.row.what)[:90]:<90}  {said[:140]}"
    )


if __name__ == "__main__":
    sys.exit(main())
