"""Closed and misused clients raise errors instead of hanging, and the program's own exceptions pass unchanged."""

import asyncio
import copy
import gc
import math
import pickle
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from typing import Any

import anyio
import pytest
import trio

import replog
from replog import blocking
from replog.apply.submission_format import Commands, OpenSession, decode_submission
from replog.client import ClientOptions, connect
from replog.errors import OutcomeUnknown, ReplogError, Unavailable
from replog.paxos.ballot import Slot
from replog.wire.client_messages import Entries, Follow, LogEntry, Query, Submit

from .scripted_nodes import ScriptedConnection, ScriptedNode, leads, scripted_nodes
from .threads.test_lazy_runner import client_threads

NOBODY = ["127.0.0.1:9"]
DEADLINE_S = 60.0
NEVER_REDIALS = ClientOptions(dial_timeout_s=DEADLINE_S, hung_after_s=DEADLINE_S)
"""For tests that cancel all asyncio tasks. Cancelling a dial that has not started leaves a coroutine that was never
awaited, and the warning about it fails whichever test runs at the next garbage collection."""


async def opens_and_hangs(connection: ScriptedConnection) -> None:
    """Open the client's session, but answer nothing else."""
    connection.welcome()
    while True:
        for message in await connection.receive():
            if isinstance(message, Submit) and isinstance(decode_submission(message.submission), OpenSession):
                connection.answer(message)


async def leads_and_is_followed(connection: ScriptedConnection) -> None:
    """Act as a leader that also serves a log of one slot to ``follow``."""
    connection.welcome()
    while True:
        for message in await connection.receive():
            if isinstance(message, Follow):
                connection.send(Entries([LogEntry(Slot(1), b"")]))
            connection.answer(message)


@asynccontextmanager
async def one_node(script: Callable[[ScriptedConnection], Any] = leads) -> AsyncIterator[ScriptedNode]:
    async with scripted_nodes(script) as (node,):
        yield node


# --- argument validation ---


@pytest.mark.parametrize(
    "payload", ["text", 7, None, bytearray(b"a"), memoryview(b"a")], ids=lambda value: type(value).__name__
)
async def test_a_payload_that_is_not_bytes_raises_type_error(payload: Any) -> None:
    """A payload that is not ``bytes`` raises ``TypeError`` and is not sent. The client stays usable."""
    async with one_node() as node, connect([node.address]) as client:
        for call in (client.submit, client.query):
            with pytest.raises(TypeError, match="bytes"):
                await call(payload)
        with pytest.raises(TypeError, match="bytes"):
            await client.submit_many([b"a", payload])
        with pytest.raises(TypeError, match="bytes"):
            await client.submit_many(b"abc")  # type: ignore[arg-type]
        assert (await client.submit(b"a")).reply == b"reply"
        assert [commands.payloads for commands in node.commands] == [[b"a"]]


@pytest.mark.parametrize("timeout", [math.nan, -1.0, -math.inf])
async def test_a_nan_or_negative_timeout_raises_value_error(timeout: float) -> None:  # noqa: ASYNC109 - a parameter
    """A NaN or negative timeout raises ``ValueError`` instead of blocking forever."""
    async with connect(NOBODY) as client:
        for call in (
            lambda: client.submit(b"a", timeout=timeout),
            lambda: client.submit_many([b"a"], timeout=timeout),
            lambda: client.query(b"a", timeout=timeout),
            lambda: client.status(timeout=timeout),
            lambda: client.transfer_leadership(timeout=timeout),
        ):
            with trio.fail_after(2.0), pytest.raises(ValueError, match="timeout"):
                await call()


@pytest.mark.slow
async def test_the_default_timeout_comes_from_client_options() -> None:
    """A call without a timeout uses ``ClientOptions.timeout_s``."""
    async with connect(NOBODY, options=ClientOptions(timeout_s=0.1)) as client:
        with trio.fail_after(2.0), pytest.raises(Unavailable):
            await client.submit(b"a")


