"""Embedded replicas under asyncio, trio and in blocking programs: reads, leadership, failure and shutdown.

These tests start processes. The others are in ``tests/unit/node/test_embedding_forms.py``.
"""

import subprocess
import sys
from pathlib import Path

import pytest

import replog
from replog.errors import StorageError
from tests.unit.node.in_process_cluster import DEADLINE_S
from tests.unit.node.test_embedding_forms import single

__all__ = ["single"]


EXITING = """
import sys, time, trio, replog, replog.blocking
from replog.embedding import process_exit
from tests.unit.node.machines import Ledger

config = replog.ReplicaConfig(data_dir=sys.argv[1], members={"n1": sys.argv[2]})
error = replog.StorageError("on purpose")

async def under_trio():
    async with replog.open_replica(config, Ledger(), exit_on_failure=True) as replica:
        replica._bridge.to_node(replica._node.fail, error)
        await trio.sleep_forever()

def in_a_block_that_ignores_interrupts():
    process_exit.EXIT_GRACE_S = 0.1
    with replog.blocking.open_replica(config, Ledger(), exit_on_failure=True) as replica:
        while True:
            try:
                replica._replica._bridge.to_node(replica._replica._node.fail, error)
                time.sleep(1)
            except KeyboardInterrupt:
                pass
"""


@pytest.mark.slow
@pytest.mark.parametrize("call", ["trio.run(under_trio)", "in_a_block_that_ignores_interrupts()"])
def test_exit_on_failure_ends_the_process_with_the_errors_code(single: replog.ReplicaConfig, call: str) -> None:
    command = [sys.executable, "-c", EXITING + call, str(single.data_dir), *single.members.values()]
    root = Path(__file__).parents[3]
    done = subprocess.run(command, cwd=root, capture_output=True, text=True, timeout=4 * DEADLINE_S, check=False)
    assert done.returncode == StorageError.exit_code
    assert "the embedded replica failed: StorageError: on purpose" in done.stderr
