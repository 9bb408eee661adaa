"""Measure the CPU cost of a metrics scrape: ``python -m tests.unit.admin_http.scrape_cost``.

The cost on the node's thread should be the same for a small node and for one with many keys and sessions.
"""

from __future__ import annotations

import tempfile
import time
from collections.abc import Callable
from contextlib import AsyncExitStack
from pathlib import Path

import trio

from replog.node.monitoring.status_provider import encode_status_part, metrics
from replog.node.server import Node
from tests.unit.node.in_process_cluster import running_cluster

KEYS = 100_000
SESSIONS = 300
LOOKS = 200


def cost_ms(look: Callable[[], object]) -> float:
    look()
    began_s = time.thread_time()
    for _ in range(LOOKS):
        look()
    return 1000 * (time.thread_time() - began_s) / LOOKS


def show(node: Node, what: str) -> None:
    """Print one line of the table."""
    parts = (lambda: metrics(node), lambda: encode_status_part(node, ""), lambda: encode_status_part(node, "history"))
    print(f"| {what} | {' | '.join(f'{cost_ms(part):.2f} ms' for part in parts)} |", flush=True)


async def main() -> None:
    with tempfile.TemporaryDirectory() as folder:
        async with running_cluster(Path(folder), count=1) as cluster, cluster.client() as client:
            node = cluster[1].node
            await client.submit(b"a")
            print("| a node with | /metrics | its part of /status.json | of /history.json |\n|---|---|---|---|")
            show(node, "1 key, 1 session")
            for first in range(0, KEYS, 5_000):
                await client.submit_many([b"%d" % number for number in range(first, first + 5_000)], timeout=60.0)
            async with AsyncExitStack() as clients:
                for _ in range(SESSIONS):
                    await (await clients.enter_async_context(cluster.client())).submit(b"a")
                show(node, f"{KEYS:,} keys, {node.applier.sessions_open:,} sessions")


if __name__ == "__main__":
    trio.run(main)
