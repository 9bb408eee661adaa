"""A benchmark fails if a node has ended that it did not stop."""

import os
import re
import signal
from contextlib import nullcontext
from functools import partial

import pytest

from bench.errors import BenchError, ChildFailed
from bench.node_exits import checked, checked_cluster
from bench.replog_system import Replog
from bench.systems import LOOPBACK
from tests.polling import eventually
from tests.repository.imports import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.processes]


async def test_a_restarted_node_of_a_local_cluster_is_checked_again(tmp_path):
    with pytest.raises(ChildFailed, match="n1 ended with exit code -9"):  # noqa: PT012 - the exit of the block raises
        async with checked_cluster(replicas=1, state_machine="replog.recipes:Store", data_dir=tmp_path) as cluster:
            await cluster.stop("n1", timeout_s=120)
            await cluster.start("n1", timeout_s=120)
            os.kill(cluster.pids["n1"], signal.SIGKILL)
            await cluster.wait_ended("n1")


@pytest.mark.parametrize("is_intended", [True, False])
async def test_a_system_fails_unless_the_benchmark_has_killed_the_node(tmp_path, is_intended):
    with nullcontext() if is_intended else pytest.raises(ChildFailed, match="n1 ended"):
        async with checked(Replog().running(tmp_path, [LOOPBACK])) as cluster:
            cluster.kill("n1") if is_intended else os.kill(cluster.servers["n1"], signal.SIGKILL)
            await eventually(lambda: not cluster.servers)


@pytest.mark.parametrize("is_system", [True, False])
async def test_a_failing_benchmark_names_the_node_that_has_ended(tmp_path, is_system):
    local = partial(checked_cluster, replicas=1, state_machine="replog.recipes:Store", data_dir=tmp_path)
    with pytest.raises(ChildFailed, match=r"(?s)n1 ended.*no leader"):  # noqa: PT012 - the exit of the block raises
        async with checked(Replog().running(tmp_path, [LOOPBACK])) if is_system else local() as cluster:
            pids = lambda: cluster.servers if is_system else cluster.pids  # noqa: E731
            os.kill(pids()["n1"], signal.SIGKILL)
            await eventually(lambda: not pids())
            raise BenchError("no leader")


def test_no_benchmark_starts_an_unchecked_cluster():
    starts = re.compile(r"local_cluster\(|^(?!.*(super|checked)\().*\.running\(", re.MULTILINE)
    found = {path.name for path in ROOT.glob("bench/**/*.py") if starts.search(path.read_text())}
    assert found == {"node_exits.py", "replog_system.py", "cluster_host.py"}
