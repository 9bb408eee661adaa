"""Abusive requests to a real node's admin listener do not affect the replica."""

import pytest
import trio

from replog import ask_status, local_cluster
from tests.system.processes.load import DEADLINE_S, STABLE_LEADER

pytestmark = pytest.mark.processes

SETTINGS = {**STABLE_LEADER, "admin": {"address": "127.0.0.1:0"}}
GARBAGE = (b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n" * 50, b"\xff" * 100_000, b"GET /" + b"x" * 9_000, b"")


async def send_without_reading(address: str, what: bytes) -> None:
    """Send ``what`` on new connections forever, without reading the responses."""
    host, port = address.split(":")
    while True:
        try:
            async with await trio.open_tcp_stream(host, int(port)) as stream:
                await stream.send_all(what)
                await trio.sleep(0.001)
        except OSError:
            await trio.sleep(0.001)
        except trio.BrokenResourceError:
            pass


@pytest.mark.slow
async def test_a_flood_on_the_admin_listener_disrupts_no_command_or_leadership() -> None:
    """While twenty tasks flood the leader's admin listener, it keeps its leadership and answers every command."""
    async with local_cluster(
        state_machine="tests.system.processes.ledger_machine:Ledger", settings=SETTINGS
    ) as cluster:
        leader = await cluster.leader()
        before = await ask_status(cluster.endpoint(leader), timeout=DEADLINE_S)
        async with cluster.client() as client, trio.open_nursery() as nursery:
            for number in range(20):
                nursery.start_soon(send_without_reading, before.admin_address, GARBAGE[number % len(GARBAGE)])
            for number in range(300):
                assert (await client.submit(b"%d" % number, timeout=DEADLINE_S)).reply == b"1"
            nursery.cancel_scope.cancel()
        after = await ask_status(cluster.endpoint(leader), timeout=DEADLINE_S)
        assert (after.role, after.ballot) == ("leader", before.ballot)
