"""The client's I/O loop on every kind of event loop: callers, retries, backpressure and failures in callbacks."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager

import anyio
import anyio.from_thread
import attrs
import pytest
import trio

import replog
from replog.apply.outcomes import SubmissionRefused
from replog.client.core.protocol import ClientProtocol
from tests.loop_clock import pass_time
from tests.unit.net.test_reactor import Run, run

from .scripted_nodes import Script, ScriptedConnection, ScriptedNode, leads, scripted_nodes

__all__ = ["run"]

PATIENT = replog.ClientOptions(timeout_s=600, dial_timeout_s=600, ping_after_s=600, hung_after_s=600)


@contextmanager
def node_in_thread(script: Script) -> Iterator[ScriptedNode]:
    with (
        anyio.from_thread.start_blocking_portal("trio") as portal,
        portal.wrap_async_context_manager(scripted_nodes(script)) as (node,),
    ):
        yield node


def test_a_cancelled_call_does_not_affect_the_rest_of_its_batch(run: Run) -> None:
    receipts: dict[bytes, replog.Receipt] = {}

    async def submit(client: replog.Client, payload: bytes) -> None:
        with anyio.CancelScope() as scope:
            if payload == b"cancelled":
                scope.cancel()
            receipts[payload] = await client.submit(payload)

    async def test() -> None:
        async with replog.connect([node.address], options=PATIENT) as client:
            for payloads in ([b"a", b"cancelled", b"b"], [b"c", b"d", b"e"]):
                async with anyio.create_task_group() as callers:
                    for payload in payloads:
                        callers.start_soon(submit, client, payload)

    with node_in_thread(leads) as node:
        run(test)
    sent = [payload for commands in node.commands for payload in commands.payloads]
    assert {payload: sent[receipt.sequence - 1] for payload, receipt in receipts.items()} == {
        payload: payload for payload in (b"a", b"b", b"c", b"d", b"e")
    }


@pytest.mark.slow
def test_a_refused_request_is_resent_after_the_backoff(run: Run) -> None:
    async def refuses_twice(connection: ScriptedConnection) -> None:
        connection.welcome()
        for _ in range(2):
            await connection.receive()
            connection.send(SubmissionRefused(0, 0, "overloaded", "the queue is full"))
        await connection.serve()

    async def test() -> None:
        async with replog.connect([node.address], options=PATIENT) as client:
            assert (await client.submit(b"a")).reply == b"reply"

    with node_in_thread(refuses_twice) as node:
        run(test)
    assert node.connections_accepted == 1


@pytest.mark.slow
def test_the_client_stops_sending_while_the_socket_is_backed_up(run: Run) -> None:
    may_read = threading.Event()

    async def reads_late(connection: ScriptedConnection) -> None:
        connection.welcome()
        while not connection.node.commands:
            for message in await connection.receive():
                connection.answer(message)
        await trio.to_thread.run_sync(may_read.wait)
        await connection.serve()

    async def test() -> None:
        options = replog.ClientOptions(
            timeout_s=600, ping_after_s=600, hung_after_s=600, unsent_bytes_max=1, in_flight_bytes_max=2**30
        )
        async with replog.connect([node.address], options=options) as client, anyio.create_task_group() as callers:
            await client.submit(b"first")
            link, session = client._io_loop.link, client._io_loop.session
            assert link is not None
            callers.start_soon(client.submit_many, [bytes(2**19)] * 48)
            while not link.unsent_bytes:  # noqa: ASYNC110
                await anyio.sleep(0.01)
            callers.start_soon(client.submit, b"last")
            await anyio.wait_all_tasks_blocked()
            assert len(session._pending.calls) == 48
            may_read.set()

    with node_in_thread(reads_late) as node:
        try:
            run(test)
        finally:
            may_read.set()
    assert node.commands[-1].payloads == [b"last"]


@pytest.mark.slow
@pytest.mark.parametrize("method", ["take", "on_messages"])
def test_a_bug_in_a_callback_fails_only_that_client(run: Run, method: str, monkeypatch: pytest.MonkeyPatch) -> None:
    working = getattr(ClientProtocol, method)

    async def submit_and_fail() -> None:
        async with replog.connect([node.address], options=PATIENT) as client:
            with pytest.raises(replog.Unavailable, match="ZeroDivisionError"):
                await client.submit(b"a")

    async def test() -> None:
        monkeypatch.setattr(ClientProtocol, method, lambda *_: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            await submit_and_fail()
        monkeypatch.setattr(ClientProtocol, method, working)
        async with replog.connect([node.address], options=PATIENT) as client:
            assert (await client.submit(b"a")).reply == b"reply"

    with node_in_thread(leads) as node:
        run(test)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("callers", "limit"), [(1, {"in_flight_bytes_max": 1}), (600, {"in_flight_commands_max": 100})]
)
def test_a_caller_whose_own_flush_splits_its_group_gets_its_reply(run: Run, callers: int, limit: dict) -> None:
    receipts: list[replog.Receipt] = []

    async def submit(client: replog.Client) -> None:
        receipts.append(await client.submit(b"xx"))

    async def test() -> None:
        async with replog.connect([node.address], options=attrs.evolve(PATIENT, **limit)) as client:
            for _ in range(5):
                async with anyio.create_task_group() as tasks:
                    for _ in range(callers):
                        tasks.start_soon(submit, client)

    with node_in_thread(leads) as node:
        run(test)
    assert sorted(receipt.sequence for receipt in receipts) == list(range(1, 5 * callers + 1))


@pytest.mark.parametrize("is_connected", [True, False])
async def test_an_idle_client_does_not_poll_and_its_next_call_still_times_out(
    is_connected: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def answers_one_command(connection: ScriptedConnection) -> None:
        if not connection.node.commands:
            connection.welcome()
        while not connection.node.commands:
            for message in await connection.receive():
                connection.answer(message)
        await trio.sleep_forever()

    polls: list[float] = []
    async with (
        scripted_nodes(answers_one_command) as (node,),
        replog.connect([node.address], options=PATIENT) as client,
    ):
        await client.submit(b"a")
        if not is_connected and (link := client._io_loop.link):
            link.close()
        await pass_time(0.2)
        with monkeypatch.context() as patch:
            patch.setattr(ClientProtocol, "end_overdue", polls.append)
            await pass_time(0.5)
        assert polls == []
        with trio.fail_after(10), pytest.raises(replog.OutcomeUnknown if is_connected else replog.Unavailable):
            await client.submit(b"b", timeout=0.05)
