"""The benchmarks measure PySyncObj only as a complete cluster."""

from pathlib import Path

import pytest

from bench.errors import ChildFailed
from bench.peers import pysyncobj
from bench.systems import LOOPBACK, Host
from tests.ports import reserved_ports

pytestmark = [pytest.mark.slow, pytest.mark.processes]


@pytest.fixture(autouse=True)
def _reserve_ports(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pysyncobj, "free_ports", reserved_ports)


async def test_three_connected_nodes_elect_a_leader(tmp_path: Path) -> None:
    async with pysyncobj.PySyncObj().running(tmp_path, [LOOPBACK] * 3) as cluster:
        assert await cluster.leader() in cluster.servers


async def test_a_quorum_without_the_third_node_is_refused(tmp_path: Path) -> None:
    exits_at_once = Host(enter=("false",))
    with pytest.raises(ChildFailed):
        async with pysyncobj.PySyncObj().running(tmp_path, [exits_at_once, LOOPBACK, LOOPBACK]):
            pass