@pytest.mark.parametrize(
    "wrong",
    [
        {"timeout_s": math.nan},
        {"timeout_s": 0.0},
        {"watch_interval_s": 10**400},
        {"redial_max_s": 0.001},
        {"hung_after_s": 0.1},
        {"call_bytes_max": 0},
    ],
    ids=lambda wrong: str(wrong)[:30],
)
def test_client_options_rejects_invalid_values(wrong: dict[str, Any]) -> None:
    """``ClientOptions`` rejects an invalid value on construction and names the option."""
    with pytest.raises(ValueError, match=next(iter(wrong))):
        ClientOptions(**wrong)


@pytest.mark.parametrize(
    ("wrong", "error"),
    [
        ({"timeout_s": "1"}, TypeError),
        ({"dial_timeout_s": None}, TypeError),
        ({"timeout_s": True}, TypeError),
        ({"in_flight_commands_max": 1.5}, TypeError),
        ({"call_bytes_max": "1"}, TypeError),
        ({"redirects_max": -1}, ValueError),
        ({"in_flight_commands_max": 2**20}, ValueError),
    ],
    ids=str,
)
def test_an_option_of_the_wrong_type_or_range_is_named_in_the_error(
    wrong: dict[str, Any], error: type[Exception]
) -> None:
    """An option of the wrong type or out of range is named in the error. Numeric strings are not converted."""
    with pytest.raises(error, match=next(iter(wrong))):
        ClientOptions(**wrong)


@pytest.mark.parametrize(
    ("arguments", "error", "named"),
    [
        (("127.0.0.1:7101",), TypeError, "endpoints"),
        ((b"127.0.0.1:7101",), TypeError, "endpoints"),
        ((7101,), TypeError, "endpoints"),
        ((None,), ValueError, "REPLOG_ENDPOINTS"),
        (([("127.0.0.1", 7101)],), TypeError, "endpoints"),
        (([b"127.0.0.1:7101"],), TypeError, "endpoints"),
        (([],), ValueError, "endpoints"),
        ((["127.0.0.1:99999"],), ValueError, "ports are 1 to 65535"),
        ((["a..b:7101"],), ValueError, "invalid host name"),
        ((["a\ud800:7101"],), ValueError, "invalid host name"),
        ((["a\x00:7101"],), ValueError, "invalid host name"),
        ((NOBODY, {"name": 5}), TypeError, "name"),
        ((NOBODY, {"name": b"program"}), TypeError, "name"),
        ((NOBODY, {"name": "\ud800"}), ValueError, "name"),
        ((NOBODY, {"name": "n" * 10_000}), ValueError, "name"),
        ((NOBODY, {"options": {"timeout_s": 1.0}}), TypeError, "options"),
    ],
    ids=ascii,
)
async def test_connect_validates_its_arguments(arguments: tuple[Any, ...], error: type[Exception], named: str) -> None:
    """The async and the blocking ``connect`` both validate their arguments and name the invalid one."""
    endpoints, others = arguments[0], arguments[1] if len(arguments) > 1 else {}
    with pytest.raises(error, match=named):
        async with connect(endpoints, **others):
            pass
    with pytest.raises(error, match=named), blocking.connect(endpoints, **others):
        pass


