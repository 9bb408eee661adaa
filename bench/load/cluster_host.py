"""Runs a local cluster of whichever replog is first on ``PYTHONPATH``, for ``bench against``.

    python -m PACKAGE.cluster_host DATA_DIR REPLICAS MODULE:CLASS

It prints one JSON line that describes the cluster, and then one with the nodes' counters for each line on stdin.
The line ``stop NODE`` first stops that node.
"""

import json
import sys
from pathlib import Path

import trio

import replog
from replog.client import ask_status
from replog.local_cluster import local_cluster


async def host(folder: Path, replicas: int, machine: str) -> None:
    """Start the cluster, wait for a leader and describe the cluster on stdout."""
    async with local_cluster(replicas=replicas, state_machine=machine, data_dir=folder) as cluster:
        description = {
            "replog": str(Path(replog.__file__).parent),
            "leader": await cluster.leader(),
            "endpoints": [cluster.endpoint(name) for name in cluster.pids],
            "pids": dict(cluster.pids),
        }
        print(json.dumps(description), flush=True)
        while line := await trio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True):
            if line.startswith("stop "):
                await cluster.stop(line.split()[1])
            counters = {name: (await ask_status(cluster.endpoint(name))).counters for name in cluster.pids}
            print(json.dumps(counters), flush=True)


if __name__ == "__main__":
    trio.run(host, Path(sys.argv[1]), int(sys.argv[2]), sys.argv[3])
