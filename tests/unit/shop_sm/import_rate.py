"""Measure ``shop order import`` against ``shop load``: ``python -m tests.unit.shop_sm.import_rate [--lines N]``.

Each run is the real command, from its start to its exit, against three new replicas. The import runs with a tenth of
the lines and with all of them, which shows how its peak memory grows. This is not a test, because it measures time.
"""

import argparse
import datetime
import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import trio

from replog import local_cluster

CUSTOMERS = 20_000


def write_file(path: Path, lines: int, lines_per_order: int) -> int:
    """Write a CDNOW file (.txt) or invoice lines (.csv), and return the revenue in cents."""
    revenue = 0
    with path.open("w") as file:
        if path.suffix == ".csv":
            file.write("order,date,customer,sku,quantity,price,description,currency\n")
        for line in range(lines):
            order, quantity, cents = line // lines_per_order, 1 + line % 4, 100 + line * 37 % 3_000
            at, customer = datetime.datetime(2020, 1, 1) + datetime.timedelta(minutes=order), order * 7 % CUSTOMERS
            revenue += quantity * cents
            if path.suffix == ".csv":
                product = line % 5_000
                file.write(f"{order},{at},{customer},S{product},{quantity},{cents / 100},Product {product},USD\n")
            else:
                file.write(f"{customer:05} {at:%Y%m%d} {quantity} {quantity * cents / 100:.2f}\n")
    return revenue


def run_command(words: list[str]) -> tuple[int, float, float]:
    """Run ``shop WORDS``, and return the revenue that it read back, its seconds and its peak memory in MiB."""
    begun_s = time.monotonic()
    with subprocess.Popen([sys.executable, "-m", "shop_sm", *words, "--json"], stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        output = process.stdout.read()
        _, status, usage = os.wait4(process.pid, 0)
    assert status == 0, output
    fields = json.loads(output)
    peak_mib = usage.ru_maxrss / (2**20 if sys.platform == "darwin" else 2**10)
    return fields.get("currencies", [fields])[0]["revenue_minor"], time.monotonic() - begun_s, peak_mib


async def measure(command: str, name: str, lines: int, lines_per_order: int) -> tuple[float, float]:
    """Return the lines per second and the peak memory in MiB."""
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, name)
        revenue = write_file(path, lines, lines_per_order)
        async with local_cluster(state_machine="shop_sm:Shop") as cluster:
            words = [*command.split(), str(path), "--endpoints", ",".join(cluster.endpoints)]
            held, seconds, peak_mib = await trio.to_thread.run_sync(run_command, words)
    assert held == revenue, (held, revenue)
    print(f"shop {command:13}{lines:>10,} lines{seconds:8.1f} s{lines / seconds:9,.0f} lines/s{peak_mib:7.0f} MiB")
    return lines / seconds, peak_mib


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--lines", type=int, default=700_000)
    parser.add_argument("--lines-per-order", type=int, default=1, help="1 is the slowest case (default)")
    options = parser.parse_args()
    load_rate, _ = await measure("load", "orders.txt", options.lines, 1)
    _, small_mib = await measure("order import", "orders.csv", options.lines // 10, options.lines_per_order)
    rate, large_mib = await measure("order import", "orders.csv", options.lines, options.lines_per_order)
    print(f"the import has {rate / load_rate:.2f} times the rate of the load")
    print(f"ten times the lines take {large_mib / small_mib:.2f} times the memory")


if __name__ == "__main__":
    trio.run(main)
