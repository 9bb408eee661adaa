"""A real cluster runs in Python's development mode, which fills allocated memory and reports unclosed resources."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.repository.imports import ROOT

pytestmark = pytest.mark.processes

PROGRAM = """
import gc, sys, anyio, replog

async def main():
    machine = "tests.unit.node.machines:Ledger"
    async with replog.local_cluster(replicas=3, state_machine=machine, data_dir=sys.argv[1]) as cluster:
        async with replog.connect(cluster.endpoints) as client:
            print((await client.submit(b"a", timeout=120)).reply.decode())
        for endpoint in cluster.endpoints:
            await replog.ask_status(endpoint, timeout=120)

anyio.run(main, backend=sys.argv[2])
gc.collect()
"""


@pytest.mark.slow
@pytest.mark.parametrize("backend", ["trio", "asyncio"])
def test_a_cluster_starts_and_commits_without_warnings(tmp_path: Path, backend: str) -> None:
    """The environment variable turns the mode on in the replicas, too."""
    command = [sys.executable, "-X", "dev", "-c", PROGRAM, str(tmp_path), backend]
    environment = os.environ | {"PYTHONDEVMODE": "1"}
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (0, "1\n"), done.stderr
    logs = [path.read_text() for path in tmp_path.glob("*.log")]
    assert len(logs) == 3
    for output in (done.stderr, *logs):
        assert "Warning" not in output, output
