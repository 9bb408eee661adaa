"""Which calls a client sheds during an overload, and how it measures its reads."""

import math
import random
from collections import deque
from unittest import mock

import pytest
import trio

import replog
import replog.blocking
from replog.apply.idempotency_table import encode_keyed
from replog.client.core.caller_patience import CallerPatience
from replog.client.core.load_shedder import SHED_PAUSE_S, LoadShedder
from replog.client.core.reads import Read, Reads
from replog.client.core.shed_exemptions import is_from_lease_holder
from replog.recipes import Locks, Log, Queue
from replog.recipes.clients.lease_machine import Send
from replog.recipes.clients.lease_tasks import TaskDriver
from replog.recipes.clients.lease_threads import ThreadDriver
from replog.service.calls.method_lookup import method_of
from replog.wire.client_messages import QueryAnswers
from tests.unit.client.scripted_nodes import leads, scripted_nodes
from tests.unit.client.sessions import SessionHarness


class App(replog.Service):
    jobs = Queue[str]()
    locks = Locks()
    log = Log[str]()


def encoded(method, *arguments) -> bytes:
    return method_of(method).encode_call(arguments, {})


@pytest.fixture
def overload(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make every new shedder see a queue of 1,000 calls that moves by one a second."""
    create, measure, refusal = LoadShedder.__init__, LoadShedder.measure, LoadShedder.refusal

    def create_overloaded(shedder: LoadShedder) -> None:
        create(shedder)
        for now_s in range(10):
            shedder.answered = 1
            measure(shedder, now_s, 1_000)

    monkeypatch.setattr(LoadShedder, "__init__", create_overloaded)
    monkeypatch.setattr(LoadShedder, "measure", lambda *_: None)
    monkeypatch.setattr(LoadShedder, "refusal", lambda self, now_s, _, until_s: refusal(self, now_s, 1_000, until_s))


@pytest.mark.slow
async def test_an_async_client_pauses_before_it_raises_and_sends_only_exempt_calls(overload: None) -> None:
    async with scripted_nodes(leads) as (node,), replog.connect([node.address]) as client:
        for call in client.submit, client.query:
            began_s = trio.current_time()
            with pytest.raises(replog.Overloaded):
                await call(b"shed")
            assert trio.current_time() >= began_s + SHED_PAUSE_S
            await call(b"endless", timeout=math.inf)
        await client.submit_many([b"many"])
        await TaskDriver(client)._perform(Send(b"lease", math.inf))
        await client.submit(ack := encoded(App.jobs.ack, 1, 1))
    sent = {one.first_sequence: one.payloads[0] for one in node.commands}
    assert sent == {1: b"endless", 2: b"many", 3: b"lease", 4: ack}


async def test_a_blocking_client_sends_only_exempt_calls(overload: None) -> None:
    def run() -> None:
        with replog.blocking.connect([node.address]) as client:
            for call in client.submit, client.query:
                with pytest.raises(replog.Overloaded), mock.patch("replog.client.threads.runner.time") as time:
                    call(b"shed")
                time.sleep.assert_called_once_with(SHED_PAUSE_S)
            ThreadDriver(client)._perform(Send(b"lease", math.inf), None)

    async with scripted_nodes(leads) as (node,):
        await trio.to_thread.run_sync(run)
    assert {one.payloads[0] for one in node.commands} == {b"lease"}


def test_direct_calls_of_a_lease_holder_are_recognised() -> None:
    jobs, locks = App.jobs, App.locks
    held = [encoded(method, 1, 1) for method in (jobs.extend, jobs.ack, jobs.fail, jobs.release)]
    held += [encoded(jobs.complete, 1, 1, None), encoded(locks.renew, "a", 1), encoded(locks.release, "a", "me")]
    assert all(map(is_from_lease_holder, [*held, encode_keyed(held[0], "key", "")]))
    others = [encoded(jobs.push, "a"), encoded(locks.acquire, "a", "me"), encoded(App.log.extend, ["a"])]
    noise = [random.Random(seed).randbytes(seed % 16) for seed in range(2_000)]
    far_future = b"\xc7\x0c\xff" + bytes(4) + b"\x7f" * 8
    assert not any(map(is_from_lease_holder, [*others, *noise, far_future, b"\x91" * 100_000]))


@pytest.mark.parametrize("is_overtaken", [False, True])
def test_reads_are_shed_behind_a_queue_but_not_behind_long_queries(is_overtaken: bool) -> None:
    reads = Reads(lambda _: None, replog.ClientOptions(), random.Random(0))
    at_node, in_time, shed = deque(), [], 0
    for tick in range(400):
        now_s = tick / 20
        for _ in range(3):
            if reads.shed(now_s + 1, now_s):
                shed += 1
                continue
            reads.add(read := Read(b"", now_s + 1, is_stale=False))
            at_node.append((reads.take(now_s, is_accepting=True)[0].first_id, read))
        number, read = at_node.pop() if is_overtaken else at_node.popleft()
        reads.on_answers(QueryAnswers(number, 1, [b""]))
        in_time.append(read.answer is not None)
        reads.end_overdue(now_s, str)
    assert all(in_time[200:])
    assert bool(shed) != is_overtaken


@pytest.mark.parametrize("is_overtaking", [True, False])
def test_behind_reads_with_a_longer_timeout_shedding_begins_only_after_a_timeout(is_overtaking: bool) -> None:
    reads, quick = Reads(lambda _: None, replog.ClientOptions(), random.Random(0)), list[Read]()
    for _ in range(300):
        reads.add(Read(b"report", 120.0, is_stale=False))
    reads.take(0.0, is_accepting=True)
    for tick in range(200):
        now_s = tick / 20
        reads.on_answers(QueryAnswers(1 + tick, 1, [b""]))
        if tick >= 100 and not reads.shed(now_s + 1, now_s):
            quick.append(Read(b"get", now_s + 1, is_stale=False))
            reads.add(quick[-1])
            number = reads.take(now_s, is_accepting=True)[0].first_id
            if is_overtaking:
                reads.on_answers(QueryAnswers(number, 1, [b""]))
        reads.end_overdue(now_s, str)
    assert len(quick) == (100 if is_overtaking else pytest.approx(21, abs=1))


def test_reads_are_admitted_again_after_an_overloaded_node_has_gone_silent() -> None:
    """Only an admitted read makes the client poll, notice the silence and try another node."""
    reads, shed = Reads(lambda _: None, replog.ClientOptions(), random.Random(0)), []
    for tick in range(400):
        now_s = tick / 20
        for _ in range(3):
            shed.append(reads.shed(now_s + 1, now_s))
            if not shed[-1]:
                reads.add(Read(b"", now_s + 1, is_stale=False))
                reads.take(now_s, is_accepting=True)
        if now_s < 10:
            reads.on_answers(QueryAnswers(1 + tick, 1, [b""]))
        if reads.has_work:
            reads.end_overdue(now_s, str)
    assert any(shed)
    assert not any(shed[-60:])


def test_each_command_of_a_batch_counts_towards_the_rate() -> None:
    harness = SessionHarness()
    for _ in range(5):
        harness.call(b"a")
    harness.open()
    harness.run()
    assert harness.session.shedder.answered == 5


def test_reads_that_were_sent_on_a_lost_connection_no_longer_count_as_queued() -> None:
    reads = Reads(lambda _: None, replog.ClientOptions(), random.Random(0))
    for _ in range(50):
        reads.add(Read(b"", 10.0, is_stale=False))
    reads.take(0.0, is_accepting=True)
    reads.on_disconnected()
    reads.take(0.0, is_accepting=True)
    with mock.patch.object(reads.shedder, "measure") as measure:
        reads.end_overdue(1.0, str)
    measure.assert_called_once_with(1.0, 50)


@pytest.mark.parametrize(("ahead", "is_shed"), [(0, True), (-1, False)])
def test_a_cancelled_call_counts_only_if_no_later_call_has_overtaken_it(ahead: int, is_shed: bool) -> None:
    shedder = LoadShedder()
    for tick in range(100):  # a queue of one second builds up, and stays
        shedder.answered = 5 * bool(tick)
        shedder.measure(tick / 10, min(10 + 10 * tick, 50))
        for _ in range(5):
            shedder.on_cancelled(ahead, deadline_s=tick / 10 + 9)
    assert bool(shedder.refusal(10, 100, deadline_s=20)) == is_shed


@pytest.mark.parametrize(("is_shedding", "patience_s"), [(True, 3), (False, math.inf)])
def test_waves_of_cancellations_add_up_only_while_calls_are_shed(is_shedding: bool, patience_s: float) -> None:
    callers = CallerPatience()
    for now_s in range(10):
        callers.waits_s += [3] * 10 * (now_s % 2)
        callers.update(now_s, 10, is_shedding=is_shedding)
    assert callers.patience_s == patience_s
