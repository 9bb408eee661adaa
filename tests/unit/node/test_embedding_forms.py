"""Embedded replicas under asyncio, trio and in blocking programs: reads, leadership, failure and shutdown."""

import asyncio
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import anyio
import attrs
import pytest
import trio

import replog
from replog import blocking
from replog.client.tracing import TracedClient
from replog.errors import StorageError
from replog.recipes import Store
from replog.state_machine import Command, State, StateView

from .in_process_cluster import DEADLINE_S
from .machines import Ledger
from .test_embedding import config_of, formatted

Run = Callable[[Callable[[], Awaitable[None]]], None]


class NamedLedger(Ledger):
    """A ledger whose query ``who`` returns the name of the node that answers, and ``thread`` that of its thread."""

    def __init__(self, name: str = "") -> None:
        self._name = name

    def query(self, view: StateView, request: bytes) -> bytes:
        if request == b"thread":
            return threading.current_thread().name.encode()
        return self._name.encode() if request == b"who" else super().query(view, request)


@pytest.fixture(params=["asyncio", "trio"])
def run(request: pytest.FixtureRequest) -> Run:
    """Return a function that runs a program on one of the two event loops, with a deadline."""

    async def limited(program: Callable[[], Awaitable[None]]) -> None:
        with anyio.fail_after(4 * DEADLINE_S):
            await program()

    return lambda program: anyio.run(limited, program, backend=request.param)


@pytest.fixture
def single(tmp_path: Path, unused_ports: list[int]) -> replog.ReplicaConfig:
    return formatted(tmp_path, 1, unused_ports[:1])


@asynccontextmanager
async def three(path: Path, ports: list[int], **options: Any) -> AsyncIterator[dict[str, replog.EmbeddedReplica]]:
    client_options = replog.ClientOptions(timeout_s=DEADLINE_S, **options)
    async with AsyncExitStack() as stack:
        yield {
            f"n{number}": await stack.enter_async_context(
                replog.open_replica(formatted(path, number, ports), NamedLedger(f"n{number}"), options=client_options)
            )
            for number in (1, 2, 3)
        }


def fail(replica: replog.EmbeddedReplica) -> None:
    replica._bridge.to_node(replica._node.fail, StorageError("on purpose"))


# --- reads ---


@pytest.mark.slow
def test_every_replica_answers_reads_itself_and_sees_all_acknowledged_writes(
    run: Run, tmp_path: Path, unused_ports: list[int]
) -> None:
    async def program() -> None:
        async with three(tmp_path, unused_ports) as replicas:
            for count, writer in enumerate([*replicas.values()] * 3, 1):
                receipt = await writer.submit(b"a")
                for reader in replicas.values():
                    if count % 2:
                        assert await reader.query(b"a") == b"%d" % count
                    answer = await reader.read(b"a", consistency="stale", min_slot=receipt.slot)
                    assert (answer.reply, answer.applied_through >= receipt.slot) == (b"%d" % count, True)
            for name, replica in replicas.items():
                assert await replica.query(b"who", consistency="stale") == name.encode()
                while await replica.query(b"who") != name.encode():  # During an election the leader answers.
                    pass

    run(program)


@pytest.mark.slow
def test_a_network_client_reads_from_a_follower_only_if_it_asks_to(tmp_path: Path, unused_ports: list[int]) -> None:
    async def program() -> None:
        async with asyncio.timeout(4 * DEADLINE_S), three(tmp_path, unused_ports, follower_reads=False) as replicas:
            await replicas["n1"].submit(b"a")
            options = replog.ClientOptions(follower_reads=True)
            for name, port in zip(replicas, unused_ports, strict=True):
                answered_by = b""
                while answered_by != name.encode():  # An election redirects the client.
                    async with replog.connect([f"127.0.0.1:{port}"], options=options) as client:
                        answered_by = await client.query(b"who", timeout=DEADLINE_S)
            while len({await replica.query(b"who") for replica in replicas.values()}) > 1:
                pass

    asyncio.run(program())


