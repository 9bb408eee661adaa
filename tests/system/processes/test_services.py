"""Typed calls, the recipes' client side and ``replog call``, against one real cluster."""

import json
import subprocess
import sys
import threading
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing
from datetime import datetime, timedelta
from decimal import Decimal
from typing import Any

import anyio
import attrs
import pytest
from anyio.from_thread import start_blocking_portal

import replog
import replog.blocking
from replog.cli.kit.exit_codes import ExitCode
from replog.recipes import KV, LeaseLost, Locks, Queue
from tests.polling import wait_until
from tests.unit.service.flags import Conflict, Flag, Flags

pytestmark = [pytest.mark.slow, pytest.mark.processes]
both_libraries = pytest.mark.parametrize("library", ["trio", "asyncio"])
PATIENT = replog.ClientOptions(timeout_s=120)
LONG = timedelta(minutes=10)
SHORT = timedelta(seconds=3)


@attrs.frozen
class Line:
    price: Decimal
    tags: frozenset[str] = frozenset()


class App(Flags):
    kv = KV[int]()
    locks = Locks()
    mail = Queue[str](lease=LONG, backoff=timedelta(milliseconds=10))

    @replog.query
    def echo(self, lines: list[Line], wait: timedelta | None = None) -> tuple[list[Line], timedelta | None]:
        """Return the arguments."""
        return lines, wait

    @replog.query
    def clock(self) -> datetime:
        return self.now

    @replog.command
    def stamp(self) -> datetime:
        return self.now

    @replog.command
    def bill_soon(self, card: str) -> None:
        self.after(timedelta(0), self._bill, card)

    @replog.command
    def _bill(self, card: str) -> None:
        raise replog.Rejected("no funds")


@pytest.fixture(scope="module")
def endpoints() -> Iterator[tuple[str, ...]]:
    starting = replog.local_cluster(state_machine=f"{__name__}:App")
    with start_blocking_portal() as portal, portal.wrap_async_context_manager(starting) as cluster:
        yield cluster.endpoints


@pytest.fixture
def client(endpoints: tuple[str, ...]) -> Iterator[replog.blocking.Client]:
    with replog.blocking.connect(endpoints, options=PATIENT) as client:
        yield client


def run(library: str, endpoints: tuple[str, ...], body: Any) -> None:
    async def main() -> None:
        async with replog.connect(endpoints, options=PATIENT) as client:
            await body(client)

    anyio.run(main, backend=library)


async def until_waiting(client: replog.Client, name: str, count: int) -> None:
    while len(await client.call(App.locks.waiters, name)) != count:  # noqa: ASYNC110 - waiters cannot be watched
        await anyio.sleep(0.01)


@both_libraries
def test_calls_and_a_typed_watch(library: str, endpoints: tuple[str, ...]) -> None:
    async def changes(client: replog.Client) -> AsyncIterator[tuple[str, Flag | None]]:
        async with client.watch(Flags.flags.under(library)) as batches:
            async for batch in batches:
                for change in batch.changes:
                    yield change.key, change.value

    async def body(client: replog.Client) -> None:
        assert await client.call(Flags.set, library, "on", expect=0) == Flag("on", 1)
        with pytest.raises(Conflict) as raised:
            await client.call(Flags.set, library, "off", expect=0)
        assert raised.value.args == (1,)
        async with aclosing(changes(client)) as watched:
            assert await anext(watched) == (library, Flag("on", 1))
            await client.call(Flags.set, library, "off", ttl=timedelta(milliseconds=1))
            assert [await anext(watched), await anext(watched)] == [(library, Flag("off", 2)), (library, None)]
        flag, slot = await client.call_with_slot(Flags.set, library, "again")
        seen, seen_slot = await client.with_options(consistency="stale", min_slot=slot).call_with_slot(
            Flags.get, library
        )
        assert seen == flag == Flag("again", 1)
        assert seen_slot >= slot > 0
        with pytest.raises(replog.Unavailable):
            await client.with_options(consistency="stale", min_slot=10**9, timeout=0.1).call_with_slot(Flags.get, "")
        with pytest.raises(replog.Unavailable):
            await client.with_options(consistency="stale", min_slot=10**9).with_options(timeout=0.1).call(Flags.get, "")

    run(library, endpoints, body)


def test_the_blocking_client_calls_and_watches(client: replog.blocking.Client) -> None:
    client.with_options(timeout=120).call(App.kv.put, "size/a", 1)
    _, slot = client.call_with_slot(App.kv.put, "other", 2)
    value, seen_slot = client.with_options(consistency="stale", min_slot=slot).call_with_slot(App.kv.get, "other")
    assert value == 2
    assert seen_slot >= slot > 0
    with client.watch(App.kv.under("size/")) as batches:
        assert [(change.key, change.value) for change in next(batches).changes] == [("size/a", 1)]
    with pytest.raises(ValueError, match="consistency"):
        client.with_options(consistency="fresh")  # type: ignore[arg-type]


