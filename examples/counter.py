"""A replicated counter with embedded replicas, which run inside the program that uses them.

    python examples/counter.py

For brevity, one program holds all three replicas. Three programs on three machines, each with one ``open_replica``
call, would use the same code. The example closes one replica and later reopens it from its data directory.
"""

import asyncio
import logging
import tempfile
from collections.abc import Mapping
from contextlib import aclosing
from pathlib import Path

import structlog

import replog
from replog.ports import free_ports


class Counter(replog.StateMachine):
    """A counter state machine. Each command is a number to add, and the reply is the new total."""

    def apply(self, state: replog.State, command: replog.Command) -> bytes:
        total = int(state.get(b"total", b"0")) + int(command.payload)
        state.put(b"total", b"%d" % total)
        return b"%d" % total

    def query(self, view: replog.StateView, request: bytes) -> bytes:
        return view.get(b"total", b"0")


async def main() -> None:
    # replog logs through structlog. The application chooses the log level and destination.
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.ERROR))
    with tempfile.TemporaryDirectory() as directory:
        members = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(free_ports(3), 1)}
        configs = [
            replog.ReplicaConfig(data_dir=formatted(Path(directory), node, members), members=members)
            for node in members
        ]
        await count(*configs)


async def count(*configs: replog.ReplicaConfig) -> None:
    first, second, third = configs
    async with replog.open_replica(first, Counter()) as one, replog.open_replica(second, Counter()) as two:
        async with replog.open_replica(third, Counter()) as three:
            receipt = await three.submit(b"5")
            print(f"5 makes {receipt.reply.decode()}, in slot {receipt.slot} of the log")
            receipts = await one.submit_many([b"1", b"2", b"3"])
            print(f"1, 2 and 3 make {', '.join(receipt.reply.decode() for receipt in receipts)}")
        print("n3 is closed; two of three are a quorum")
        receipt = await two.submit(b"100")
        print(f"100 makes {receipt.reply.decode()}")

        async with replog.open_replica(third, Counter()) as three:
            own = await three.query(b"", consistency="stale", min_slot=receipt.slot)  # waits until it has caught up
            print(f"n3 is back and shows {own.decode()}")
            total = await three.query(b"")  # linearizable: includes every write acknowledged so far
            print(f"the counter is at {total.decode()}")
            async with aclosing(three.follow(from_slot=1)) as log:
                async for entry in log:
                    if entry.slot == receipt.slot:
                        break
            print(f"the log can be read from slot 1 to {entry.slot}")


def formatted(directory: Path, node: str, members: Mapping[str, str]) -> Path:
    """Format a node's data directory and return its path. Do this only once per node."""
    replog.format_directory(directory / node, node=node, members=members, cluster="counters")
    return directory / node


if __name__ == "__main__":
    asyncio.run(main())