@pytest.mark.slow
def test_a_failed_read_raises_a_specific_error(run: Run, single: replog.ReplicaConfig) -> None:
    async def program() -> None:
        async with replog.open_replica(single, Ledger()) as replica:
            for consistency in ("stale", "linearizable"):
                with pytest.raises(replog.CommandFailed, match="ValueError"):
                    await replica.query(b"!no", consistency=consistency, timeout=DEADLINE_S)
                with pytest.raises(replog.Unavailable, match="slot 1000000"):
                    await replica.query(b"a", consistency=consistency, min_slot=10**6, timeout=0.05)
            for wrong, error in ((-1, ValueError), (2**63, ValueError), ("7", TypeError), (False, TypeError)):
                with pytest.raises(error, match="min_slot"):
                    await replica.query(b"a", min_slot=wrong)  # type: ignore[arg-type]

    run(program)


@pytest.mark.slow
def test_a_stale_read_under_asyncio_runs_in_the_calling_thread(single: replog.ReplicaConfig) -> None:
    async def program() -> None:
        async with asyncio.timeout(DEADLINE_S), replog.open_replica(single, NamedLedger()) as replica:
            while await replica.query(b"thread", consistency="stale") != b"MainThread":  # The node may be busy.
                pass

    asyncio.run(program())


@pytest.mark.slow
def test_a_stale_read_never_sees_a_partially_applied_slot(single: replog.ReplicaConfig) -> None:
    class Slow(Ledger):
        def apply(self, state: State, command: Command) -> bytes:
            time.sleep(0.002)  # The slot takes several turns, and other threads run in the middle of each.
            return super().apply(state, command)

    async def program() -> None:
        async with replog.open_replica(single, Slow()) as replica:
            writing = asyncio.ensure_future(replica.submit_many([b"a"] * 60, timeout=DEADLINE_S))
            seen = set()
            while not writing.done():
                seen.add(await replica.read(b"a", consistency="stale", timeout=DEADLINE_S))
            slots = [receipt.slot for receipt in await writing]
            assert seen
            assert all(int(reply) == sum(slot <= applied for slot in slots) for reply, applied in seen)

    asyncio.run(program())


@pytest.mark.slow
def test_a_linearizable_read_waits_for_a_command_whose_caller_gave_up(single: replog.ReplicaConfig) -> None:
    """Otherwise the program could read that the command did not run, just before it does."""

    async def program() -> None:
        async with replog.open_replica(single, Ledger()) as replica:
            await replica.submit(b"a", timeout=DEADLINE_S)
            for _ in range(10):
                call = asyncio.ensure_future(replica.submit(b"a"))
                await asyncio.sleep(0)
                call.cancel()
                await asyncio.wait([call])
                count = int(await replica.query(b"a", timeout=DEADLINE_S))
                assert int((await replica.submit(b"a", timeout=DEADLINE_S)).reply) == count + 1

    asyncio.run(program())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ({"request": "text"}, TypeError),
        ({"request": bytes(2**21)}, replog.CommandTooLarge),
        ({"request": b"a", "min_slot": -1}, ValueError),
        ({"request": b"a", "timeout": -1.0}, ValueError),
    ],
    ids=["text", "size", "min_slot", "timeout"],
)
async def test_a_stale_read_checks_its_arguments(
    single: replog.ReplicaConfig, arguments: dict[str, Any], error: type[Exception]
) -> None:
    async with replog.open_replica(single, Ledger()) as replica:
        await replica.submit(b"a", timeout=DEADLINE_S)  # The client learns the size limit in the handshake.
        with pytest.raises(error):
            await replica.read(**arguments, consistency="stale")


@pytest.mark.slow
def test_a_traced_replica_still_reads_locally(single: replog.ReplicaConfig) -> None:
    async def program() -> None:
        options = replog.ClientOptions(tracing=True, timeout_s=DEADLINE_S)
        async with asyncio.timeout(DEADLINE_S), replog.open_replica(single, NamedLedger(), options=options) as replica:
            assert type(replica).read is TracedClient.read
            assert isinstance(replica, TracedClient)
            assert (await replica.submit(b"a")).reply == b"1"
            while await replica.query(b"thread", consistency="stale") != b"MainThread":
                pass

    asyncio.run(program())