CALLS: list[tuple[str, tuple[Any, ...], dict[str, Any], type[Exception], str]] = [
    ("submit", ("text",), {}, TypeError, "payload must be bytes"),
    ("submit", (b"a",), {"timeout": "1"}, TypeError, "timeout"),
    ("submit", (b"a",), {"timeout": [1]}, TypeError, "timeout"),
    ("submit", (b"a",), {"timeout": 1j}, TypeError, "timeout"),
    ("submit_many", (5,), {}, TypeError, "payloads"),
    ("submit_many", (None,), {}, TypeError, "payloads"),
    ("submit_many", ("ab",), {}, TypeError, "payloads"),
    ("submit_many", ([b"a", "b"],), {}, TypeError, "payloads"),
    ("query", (None,), {}, TypeError, "request"),
    ("query", (b"a",), {"consistency": "strong"}, ValueError, "consistency"),
    ("query", (b"a",), {"consistency": None}, ValueError, "consistency"),
    ("read", (bytearray(b"a"),), {}, TypeError, "request"),
    ("status", (), {"timeout": "1"}, TypeError, "timeout"),
    ("transfer_leadership", (2,), {}, TypeError, "target"),
    ("transfer_leadership", (None,), {}, TypeError, "target"),
    ("transfer_leadership", ("n0",), {}, ValueError, "n0"),
    ("transfer_leadership", ("n99999999999",), {}, ValueError, "not a node id"),
    ("transfer_leadership", ("\u0662",), {}, ValueError, "not a node id"),
    ("follow", ("1",), {}, TypeError, "from_slot"),
    ("follow", (1.5,), {}, TypeError, "from_slot"),
    ("follow", (True,), {}, TypeError, "from_slot"),
    ("follow", (0,), {}, ValueError, "from_slot"),
    ("follow", (2**70,), {}, ValueError, "from_slot"),
]


@pytest.mark.parametrize(("method", "arguments", "others", "error", "named"), CALLS, ids=ascii)
async def test_an_invalid_argument_is_named_in_the_error(
    method: str, arguments: tuple[Any, ...], others: dict[str, Any], error: type[Exception], named: str
) -> None:
    """An invalid argument raises at once, even with no node reachable, and the error names the argument."""
    async with connect(NOBODY) as client:
        with trio.fail_after(2.0), pytest.raises(error, match=named):
            await getattr(client, method)(*arguments, **others)
        assert client.reconnects == 0


@pytest.mark.parametrize(("method", "arguments", "others", "error", "named"), CALLS, ids=ascii)
def test_the_blocking_client_names_an_invalid_argument(
    method: str, arguments: tuple[Any, ...], others: dict[str, Any], error: type[Exception], named: str
) -> None:
    """The blocking client raises the same errors for invalid arguments."""
    with blocking.connect(NOBODY) as client, pytest.raises(error, match=named):
        getattr(client, method)(*arguments, **others)


@pytest.mark.parametrize("ask", [replog.ask_status, replog.ask_query, replog.ask_transfer])
async def test_single_node_requests_name_an_invalid_argument(ask: Callable[..., Any]) -> None:
    """The functions that ask a single node validate their arguments as the client does."""
    others = (b"a",) if ask is replog.ask_query else ()
    for wrong in (7101, None, b"127.0.0.1:9", ("127.0.0.1", 9)):
        with pytest.raises(TypeError, match="address"):
            await ask(wrong, *others)
    for timeout, error in (("1", TypeError), (None, TypeError), (math.nan, ValueError)):
        with pytest.raises(error, match="timeout"):
            await ask("127.0.0.1:9", *others, timeout=timeout)


# --- closing the client ---


async def test_closing_the_client_fails_every_pending_call() -> None:
    """Closing the client fails every pending call, and later calls raise at once.

    A command that was sent gets ``OutcomeUnknown``. All other calls get ``Unavailable``.
    """
    errors: dict[str, BaseException] = {}

    async def ask(name: str, call: Callable[[], Any]) -> None:
        try:
            await call()
        except ReplogError as error:
            errors[name] = error

    async def follow() -> None:
        async with aclosing(client.follow(1)) as entries:
            async for _ in entries:
                pass

    received: set[type] = set()
    has_all_requests = trio.Event()

    async def opens_and_records(connection: ScriptedConnection) -> None:
        connection.welcome()
        while True:
            for message in await connection.receive():
                request = decode_submission(message.submission) if isinstance(message, Submit) else message
                received.add(type(request))
                if isinstance(request, OpenSession):
                    connection.answer(message)
            if received >= {Commands, Query, Follow}:
                has_all_requests.set()

    with trio.fail_after(5.0):
        async with one_node(opens_and_records) as node, trio.open_nursery() as nursery:
            async with connect([node.address]) as client, connect(NOBODY) as nowhere:
                nursery.start_soon(ask, "sent", lambda: client.submit(b"a", timeout=math.inf))
                nursery.start_soon(ask, "read", lambda: client.query(b"a", timeout=math.inf))
                nursery.start_soon(ask, "followed", follow)
                nursery.start_soon(ask, "not sent", lambda: nowhere.submit(b"a", timeout=math.inf))
                await has_all_requests.wait()
            began_s = trio.current_time()
            for call in (client.submit, client.query):
                with pytest.raises(Unavailable, match=r"clos(ed|ing)"):
                    await call(b"a")
            with pytest.raises(Unavailable, match=r"clos(ed|ing)"):
                await client.submit_many([])
            with pytest.raises(Unavailable, match=r"clos(ed|ing)"):
                client.follow(1)
            assert trio.current_time() - began_s < 0.5
    assert isinstance(errors["sent"], OutcomeUnknown)
    assert {name: type(error) for name, error in errors.items() if name != "sent"} == {
        "read": Unavailable,
        "followed": Unavailable,
        "not sent": Unavailable,
    }