@both_libraries
def test_waiters_get_a_lock_in_order_and_a_cancelled_one_leaves(library: str, endpoints: tuple[str, ...]) -> None:
    name, held = f"fair {library}", []

    async def body(client: replog.Client) -> None:
        async def wait(number: int, scope: anyio.CancelScope) -> None:
            with scope:
                async with App.locks.hold(client, name, ttl=LONG) as lease:
                    held.append((number, lease.token))

        scopes = [anyio.CancelScope() for _ in range(4)]
        async with anyio.create_task_group() as tasks, App.locks.hold(client, name, ttl=LONG):
            for number, scope in enumerate(scopes):
                tasks.start_soon(wait, number, scope)
                await until_waiting(client, name, number + 1)
            scopes[1].cancel()
            for timeout in (0, 0.05):
                with pytest.raises(TimeoutError):
                    async with App.locks.hold(client, name, timeout=timeout):
                        pytest.fail("the lock is held twice")
        with pytest.raises(ZeroDivisionError):
            async with App.locks.hold(client, name):
                raise ZeroDivisionError

    run(library, endpoints, body)
    assert [number for number, _ in held] == [0, 2, 3]
    assert sorted(held, key=lambda one: one[1]) == held


@both_libraries
def test_a_lost_lock_cancels_its_block_and_a_candidate_runs_again(library: str, endpoints: tuple[str, ...]) -> None:
    name = f"lost {library}"

    async def body(client: replog.Client) -> None:
        async def lose() -> None:
            if holder := await client.call(App.locks.holder, name):
                await client.call(App.locks.release, name, holder.owner)
            await anyio.sleep_forever()

        with pytest.raises(LeaseLost):
            async with App.locks.hold(client, name, ttl=SHORT):
                await lose()
        tokens: list[int] = []
        async for term in App.locks.campaign(client, name, ttl=SHORT):
            async with term:
                tokens.append(term.token)
                if len(tokens) == 2:
                    break
                await lose()
        assert tokens[0] < tokens[1]

    run(library, endpoints, body)


def test_a_blocking_lock_renews_its_lease_and_reports_its_loss(client: replog.blocking.Client) -> None:
    def hold_until_lost() -> None:
        with App.locks.hold(client, "blocking", ttl=SHORT, label="me") as lease:
            with client.watch(App.locks._claims.under(("blocking",))) as batches:
                claims = [next(batches).changes[0].value for _ in range(2)]
            assert claims[0].holder.label == "me"
            assert claims[1] is None or claims[1].expires > claims[0].expires  # None only after a long stall
            client.call(App.locks.release, "blocking", claims[0].holder.owner)
            while not lease.is_lost:
                time.sleep(0.01)

    with pytest.raises(LeaseLost):
        hold_until_lost()
    for thread in threading.enumerate():
        if thread.name == "replog lease step":
            thread.join()
    with pytest.raises(TypeError, match="use `with` or `for`"):
        anyio.run(App.locks.hold(client, "blocking").__aenter__)


@both_libraries
def test_a_worker_waits_without_polling_and_retries(library: str, endpoints: tuple[str, ...]) -> None:
    async def body(client: replog.Client) -> None:
        attempts, submit, submitted = [], client.submit, anyio.Event()
        count = 0

        async def counting(payload: bytes) -> replog.Receipt:
            nonlocal count
            count += 1
            receipt = await submit(payload)
            submitted.set()
            return receipt

        async def work() -> None:
            async for job in App.mail.jobs(client):
                with anyio.CancelScope() as scope:
                    async with job:
                        attempts.append((job.id, job.value, job.attempt))
                        if job.attempt == 1:
                            raise ConnectionError("no route")
                        if job.attempt == 2:
                            scope.cancel()
                            await anyio.sleep_forever()
                if job.attempt == 3:
                    return

        client.submit = counting  # type: ignore[method-assign, assignment]
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(work)
            await submitted.wait()
            await anyio.sleep(0.3)
            assert count == 1
            job_id = await client.call(App.mail.push, "hello")
        assert attempts == [(job_id, "hello", attempt) for attempt in (1, 2, 3)]
        while await client.call(App.mail.get, job_id):  # noqa: ASYNC110 - the acknowledgement may be on its way
            await anyio.sleep(0.01)

    run(library, endpoints, body)


def test_a_blocking_worker_ends_when_its_client_is_closed(endpoints: tuple[str, ...]) -> None:
    seen, done = [], threading.Event()

    def work() -> None:
        try:
            for job in App.mail.jobs(client):
                with job:
                    seen.append(job.value)
                done.set()
        except replog.Unavailable:
            seen.append("closed")

    with replog.blocking.connect(endpoints, options=PATIENT) as client:
        worker = threading.Thread(target=work, daemon=True)
        worker.start()
        job_id = client.call(App.mail.push, "hello")
        done.wait()
        assert client.call(App.mail.get, job_id) is None
    worker.join()
    assert seen == ["hello", "closed"]


