"""Generate load on a cluster of processes, and check that every replica applied each acknowledged command once."""

import json
import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import count
from typing import Any

import trio

from replog import Client, LocalCluster, NodeStatus, connect
from replog.client import ask_status
from replog.errors import ReplogError

MACHINE = "tests.system.processes.ledger_machine:Ledger"
DEADLINE_S = 60.0
CALLERS = 16
ASKED_AT_ONCE = 1_000
FULL_SPEED_S = 0.5
PAUSE_S = 0.05
STABLE_LEADER = {"paxos": {"election_rounds": 30}}
"""Settings for tests that count elections: a leader may be silent for 3 s. The first election takes as long."""


class Load:
    """Concurrent callers that submit unique ids until they are cancelled.

    They run at full speed during ``goes_on`` and for ``FULL_SPEED_S`` after it, so that the test's next fault meets
    commands in flight. At other times each pauses between its commands, which leaves the cores to a starting node.
    """

    def __init__(self, client: Client) -> None:
        self.client = client
        self.acknowledged: list[bytes] = []
        self.errors: list[ReplogError] = []
        self._full_speed_until_s = math.inf

    async def run_caller(self, name: str) -> None:
        for number in count():
            payload = f"{name}-{number}".encode()
            try:
                receipt = await self.client.submit(payload, timeout=DEADLINE_S)
            except ReplogError as error:
                self.errors.append(error)
                continue
            assert receipt.reply == b"1", (payload, receipt)
            self.acknowledged.append(payload)
            if trio.current_time() > self._full_speed_until_s:
                await trio.sleep(PAUSE_S)

    async def goes_on(self, commands: int = 100) -> None:
        """Wait until that many more commands are acknowledged."""
        goal, self._full_speed_until_s = len(self.acknowledged) + commands, math.inf
        with trio.move_on_after(DEADLINE_S):
            while len(self.acknowledged) < goal:  # noqa: ASYNC110 - other processes: there is no event to wait for
                await trio.sleep(0.01)
            self._full_speed_until_s = trio.current_time() + FULL_SPEED_S
            return
        raise AssertionError(f"no {commands} commands more within {DEADLINE_S:.0f} s; errors: {self.errors[-3:]}")


@asynccontextmanager
async def load(cluster: LocalCluster, *, callers: int = CALLERS, name: str = "load") -> AsyncIterator[Load]:
    """Generate load during the block, through one client that knows all nodes. No call may fail."""
    async with cluster.client(name=name) as client, trio.open_nursery() as nursery:
        the_load = Load(client)
        for number in range(callers):
            nursery.start_soon(the_load.run_caller, f"{name}{number}")
        await the_load.goes_on()
        yield the_load
        nursery.cancel_scope.cancel()
    assert not the_load.errors, the_load.errors[:3]


async def status_of(cluster: LocalCluster, name: str) -> NodeStatus:
    return await ask_status(cluster.endpoint(name), timeout=DEADLINE_S, tls=cluster.tls)


async def settled(cluster: LocalCluster, *names: str) -> list[NodeStatus]:
    """Wait until the nodes, by default all running ones, have the same slot and digest. Fail if they diverge."""
    names = names or tuple(cluster.pids)
    with trio.fail_after(DEADLINE_S):
        while True:
            found = [await status_of(cluster, name) for name in names]
            digests: dict[int, set[str]] = {}
            for status in found:
                digests.setdefault(status.applied_through, set()).add(status.digest)
            # A node withholds the digest of a slot that is not committed.
            assert all(len(equal - {""}) <= 1 for equal in digests.values()), found
            if len({(status.applied_through, status.digest) for status in found}) == 1:
                return found
            await trio.sleep(0.05)


async def check(cluster: LocalCluster, *loads: Load) -> None:
    """Check that every running replica applied each acknowledged command, and no command twice."""
    acknowledged = [payload for the_load in loads for payload in the_load.acknowledged]
    assert acknowledged
    slot = (await settled(cluster))[0].applied_through
    for name in cluster.pids:
        async with connect([cluster.endpoint(name)], tls=cluster.tls) as client:
            doubled = await client.query(b"doubled", consistency="stale", min_slot=slot, timeout=DEADLINE_S)
            assert doubled == b"0", name
            total = int(await client.query(b"total", consistency="stale"))
            assert total >= len(acknowledged), name
            for first in range(0, len(acknowledged), ASKED_AT_ONCE):
                asked = acknowledged[first : first + ASKED_AT_ONCE]
                counts = (await client.query(b" ".join(asked), consistency="stale")).split()
                wrong = [pair for pair in zip(asked, counts, strict=True) if pair[1] != b"1"]
                assert not wrong, (name, wrong[:5])


def node_log_lines(cluster: LocalCluster, name: str) -> list[dict[str, Any]]:
    """Return the log lines of a node."""
    lines = cluster.log_path(name).read_text().split("\n")[:-1]  # the last line may be incomplete
    return [json.loads(line) for line in lines if line.startswith("{")]


async def wait_for_log_event(cluster: LocalCluster, name: str, event: str, text: str) -> None:
    """Wait until a node has logged this event with this text in it."""
    with trio.move_on_after(DEADLINE_S):
        while not _has_logged(cluster, name, event, text):  # noqa: ASYNC110 - as above
            await trio.sleep(0.05)
        return
    raise AssertionError(f"{name} never said {event} with {text!r}: {node_log_lines(cluster, name)[-10:]}")


def _has_logged(cluster: LocalCluster, name: str, event: str, text: str) -> bool:
    return any(line["event"] == event and text in str(line) for line in node_log_lines(cluster, name))