async def test_closing_the_client_fails_a_follow_in_its_handshake() -> None:
    """Closing the client fails a ``follow`` that is still in its handshake and has no connection to close."""
    has_hello, is_closed = trio.Event(), trio.Event()

    async def welcomes_late(connection: ScriptedConnection) -> None:
        has_hello.set()
        await is_closed.wait()
        connection.welcome()
        await connection.serve()

    async def follow(client: replog.Client) -> None:
        with pytest.raises(Unavailable, match=r"clos(ed|ing)"):
            await anext(client.follow(1))

    with trio.fail_after(5.0):
        async with one_node(welcomes_late) as node, trio.open_nursery() as nursery:
            async with connect([node.address]) as client:
                nursery.start_soon(follow, client)
                await has_hello.wait()
            is_closed.set()


@pytest.mark.slow
async def test_a_shielded_call_works_in_a_cancelled_connect_block() -> None:
    """A shielded call in a cancelled ``connect`` block works like any other, for example to release a lock."""
    ends: list[str] = []
    async with one_node(opens_and_hangs) as node:
        with trio.fail_after(10.0), trio.move_on_after(0.05):
            async with connect([node.address]) as client:
                try:
                    await trio.sleep_forever()
                finally:
                    with trio.CancelScope(shield=True):
                        try:
                            await client.submit(b"give it back", timeout=0.2)
                        except ReplogError as error:
                            ends.append(type(error).__name__)
    assert ends == ["OutcomeUnknown"]


async def test_a_second_cancellation_during_close_leaks_no_task() -> None:
    """No asyncio task is leaked if a second cancellation arrives while the client is closing."""

    async def program(address: str) -> None:
        is_answered = asyncio.Event()

        async def submit() -> None:
            async with connect([address]) as client:
                await client.submit(b"a")
                is_answered.set()
                await asyncio.sleep(math.inf)

        task = asyncio.create_task(submit())
        await is_answered.wait()
        for _ in range(2):
            task.cancel()
            await asyncio.sleep(0.0)
        await asyncio.wait([task])
        assert asyncio.all_tasks() == {asyncio.current_task()}

    async with one_node() as node:
        await trio.to_thread.run_sync(asyncio.run, program(node.address))


@pytest.mark.parametrize("is_held_by_a_generator", [False, True])
async def test_asyncio_logs_nothing_if_its_loop_ends_with_an_open_client(
    caplog: pytest.LogCaptureFixture, is_held_by_a_generator: bool
) -> None:
    """A client that is still open when the asyncio loop ends makes asyncio log nothing.

    This happens in a notebook, or after ``break`` in an ``async for``. asyncio then closes all async generators at
    once.
    """
    kept = AsyncExitStack()

    async def clients(address: str) -> AsyncIterator[replog.Client]:
        async with connect([address]) as client:
            yield client

    async def program(address: str) -> None:
        opened = anext(clients(address)) if is_held_by_a_generator else kept.enter_async_context(connect([address]))
        assert (await (await opened).submit(b"a")).reply == b"reply"

    async with one_node() as node:
        await trio.to_thread.run_sync(asyncio.run, program(node.address))
    assert not [record.getMessage() for record in caplog.records if record.name == "asyncio"]