def test_replog_call(endpoints: tuple[str, ...]) -> None:
    def call(*words: str) -> tuple[int, str]:
        command = [sys.executable, "-m", "replog", "call", "--endpoints", ",".join(endpoints), "--timeout", "120"]
        done = subprocess.run([*command, *words], capture_output=True, text=True, check=False)
        return done.returncode, done.stdout or done.stderr

    assert call("set", "name=shell", "value=5") == (0, '{"value": "5", "revision": 1}\n')
    assert call("set", "name=shell", "value=6", "expect=7") == (4, '{"rejected": "Conflict", "args": [1]}\n')
    code, text = call("echo", 'lines=[{"price": 1.10}]', "wait=2h", "--json")
    assert (code, json.loads(text)["result"]) == (0, [[{"price": "1.10", "tags": []}], 7200])
    assert call("set", "name=shell", "value=6", "expect=7", "--exact")[0] == 4
    assert json.loads(call("echo", "lines=[]", "wait=2h", "--exact")[1]) == [[], 7200]
    code, text = call("set", "name=shell", "value=6", "expect=seven")
    assert (code, 'expect must be int, not "seven"' in text) == (2, True)
    code, text = call()
    assert "get(name: str) -> Flag | None" in text
    assert "_expire" not in text


def test_log_tail_decodes_and_filters_calls(endpoints: tuple[str, ...], client: replog.blocking.Client) -> None:
    def tail(*words: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "replog", "log", "tail", "--endpoints", ",".join(endpoints), "--timeout", "60"]
        return subprocess.run([*command, *words], capture_output=True, text=True, timeout=100, check=False)

    client.call(App.set, "tail", "first")
    client.call(App.set, "tail", "\x1b[2J", ttl=timedelta(hours=1))
    client.call(App.expire, "tail")
    (line,) = tail("--method", "set", "-n", "1").stdout.splitlines()
    assert line.endswith('set name="tail" value="\\u001b[2J" ttl=3600')
    entries = map(json.loads, tail("--method", "s?t", "-n", "2", "--json").stdout.splitlines())
    assert [call["arguments"]["value"] for entry in entries for call in entry["calls"]][-2:] == ["first", "\x1b[2J"]
    unknown = tail("--method", "expier")
    assert (unknown.returncode, "did you mean expire?" in unknown.stderr) == (2, True)


@pytest.mark.parametrize("consistency", ["linearizable", "stale"])
def test_the_time_of_a_query_advances_in_an_idle_cluster(client: replog.blocking.Client, consistency: Any) -> None:
    reader = client.with_options(consistency=consistency)
    stamp = client.call(App.stamp)
    assert client.call(App.clock) >= stamp
    wait_until(lambda: reader.call(App.clock) > stamp + timedelta(milliseconds=200))


def test_timer_list_shows_a_failed_timer(endpoints: tuple[str, ...], client: replog.blocking.Client) -> None:
    def timer_list(*options: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "replog", "timer", "list", *options]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    client.call(App.bill_soon, "card\x1b")
    client.call(App.kv.delete, "a later slot, which fires the timer first")
    cluster = f"--endpoints={','.join(endpoints)}", "--timeout=120"
    report = json.loads(timer_list(*cluster, "--json").stdout)
    (failed,) = report["failed"]
    assert (report["failed_count"], failed["method"], failed["call"]) == (1, "_bill", '_bill card="card\\u001b"')
    assert "no funds" in failed["error"]
    assert failed["call"] in timer_list(*cluster).stdout
    for length in (1000, 5000):
        client.call(App.bill_soon, "x" * length)
        client.call(App.kv.delete, "a later slot")
    _, whole, truncated = json.loads(timer_list(*cluster, "--json").stdout)["failed"]
    assert (whole["arguments"], truncated["arguments"]) == ({"card": "x" * 1000}, None)
    assert max(map(len, timer_list(*cluster).stdout.splitlines())) < 250
    assert timer_list("--endpoints=127.0.0.1:1", "--timeout=0.2").returncode == ExitCode.UNREACHABLE


@both_libraries
def test_clients_that_race_with_one_idempotency_key_get_one_effect(
    library: str, endpoints: tuple[str, ...], client: replog.blocking.Client
) -> None:
    key, revisions = f"once/{library}", []

    async def put(other: replog.Client) -> None:
        revisions.append(await other.with_options(idempotency_key=key).call(App.kv.put, key, 1))

    async def race(other: replog.Client) -> None:
        async with anyio.create_task_group() as tasks:
            for _ in range(3):
                tasks.start_soon(put, other)

    run(library, endpoints, race)
    once = client.with_options(idempotency_key=key, timeout=120)
    assert revisions == [once.call(App.kv.put, key, 1)] * 3
    with pytest.raises(replog.IdempotencyConflict):
        once.call(App.kv.put, key, 2)
    assert once.call(App.kv.get, key) == 1
