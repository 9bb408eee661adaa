"""A node that has a thread of its own applies commands there, with the same stack as every other caller."""

import threading
from functools import partial
from pathlib import Path

import pytest
import structlog
import trio

import replog
from replog.apply.execution.fixed_stack import in_place
from replog.embedding.node_thread import run_in_node_thread
from replog.state_machine import Command, State
from tests.unit.apply.test_fixed_stack import deepest_json, deepest_python

from .in_process_cluster import DEADLINE_S
from .machines import Ledger
from .test_embedding import formatted


class Probe(Ledger):
    """Replies with the name of its thread, or with how deep it can recurse in C and in Python."""

    def apply(self, state: State, command: Command) -> bytes:
        if command.payload == b"thread":
            return threading.current_thread().name.encode()
        return b"%d %d" % (deepest_json(), deepest_python())


@pytest.mark.slow
async def test_an_embedded_replica_applies_in_the_thread_of_its_loop(tmp_path: Path, unused_ports: list[int]) -> None:
    async with replog.open_replica(formatted(tmp_path, 1, unused_ports[:1]), Probe()) as replica:
        assert (await replica.submit(b"thread", timeout=DEADLINE_S)).reply == b"replog replica"


@pytest.mark.slow
@pytest.mark.parametrize(("start", "thread"), [("start_soon", b"replog replica"), ("start", b"replog apply")])
async def test_run_replica_never_applies_in_the_programs_thread(
    tmp_path: Path, unused_ports: list[int], start: str, thread: bytes
) -> None:
    config = formatted(tmp_path, 1, unused_ports[:1])
    async with trio.open_nursery() as nursery, replog.connect(list(config.members.values())) as client:
        if start == "start":
            await nursery.start(replog.run_replica, config, Probe())
        else:
            nursery.start_soon(replog.run_replica, config, Probe())
        assert (await client.submit(b"thread", timeout=DEADLINE_S)).reply == thread
        nursery.cancel_scope.cancel()


@pytest.mark.slow
async def test_a_replica_logs_with_the_programs_context_variables(tmp_path: Path, unused_ports: list[int]) -> None:
    """The program's context variables appear on log events from both a driver turn and a node task."""
    config = formatted(tmp_path, 1, unused_ports[:1])
    with (
        structlog.contextvars.bound_contextvars(service="shop"),
        structlog.testing.capture_logs([structlog.contextvars.merge_contextvars]) as lines,
    ):
        async with replog.open_replica(config, Ledger()) as replica:
            await replica.submit(b"a", timeout=DEADLINE_S)
    assert {"became_leader", "stopped"} <= {line["event"] for line in lines if line.get("service") == "shop"}


async def test_results_and_errors_of_commands_return_to_the_loop() -> None:
    async def main() -> None:
        assert in_place(lambda: (1, 2)) == (1, 2)
        with pytest.raises(ZeroDivisionError):
            in_place(partial(divmod, 1, 0))
        in_place(partial({}.__getitem__, "missing"))

    with pytest.raises(KeyError, match="missing"):
        await run_in_node_thread(main)