async def test_a_client_that_was_not_opened_with_connect_raises() -> None:
    """A client that was not opened with ``connect`` raises, because it has no task to enforce deadlines."""
    client = replog.Client(NOBODY)
    for call in (lambda: client.submit(b"a", timeout=0.1), lambda: client.query(b"a"), client.status, client.members):
        with trio.fail_after(2.0), pytest.raises(RuntimeError, match="connect"):
            await call()


@pytest.mark.parametrize("duplicate", [pickle.dumps, copy.copy, copy.deepcopy])
async def test_pickling_or_copying_a_client_raises(duplicate: Callable[[object], object]) -> None:
    """Pickling or copying a client, as a process pool does, raises and advises one client per process."""
    with blocking.connect(NOBODY) as other:
        async with connect(NOBODY) as client:
            for each in (client, other):
                with pytest.raises(TypeError, match="create one in each process"):
                    duplicate(each)


async def test_a_call_from_another_event_loop_or_thread_raises() -> None:
    """A call from another event loop or thread raises instead of hanging."""
    async with connect(NOBODY) as client:

        def elsewhere() -> None:
            with pytest.raises(RuntimeError, match="blocking"):
                asyncio.run(client.submit(b"a", timeout=0.1))
            with pytest.raises(RuntimeError, match="blocking"):
                trio.run(client.query, b"a")

        with trio.fail_after(5.0):
            await trio.to_thread.run_sync(elsewhere)


async def test_a_call_raises_after_the_clients_asyncio_loop_has_ended() -> None:
    """A call raises if the client's asyncio loop has ended without closing the client."""
    client: Any = None
    kept = AsyncExitStack()

    async def make(address: str) -> None:
        nonlocal client
        client = await kept.enter_async_context(connect([address], options=NEVER_REDIALS))
        await client.submit(b"a")

    async with one_node() as node:
        await trio.to_thread.run_sync(asyncio.run, make(node.address))
        with pytest.raises((RuntimeError, Unavailable)):
            await trio.to_thread.run_sync(asyncio.run, asyncio.wait_for(client.submit(b"a"), DEADLINE_S))


async def test_calls_fail_after_the_clients_own_task_is_cancelled() -> None:
    """Calls fail instead of hanging after the program cancels the client's own task.

    Programs often cancel everything in ``asyncio.all_tasks()`` at shutdown, and that includes the client's task.
    """

    is_dialled = threading.Event()

    async def never_greets(_connection: ScriptedConnection) -> None:
        is_dialled.set()
        await trio.sleep_forever()

    async def main(address: str) -> None:
        async with connect([address], options=NEVER_REDIALS) as client:
            under_way = asyncio.ensure_future(client.submit(b"a", timeout=math.inf))
            assert await asyncio.to_thread(is_dialled.wait, DEADLINE_S)
            for task in asyncio.all_tasks() - {asyncio.current_task(), under_way}:
                assert task is not None
                task.cancel()
            for call in (under_way, client.submit(b"b"), client.query(b"c")):
                with pytest.raises(Unavailable, match="all_tasks"):
                    await asyncio.wait_for(call, DEADLINE_S)

    async with one_node(never_greets) as node:
        await trio.to_thread.run_sync(asyncio.run, main(node.address))


# --- exceptions raised by the program ---


@pytest.mark.parametrize("failure", [KeyboardInterrupt, SystemExit, ExceptionGroup, KeyError])
@pytest.mark.parametrize("run", ["trio", "asyncio"])
def test_an_exception_in_the_connect_block_propagates_unchanged(failure: type[BaseException], run: str) -> None:
    """An exception in the ``connect`` block propagates unchanged, without an ``ExceptionGroup`` around it."""
    raised = failure("mine", [KeyError()]) if failure is ExceptionGroup else failure("mine")

    async def program() -> None:
        async with connect(NOBODY):
            raise raised

    with pytest.raises(failure) as caught:
        trio.run(program) if run == "trio" else asyncio.run(program())
    assert caught.value is raised


