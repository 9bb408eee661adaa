"""An embedded replica answers stale reads without the driver, and must still reveal only verified state (V3)."""

from contextlib import AsyncExitStack
from pathlib import Path

import attrs
import pytest
import trio

import replog
from replog.config import NodeOptions
from replog.paxos.replication.acceptor import Acceptor
from replog.state_machine import Command, State
from replog.storage.datadir.create import format_directory
from tests.polling import eventually

from .in_process_cluster import DEADLINE_S
from .machines import AllDivergeLedger
from .test_embedding import config_of


class WatchedLedger(AllDivergeLedger):
    """A ledger that tells the test when it has run a command."""

    def __init__(self, number: int, ran: list[bytes]) -> None:
        super().__init__(number)
        self._report = ran.append

    def apply(self, state: State, command: Command) -> bytes:
        self._report(command.payload)
        return super().apply(state, command)


@pytest.mark.slow
async def test_a_stale_read_does_not_show_a_write_that_is_not_chosen(
    tmp_path: Path, unused_ports: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    ran: list[bytes] = []
    machines = {number: WatchedLedger(number, ran) for number in (1, 2)}
    options = NodeOptions(stop_timeout_s=0.1)
    async with AsyncExitStack() as stack:
        replicas = []
        for number, machine in machines.items():
            config = attrs.evolve(config_of(tmp_path, number, unused_ports[:2]), node=options)
            format_directory(config.data_dir, node=f"n{number}", members=["n1", "n2"], cluster="stale")
            replicas.append(await stack.enter_async_context(replog.open_replica(config, machine)))
        for replica in replicas:
            assert await replica.query(b"a", consistency="stale", timeout=DEADLINE_S) == b"0"
        async with trio.open_nursery() as nursery:
            await replicas[0].submit(b"opens the session")
            monkeypatch.setattr(Acceptor, "on_accept", lambda *_: None)
            nursery.start_soon(lambda: replicas[0].submit(b"a", timeout=10 * DEADLINE_S))
            await eventually(lambda: b"a" in ran)
            for replica in 5 * replicas:  # a read that finds the node busy goes through the driver instead
                assert await replica.query(b"a", consistency="stale", timeout=DEADLINE_S) == b"0"
            nursery.cancel_scope.cancel()