@pytest.mark.slow
async def test_a_trio_program_may_combine_its_own_node_and_client(single: replog.ReplicaConfig) -> None:
    async with trio.open_nursery() as nursery:
        node = await nursery.start(replog.run_replica, single, Ledger())
        async with replog.connect(list(single.members.values())) as client:
            replica = replog.EmbeddedReplica(node, client)
            assert (await replica.submit(b"a", timeout=DEADLINE_S)).reply == await replica.query(b"a") == b"1"
        with pytest.raises(replog.Unavailable):
            replica.status()
        nursery.cancel_scope.cancel()


@pytest.mark.slow
def test_an_idempotency_key_works_from_the_first_call_of_a_new_replica(
    run: Run, tmp_path: Path, unused_ports: list[int]
) -> None:
    config, results = config_of(tmp_path, 1, unused_ports[:1]), []
    replog.format_directory(config.data_dir, node="n1", members=["n1"], cluster="keys")

    async def program() -> None:
        async with replog.open_replica(config, Store()) as replica:
            once = replica.with_options(idempotency_key="k", timeout=DEADLINE_S)
            results.extend([await once.call(Store.kv.put, "a", "1"), await once.call(Store.kv.put, "a", "1")])

    run(program)
    with blocking.open_replica(config, Store()) as replica:
        results.append(replica.with_options(idempotency_key="k", timeout=DEADLINE_S).call(Store.kv.put, "a", "1"))
    assert results == [1, 1, 1]


@pytest.mark.slow
def test_typed_calls_and_watches_work_on_async_and_blocking_replicas(run: Run, single: replog.ReplicaConfig) -> None:
    options = replog.ClientOptions(timeout_s=DEADLINE_S)

    async def program() -> None:
        async with replog.open_replica(single, Store(), options=options) as replica, replica.watch(Store.kv) as watch:
            assert (await anext(watch)).reset
            await replica.call(Store.kv.put, "a", "1")
            assert [change.key for change in (await anext(watch)).changes] == ["a"]
            assert await replica.with_options(consistency="stale").call(Store.kv.get, "a") == "1"

    run(program)
    with blocking.open_replica(single, Store(), options=options) as replica, replica.watch(Store.kv) as watch:
        assert [change.key for change in next(watch).changes] == ["a"]
        replica.call(Store.kv.put, "b", "2")
        assert [change.key for change in next(watch).changes] == ["b"]
        assert replica.call(Store.kv.get, "b") == "2"


# --- leadership ---


@pytest.mark.slow
def test_each_term_is_cancelled_when_leadership_moves_and_the_next_has_a_larger_fence(
    run: Run, tmp_path: Path, unused_ports: list[int]
) -> None:
    begun: list[tuple[str, replog.Term]] = []
    ended: list[replog.Term] = []

    async def lead(name: str, replica: replog.EmbeddedReplica) -> None:
        async for term in replica.leadership():
            async with term:
                begun.append((name, term))
                await anyio.sleep_forever()
            assert not term.is_active
            ended.append(term)

    async def program() -> None:
        async with anyio.create_task_group() as tasks, three(tmp_path, unused_ports) as replicas:
            for name, replica in replicas.items():
                tasks.start_soon(lead, name, replica)
            while len(ended) < 2 or len(begun) < 3:
                if begun and begun[-1][1].is_active:
                    name, term = begun[-1]
                    await replicas[name].transfer_leadership(timeout=DEADLINE_S)
                    await term.wait()
                await anyio.sleep(0.01)
        assert len(ended) == len(begun)  # Closing the replicas ended the last term and the iterations.
        fences = [term.fence for _, term in begun]
        assert len(set(fences)) == len(fences)
        assert fences[-1] > fences[0] > 0

    run(program)