@pytest.mark.slow
@pytest.mark.parametrize("is_used", [True, False])
def test_an_exception_group_in_the_connect_block_propagates_unchanged(is_used: bool) -> None:
    """The ``ExceptionGroup`` of an asyncio task group propagates unchanged, with or without a pending call."""

    async def fail() -> None:
        await anyio.wait_all_tasks_blocked()
        raise KeyError("mine")

    async def program() -> None:
        async with connect(NOBODY) as client, asyncio.TaskGroup() as group:
            group.create_task(fail())
            if is_used:
                group.create_task(client.submit(b"a"))
            await asyncio.Event().wait()

    with pytest.raises(ExceptionGroup) as caught:
        asyncio.run(program())
    assert [type(error) for error in caught.value.exceptions] == [KeyError]


@pytest.mark.parametrize("run", ["trio", "asyncio"])
def test_cancelling_the_connect_block_ends_a_pending_call_and_propagates(run: str) -> None:
    """Cancelling the ``connect`` block ends a pending call, and the cancellation propagates."""

    async def in_trio() -> str:
        with trio.move_on_after(0.05):
            async with connect(NOBODY) as client:
                await client.submit(b"a", timeout=math.inf)
        return "cancelled"

    async def in_asyncio() -> str:
        try:
            async with asyncio.timeout(0.05), connect(NOBODY) as client:
                await client.submit(b"a", timeout=math.inf)
        except TimeoutError:
            return "cancelled"
        return ""

    assert (trio.run(in_trio) if run == "trio" else asyncio.run(in_asyncio())) == "cancelled"


# --- processes and threads ---


async def test_closing_a_blocking_client_fails_the_calls_of_other_threads() -> None:
    """Closing a blocking client fails the pending calls of other threads, and later calls raise at once."""
    errors: list[BaseException] = []
    are_all_sent = threading.Event()

    async def hangs_on_commands(connection: ScriptedConnection) -> None:
        connection.welcome()
        while True:
            for message in await connection.receive():
                sent = decode_submission(message.submission) if isinstance(message, Submit) else None
                if not isinstance(sent, Commands):
                    connection.answer(message)
                elif sent.first_sequence + len(sent.payloads) > 5:
                    are_all_sent.set()

    def submit(client: blocking.Client) -> None:
        while True:
            try:
                client.submit(b"a", timeout=math.inf)
            except ReplogError as error:
                errors.append(error)
                if len(errors) > 20:
                    return

    def program(address: str) -> None:
        with blocking.connect([address]) as client:
            threads = [threading.Thread(target=submit, args=(client,), daemon=True) for _ in range(5)]
            for thread in threads:
                thread.start()
            assert are_all_sent.wait(DEADLINE_S)
        for thread in threads:
            thread.join(DEADLINE_S)
            assert not thread.is_alive()
        with pytest.raises(Unavailable, match=r"clos(ed|ing)"):
            client.query(b"a")

    with trio.fail_after(DEADLINE_S):
        async with one_node(hangs_on_commands) as node:
            await trio.to_thread.run_sync(program, node.address)
    assert sum(isinstance(error, OutcomeUnknown) for error in errors) == 5
    assert all(isinstance(error, OutcomeUnknown | Unavailable) for error in errors)


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")  # an unclosed connection
async def test_a_reentrant_call_on_the_blocking_client_does_not_deadlock(monkeypatch: pytest.MonkeyPatch) -> None:
    """A re-entrant call on the blocking client never deadlocks.

    The garbage collector can run a ``__del__`` in the client's own thread or in the middle of another call. A signal
    handler can also interrupt a call.
    """
    said: list[object] = []

    def program(address: str) -> None:
        with blocking.connect([address]) as client:
            loop = client._runner._loop
            begin = loop.call_soon_threadsafe

            def submit() -> None:
                try:
                    said.append(client.submit(b"inside", timeout=DEADLINE_S).reply)
                except RuntimeError as error:
                    said.append(str(error))

            client._runner._loop.call_soon_threadsafe(submit)
            client.submit(b"a", timeout=DEADLINE_S)

            def interrupted(*arguments: Any) -> Any:
                monkeypatch.undo()
                submit()
                return begin(*arguments)

            monkeypatch.setattr(loop, "call_soon_threadsafe", interrupted)
            client.submit(b"a", timeout=DEADLINE_S)

            entries = client.follow()
            assert next(entries).slot == 1
            kept: list[object] = [entries]
            kept.append(kept)
            del entries, kept
            client._runner._loop.call_soon_threadsafe(gc.collect)
            client.submit(b"a", timeout=DEADLINE_S)

    with trio.fail_after(DEADLINE_S):
        async with one_node(leads_and_is_followed) as node:
            await trio.to_thread.run_sync(program, node.address, abandon_on_cancel=True)
    assert "own thread" in str(said[0])
    assert said[1:] == [b"reply"]


