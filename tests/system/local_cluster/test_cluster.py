"""A local cluster has the requested settings, and leaves no process or file behind.

These tests start processes. The others are in ``tests/unit/local_cluster/test_cluster.py``.
"""

import socket
from pathlib import Path

import pytest
import trio

import replog
from replog.errors import ConfigError, Unavailable
from replog.local_cluster.workdir import toml
from replog.paxos.ballot import NodeId
from replog.paxos.membership import Membership
from replog.ports import free_ports
from replog.storage.datadir.layout import format_directory
from tests.unit.node.machines import Ledger


class ExitingCluster(replog.LocalCluster):
    """A local cluster whose processes exit immediately, as they do when their port is in use."""

    def _command(self, name: str) -> list[str]:
        return ["false"]


@pytest.mark.slow
async def test_another_clusters_node_at_the_same_address_is_not_mistaken_for_ours(tmp_path: Path) -> None:
    """A local cluster does not mistake another cluster's node at its address for its own.

    Otherwise the program would write to the wrong cluster.
    """
    members = {"n1": f"127.0.0.1:{free_ports(1)[0]}"}
    replog.format_directory(tmp_path / "other", node="n1", members=members, cluster="other")
    async with replog.open_replica(replog.ReplicaConfig(data_dir=tmp_path / "other", members=members), Ledger()) as n1:
        await n1.submit(b"it leads")
        cluster = ExitingCluster(tmp_path, {replog.NodeId(1): members["n1"]}, "shop_sm:Shop", {})
        cluster._format()
        cluster._spawn("n1")
        with pytest.raises(Unavailable, match=r"(?s)n1 exited with code 1(?!.*lines of n2).*why n1 stopped"):
            await cluster.wait_until_serving()
        with pytest.raises(Unavailable, match="no replica runs"):
            await cluster.leader()


def test_a_base_port_in_use_is_reported_before_formatting(tmp_path: Path) -> None:
    """A base port that is in use is reported before any directory is formatted or any node is started."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        cluster = replog.local_cluster(state_machine="shop_sm:Shop", data_dir=tmp_path, base_port=port)
        with pytest.raises(ConfigError, match=f"port {port} can't be used .Address already in use."):
            trio.run(cluster.__aenter__)
    assert not list(tmp_path.glob("n*"))


def test_the_error_advises_freeing_a_port_that_the_log_has_fixed(tmp_path: Path) -> None:
    """The error advises freeing the port, because after n2 has joined the log fixes the addresses of both nodes."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        members = {"n1": f"127.0.0.1:{free_ports(1)[0]}", "n2": f"127.0.0.1:{port}"}
        for version, node in enumerate(members, 1):
            membership = Membership(version=version, voters=(NodeId(1), NodeId(2))[:version])
            format_directory(tmp_path / node, node=NodeId(version), cluster=bytes(16), membership=membership)
            (tmp_path / f"{node}.toml").write_text(toml({"members": members}))
        cluster = replog.local_cluster(state_machine="shop_sm:Shop", data_dir=tmp_path, base_port=free_ports(1)[0])
        with pytest.raises(ConfigError, match=f"port {port} can't be used .*; otherwise stop the program that uses it"):
            trio.run(cluster.__aenter__)