@pytest.mark.slow
def test_a_term_propagates_errors_and_outer_cancellations(run: Run, single: replog.ReplicaConfig) -> None:
    async def program() -> None:
        async with replog.open_replica(single, Ledger()) as replica:
            terms = replica.leadership()
            term = await anext(terms)
            with pytest.raises(KeyError):
                async with term:
                    raise KeyError
            with anyio.move_on_after(0.01) as outer:
                async with term:
                    with pytest.raises(RuntimeError, match="already in use"):
                        await term.__aenter__()
                    await anyio.sleep_forever()
            assert outer.cancelled_caught
            with anyio.move_on_after(0.01) as waiting:
                await anext(terms)
            assert waiting.cancelled_caught  # A term is yielded only once.
        async with term:
            await anyio.sleep_forever()
        async with term:
            pass
        await anyio.wait_all_tasks_blocked()  # No cancellation is left over for the code after the block.
        async with replog.open_replica(single, Ledger()) as replica:
            assert (await anext(replica.leadership())).fence > term.fence

    run(program)


@pytest.mark.slow
def test_leadership_returns_to_the_replica_with_the_highest_priority(tmp_path: Path, unused_ports: list[int]) -> None:
    def config(number: int) -> replog.ReplicaConfig:
        plain = formatted(tmp_path, number, unused_ports)
        paxos = attrs.evolve(plain.paxos, priority_wait_rounds=2)
        return attrs.evolve(plain, paxos=paxos, node=replog.NodeOptions(leader_priority=int(number == 1)))

    async def program() -> None:
        async with replog.open_replica(config(2), Ledger()) as other, replog.open_replica(config(3), Ledger()):
            receipt = await other.submit(b"a", timeout=2 * DEADLINE_S)
            async with replog.open_replica(config(1), Ledger()) as preferred, asyncio.timeout(2 * DEADLINE_S):
                assert (await anext(preferred.leadership())).fence > receipt.slot

    asyncio.run(program())


# --- starting, failing and stopping under asyncio ---


@pytest.mark.slow
def test_a_failure_cancels_the_block_once_and_is_raised(single: replog.ReplicaConfig) -> None:
    cleaned_up = []

    async def embed() -> None:
        async with replog.open_replica(single, Ledger()) as replica:
            fail(replica)
            try:
                await asyncio.sleep(DEADLINE_S)
            except asyncio.CancelledError:
                await asyncio.sleep(0)
                cleaned_up.append(True)
                raise

    async def program() -> None:
        with pytest.raises(StorageError, match="on purpose"):
            await embed()
        assert asyncio.current_task().cancelling() == 0  # type: ignore[union-attr]

    asyncio.run(program())
    assert cleaned_up


@pytest.mark.slow
def test_the_directory_is_free_after_an_error_or_a_cancellation_at_any_step(single: replog.ReplicaConfig) -> None:
    async def embed(error: Exception | None = None) -> None:
        async with replog.open_replica(single, Ledger()) as replica:
            await replica.submit(b"a", timeout=DEADLINE_S)
            if error is not None:
                raise error
            await asyncio.sleep(DEADLINE_S)

    async def program() -> None:
        for delay_s in (0, 0.001, 0.01, 0.1):
            task = asyncio.create_task(embed())
            await asyncio.sleep(delay_s)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
        for _ in range(2):
            with pytest.raises(KeyError):
                await embed(KeyError())

    asyncio.run(program())


def test_opening_an_unformatted_directory_raises_refused(run: Run, tmp_path: Path) -> None:
    (tmp_path / "n1.toml").write_text('data_dir = "data"\nmembers = {n1 = "127.0.0.1:1"}\n')

    async def program() -> None:
        with pytest.raises(replog.Refused, match="not formatted"):
            async with replog.open_replica(tmp_path / "n1.toml", Ledger(), exit_on_failure=True):
                pass

    run(program)
    assert not (tmp_path / "data").exists()


@pytest.mark.slow
def test_one_asyncio_task_may_open_a_replica_and_another_close_it(single: replog.ReplicaConfig) -> None:
    """The startup and shutdown hooks of a framework may run in different tasks."""

    async def program() -> None:
        stack = AsyncExitStack()
        replica = await asyncio.create_task(stack.enter_async_context(replog.open_replica(single, Ledger())))
        assert (await replica.submit(b"a", timeout=DEADLINE_S)).reply == b"1"
        assert replica.status().role == "leader"
        waiting = asyncio.create_task(replica.query(b"a", consistency="stale", min_slot=10**6, timeout=DEADLINE_S))
        await asyncio.create_task(stack.aclose())
        with pytest.raises(replog.Unavailable, match="clos"):
            await waiting

    asyncio.run(program())


