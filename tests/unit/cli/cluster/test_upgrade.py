"""``replog upgrade`` and the blocking client against a real node."""

from pathlib import Path

import pytest
import trio

from replog import blocking
from replog.apply.deploys.versions import NEWEST_CLUSTER_VERSION
from tests.ports import reserved_ports
from tests.unit.apply.accounts import AccountsV2
from tests.unit.cli.conftest import Replog
from tests.unit.node.in_process_cluster import running_cluster


async def test_the_blocking_client_has_the_same_methods(tmp_path: Path) -> None:
    def upgrade(address: str) -> list[int]:
        with blocking.connect([address]) as client:
            with pytest.raises(TypeError, match="version"):
                client.activate_version("2")
            return [client.activate_version(2).machine_version, client.upgrade_status().cluster_version]

    async with running_cluster(tmp_path, count=1, machine=lambda _: AccountsV2()) as cluster:
        assert await trio.to_thread.run_sync(upgrade, cluster[1].address) == [2, NEWEST_CLUSTER_VERSION]


@pytest.mark.slow
@pytest.mark.parametrize("words", [("status",), ("activate", 2), ("activate",), ("abort",)])
def test_upgrade_commands_exit_with_3_if_no_node_is_reachable(replog: Replog, words: tuple[object, ...]) -> None:
    (port,) = reserved_ports(1)
    done = replog("upgrade", *words, "--endpoints", f"127.0.0.1:{port}", "--timeout", 0.2)
    assert (done.code, "connection refused" in " ".join(done.err.split())) == (3, True)
