"""A node with a backlog still lets its other tasks, such as handshakes, advance."""

from pathlib import Path

import pytest
import trio

import replog
from replog.node.server import Node
from replog.wire.client_messages import Query
from tests.polling import wait_until
from tests.ports import reserved_ports

from .machines import Ledger


@pytest.mark.parametrize("has_local_reads", [False, True])
async def test_a_task_takes_several_steps_between_two_long_turns(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_local_reads: bool
) -> None:
    members = {"n1": f"127.0.0.1:{reserved_ports(1)[0]}"}
    replog.format_directory(tmp_path / "n1", node="n1", members=members, cluster="test")
    monkeypatch.setattr("replog.node.server.LONG_TURN_S", 0.0)
    turns: list[int] = []

    async def take_steps(node: Node) -> None:
        with monkeypatch.context() as backlog:
            backlog.setattr(node.driver.dispatcher, "is_awaited", lambda: True)
            node.turn()
            before = node.driver.turns
            for number in range(1, 301):
                if has_local_reads:
                    link.receive([Query(number, False, [b""], is_local=True)])
                await trio.lowlevel.checkpoint()
        turns.append(node.driver.turns - before)

    config = replog.ReplicaConfig(data_dir=tmp_path / "n1", members=members)
    async with replog.open_replica(config, Ledger()) as replica:
        link = replica._local_reads._open_link()
        replica._bridge.to_node(trio.lowlevel.spawn_system_task, take_steps, replica._node)
        await trio.to_thread.run_sync(wait_until, lambda: bool(turns))
    assert 0 < turns[0] < 100
