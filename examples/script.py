"""A synchronous script whose threads share one blocking replica or client.

    python examples/script.py

This embeds a one-node cluster with the counter from ``counter.py``. To use a running cluster, pass its endpoints:

    python examples/script.py 127.0.0.1:7101 127.0.0.1:7102 127.0.0.1:7103
"""

import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor

from counter import Counter

import replog
import replog.blocking
from replog.ports import free_ports


def count(log: replog.blocking.Client) -> None:
    before = int(log.query(b""))
    receipt = log.submit(b"5", timeout=5.0)
    print(f"5 more is {int(receipt.reply) - before} more")

    with ThreadPoolExecutor(8) as threads:  # like a web framework with one thread per request
        replies = [int(receipt.reply) for receipt in threads.map(log.submit, [b"1"] * 100)]
    print(f"100 calls from 8 threads gave {len(set(replies))} different totals")

    log.submit_many([b"-1"] * 100)
    print(f"100 less, and it stands at {int(log.query(b'')) - before} more than before")
    print(f"{log.status().leader} leads")


def main(endpoints: list[str]) -> None:
    if endpoints:
        with replog.blocking.connect(endpoints, name="script") as client:
            count(client)
        return
    with tempfile.TemporaryDirectory() as directory:
        members = {"n1": f"127.0.0.1:{free_ports(1)[0]}"}
        replog.format_directory(directory, node="n1", members=members, cluster="script")
        config = replog.ReplicaConfig(data_dir=directory, members=members)
        with replog.blocking.open_replica(config, Counter()) as replica:
            count(replica)


if __name__ == "__main__":
    main(sys.argv[1:])