async def test_the_client_stays_usable_after_ctrl_c_at_the_start_of_a_call(monkeypatch: pytest.MonkeyPatch) -> None:
    """The client stays usable if Ctrl-C arrives just after a call was handed to the client's thread.

    The interrupted command is sent once or not at all.
    """

    def program(address: str) -> None:
        with blocking.connect([address]) as client:
            client.submit(b"a", timeout=DEADLINE_S)
            begin = client._runner._loop.call_soon_threadsafe

            def interrupted(*arguments: Any) -> Any:
                begin(*arguments)
                raise KeyboardInterrupt

            monkeypatch.setattr(client._runner._loop, "call_soon_threadsafe", interrupted)
            with pytest.raises(KeyboardInterrupt):
                client.submit(b"b", timeout=DEADLINE_S)
            monkeypatch.undo()
            client.submit(b"c", timeout=DEADLINE_S)

    with trio.fail_after(DEADLINE_S):
        async with one_node(leads_and_is_followed) as node:
            await trio.to_thread.run_sync(program, node.address, abandon_on_cancel=True)
            made = sorted(payload for commands in node.commands for payload in commands.payloads)
            assert made in ([b"a", b"c"], [b"a", b"b", b"c"])


@pytest.mark.slow
async def test_closing_a_blocking_log_ends_a_waiting_iteration() -> None:
    """Closing a blocking log from another thread ends a waiting iteration. A second ``close`` is harmless."""

    def program(address: str) -> None:
        with blocking.connect([address]) as client:
            log = client.follow()
            assert next(log).slot == 1
            threading.Timer(0.1, log.close).start()
            assert list(log) == []
            log.close()

    with trio.fail_after(DEADLINE_S):
        async with one_node(leads_and_is_followed) as node:
            await trio.to_thread.run_sync(program, node.address, abandon_on_cancel=True)


@pytest.mark.slow
def test_a_blocking_log_can_be_read_again_after_an_outage() -> None:
    """A blocking log can be read again after ``Unavailable``, like the async one. A generator would end instead."""
    with blocking.connect(NOBODY, options=ClientOptions(timeout_s=0.1)) as client:
        log = client.follow()
        for _ in range(2):
            with pytest.raises(Unavailable, match="Not reachable"):
                next(log)


def test_an_exception_in_a_blocking_connect_block_propagates_unchanged() -> None:
    """Any exception in a blocking ``connect`` block propagates unchanged, and the client's thread ends."""
    before = client_threads()
    for failure in (KeyboardInterrupt("mine"), SystemExit(3), KeyError("mine")):
        with pytest.raises(type(failure)) as caught, blocking.connect(NOBODY):
            raise failure
        assert caught.value is failure
    assert client_threads() <= before


def test_ctrl_c_during_blocking_connect_leaks_no_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    """Ctrl-C between the start of the client's thread and the start of the block leaks no thread."""
    start, before = blocking._Runner.start, client_threads()

    def interrupted(runner: blocking._Runner) -> None:
        start(runner)
        raise KeyboardInterrupt

    monkeypatch.setattr(blocking._Runner, "start", interrupted)
    with pytest.raises(KeyboardInterrupt), blocking.connect(NOBODY):
        pass
    assert client_threads() <= before
