"""A node that has a thread of its own applies commands there, with the same stack as every other caller.

These tests start processes. The others are in ``tests/unit/node/test_node_thread.py``.
"""

import subprocess
import sys
from pathlib import Path

import pytest

import replog
from replog.apply.applier import Applier
from tests.unit.apply.harness import Run
from tests.unit.node.in_process_cluster import DEADLINE_S
from tests.unit.node.test_embedding import formatted
from tests.unit.node.test_node_thread import Probe

pytestmark = pytest.mark.slow


class SharedProbe(Probe):
    """A machine that every replica runs, as it does the shop. Only such a machine needs one stack everywhere (L1)."""

    _replog_is_deterministic = True


async def test_a_command_has_the_same_stack_on_every_kind_of_node(tmp_path: Path, unused_ports: list[int]) -> None:
    """The recursion depth is the same offline, embedded and under ``replog serve``.

    The depth available to C code depends on the thread.
    """
    offline = Run(SharedProbe().apply)
    offline.applier = Applier(SharedProbe(), offline.store)  # avoids the stack frame that Run's wrapper machine adds
    machine = f"{SharedProbe.__module__}:SharedProbe"
    async with (
        replog.open_replica(formatted(tmp_path, 1, unused_ports[:1]), SharedProbe()) as replica,
        replog.local_cluster(replicas=1, state_machine=machine, data_dir=tmp_path / "served") as cluster,
        replog.connect(cluster.endpoints) as client,
    ):
        for _ in range(10):  # CPython specializes a function after eight calls, which can save a level
            depths = [offline(b"depth")[0]]
            depths += [(await node.submit(b"depth", timeout=DEADLINE_S)).reply for node in (replica, client)]
    assert depths == [depths[0]] * 3


ABANDONING = """
import asyncio, sys, replog
from tests.unit.node.machines import Ledger

async def main():
    config = replog.ReplicaConfig(data_dir=sys.argv[1], members={"n1": sys.argv[2]})
    await replog.open_replica(config, Ledger()).__aenter__()

asyncio.new_event_loop().run_until_complete(main())
"""


def test_a_program_may_exit_while_its_replica_runs(tmp_path: Path, unused_ports: list[int]) -> None:
    config = formatted(tmp_path, 1, unused_ports[:1])
    command = [sys.executable, "-c", ABANDONING, str(config.data_dir), *config.members.values()]
    done = subprocess.run(command, capture_output=True, text=True, timeout=4 * DEADLINE_S, check=False)
    assert done.returncode == 0, done.stderr