# --- blocking programs ---


@pytest.mark.slow
def test_a_blocking_replica_serves_many_threads_and_reports_its_terms(single: replog.ReplicaConfig) -> None:
    with ThreadPoolExecutor(4) as threads:
        with blocking.open_replica(single, Ledger(), options=replog.ClientOptions(timeout_s=DEADLINE_S)) as replica:
            receipts = list(threads.map(replica.submit, [b"a"] * 20))
            assert replica.query(b"a") == b"20"
            assert replica.query(b"a", consistency="stale", min_slot=max(each.slot for each in receipts)) == b"20"
            assert replica.status().role == "leader"
            terms = replica.leadership()
            term = next(terms)
            assert (term.is_active, term.wait(0.01), term.fence > 0) == (True, False, True)
            ended, later = threads.submit(term.wait), threads.submit(list, terms)
        assert (ended.result(), later.result()) == (True, [])
    with pytest.raises(replog.Unavailable):
        replica.query(b"a", consistency="stale")


@pytest.mark.slow
def test_a_failure_interrupts_a_blocking_with_block_in_the_main_thread(single: replog.ReplicaConfig) -> None:
    def embed() -> None:
        with blocking.open_replica(single, Ledger()) as replica:
            fail(replica._replica)
            time.sleep(DEADLINE_S)
            pytest.fail("the block was not interrupted")

    with pytest.raises(StorageError, match="on purpose") as caught:
        embed()
    assert caught.value.__context__ is None or caught.value.__suppress_context__


@pytest.mark.slow
def test_a_failure_reaches_another_thread_through_its_calls(single: replog.ReplicaConfig) -> None:
    noticed = []

    def embed() -> None:
        with blocking.open_replica(single, Ledger()) as replica:
            term = next(replica.leadership())
            fail(replica._replica)
            assert term.wait(DEADLINE_S)
            with pytest.raises(replog.Unavailable):
                replica.submit(b"a", timeout=DEADLINE_S)
            noticed.append(True)

    with ThreadPoolExecutor(1) as threads, pytest.raises(StorageError, match="on purpose"):
        threads.submit(embed).result()
    assert noticed


# --- ending the process ---


# --- cancellation while the replica stops ---


@pytest.mark.slow
@pytest.mark.parametrize("is_failing", [False, True], ids=["stops", "fails"])
@pytest.mark.parametrize("is_starting", [False, True], ids=["exit", "cancelled-start"])
def test_an_asyncio_cancellation_waits_until_the_replica_has_stopped(
    single: replog.ReplicaConfig, monkeypatch: pytest.MonkeyPatch, is_starting: bool, is_failing: bool
) -> None:
    is_running, is_stopping, may_stop = threading.Event(), threading.Event(), threading.Event()

    async def stop_slowly(*arguments: Any, task_status: trio.TaskStatus[Any]) -> None:
        try:
            is_running.set()
            if is_starting:
                await trio.sleep_forever()
            await replog.run_replica(*arguments, task_status=task_status)
        finally:
            is_stopping.set()
            may_stop.wait(DEADLINE_S)
            if is_failing:
                raise StorageError("on purpose")

    async def embed() -> None:
        async with replog.open_replica(single, Ledger()):
            pass

    async def program() -> None:
        task = asyncio.create_task(embed())
        if is_starting:
            assert await asyncio.to_thread(is_running.wait, DEADLINE_S)
            task.cancel()
        assert await asyncio.to_thread(is_stopping.wait, DEADLINE_S)
        for _ in range(20):
            task.cancel()
            await asyncio.sleep(0)
        has_left_early = task.done()
        may_stop.set()
        with pytest.raises(StorageError if is_failing and not is_starting else asyncio.CancelledError):
            await task
        assert not has_left_early

    monkeypatch.setattr("replog.embedding.lifecycle.run_replica", stop_slowly)
    asyncio.run(program())
