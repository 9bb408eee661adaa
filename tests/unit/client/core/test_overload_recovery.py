"""An overload ends when its cause does. A real session or ``Reads`` calls a FIFO server in virtual time."""

import random
from collections import Counter, defaultdict, deque

import pytest

import replog
from replog.client.core.reads import Read, Reads
from replog.wire.client_messages import QueryAnswers
from tests.unit.client.sessions import SessionHarness

TICKS_PER_S, CAPACITY_PER_S = 20, 40


class Commands:
    def __init__(self):
        self.harness = SessionHarness()
        self.queue, self.woken = self.harness.session, self.harness.woken
        self.harness.call(b"")
        self.harness.run()
        self.queue.shedder.answered = 0

    def send(self, now_s, deadline_s):
        if self.queue.shed(b"", deadline_s, now_s):
            return None
        return self.harness.call(b"", deadline_s=deadline_s), *self.harness.take()

    def answer(self, message):
        self.harness.commit(message)
        self.harness.deliver_replies()

    def cancel(self, call):
        self.queue.abandon_call(call)


class Queries:
    def __init__(self):
        self.woken = []
        self.queue = Reads(self.woken.append, replog.ClientOptions(), random.Random(0))

    def send(self, now_s, deadline_s):
        if self.queue.shed(deadline_s, now_s):
            return None
        self.queue.add(read := Read(b"", deadline_s, is_stale=False))
        return read, *self.queue.take(now_s, is_accepting=True)

    def answer(self, message):
        self.queue.on_answers(QueryAnswers(message.first_id, 1, [b""]))

    def cancel(self, read):
        read.leave()
        self.queue.abandon_call()


class Load:
    """Groups of callers that share one client."""

    def __init__(self, client):
        self.client, self.random = client, random.Random(0)
        self.starts = defaultdict(list)

    def add(self, name, share, from_s, until_s, *, timeout_s=10, cancel_s=1e6, attempts=1):
        """Add callers at a share of the capacity. Those with the name "pool" repeat their call forever."""
        for _ in range(round(share * CAPACITY_PER_S * (until_s - from_s))):
            tick = int(self.random.uniform(from_s, until_s) * TICKS_PER_S)
            self.starts[tick].append((name, timeout_s, cancel_s, attempts))

    def run(self, from_s, until_s, latency_s=lambda _: 0):
        """Count how each group's calls end between two times."""
        client, server, waiting, cancels, counts = self.client, deque(), {}, defaultdict(list), defaultdict(Counter)

        def end(outcome, name, timeout_s, cancel_s, attempts):
            if now_s >= from_s:
                counts[name][outcome] += 1
            if name == "pool" or (outcome != "success" and attempts > 1):
                self.starts[tick + 1].append((name, timeout_s, cancel_s, attempts - 1))

        for tick in range(until_s * TICKS_PER_S):
            now_s = tick / TICKS_PER_S
            for caller in self.starts.pop(tick, ()):
                if sent := client.send(now_s, now_s + caller[1]):
                    call, message = sent
                    waiting[call] = caller
                    server.append((now_s + latency_s(now_s), message))
                    cancels[tick + round(caller[2] * TICKS_PER_S)].append(call)
                else:
                    end("shed", *caller)
            for _ in range(CAPACITY_PER_S // TICKS_PER_S):
                if server and server[0][0] <= now_s:
                    client.answer(server.popleft()[1])
            if client.queue.has_work:
                client.queue.end_overdue(now_s, str)
            for call in filter(waiting.__contains__, client.woken):
                end("late" if call.error else "success", *waiting.pop(call))
            client.woken.clear()
            for call in filter(waiting.__contains__, cancels.pop(tick, ())):
                client.cancel(call)
                end("cancelled", *waiting.pop(call))
        return counts


pytestmark = pytest.mark.slow


@pytest.fixture(params=[Commands, Queries])
def load(request):
    return Load(request.param())


@pytest.mark.parametrize("has_health_check", [False, True])
@pytest.mark.parametrize("share", [0.6, 0.74])
def test_a_pool_is_served_again_after_a_burst(load, share, has_health_check):
    load.add("pool", share, 0, 4, timeout_s=4)
    load.add("burst", 2, 5, 7, timeout_s=4)
    load.add("health check", 0.1 * has_health_check, 0, 30, timeout_s=0.5)
    assert set(load.run(20, 30)["pool"]) == {"success"}


@pytest.mark.parametrize(("timeout_s", "cancel_s"), [(10, 0.3), (10, 1), (10, 3), (10, 6), (30, 3)])
def test_callers_that_cancel_and_retry_recover_from_a_spike(load, timeout_s, cancel_s):
    for period in (0.6, 0, 45), (1.4, 5, 13):
        load.add("web", *period, timeout_s=timeout_s, cancel_s=cancel_s, attempts=3)
    assert load.run(33, 45)["web"]["success"] >= 0.9 * 0.6 * 12 * CAPACITY_PER_S


def test_callers_that_cancel_get_most_of_the_capacity_in_a_lasting_overload(load):
    load.add("web", 2, 0, 100, cancel_s=3)
    assert load.run(30, 100)["web"]["success"] >= 0.7 * 70 * CAPACITY_PER_S


@pytest.mark.parametrize(("share", "starts_s"), [(6, [10]), (2, range(5, 40, 7))])
def test_a_cancelled_batch_sheds_nobody(load, share, starts_s):
    load.add("pool", 1, 0, 3)
    for start_s in starts_s:
        load.add("batch", share, start_s, start_s + 1, cancel_s=1)
    assert not load.run(0, 45)["pool"]["shed"]


def test_a_few_impatient_callers_shed_nobody(load):
    load.add("pool", 1, 0, 3)
    load.add("impatient", 0.2, 0, 20, cancel_s=1)
    assert set(load.run(0, 20)["pool"]) == {"success"}


@pytest.mark.parametrize(("slow_from_s", "served_from_s"), [(0, 0), (3, 50)])
def test_callers_that_cancel_within_a_round_trip_are_no_overload(load, slow_from_s, served_from_s):
    load.add("impatient", 0.7, 0, 60, cancel_s=0.3)
    load.add("patient", 0.1, 0, 60)
    assert set(load.run(served_from_s, 60, lambda at_s: at_s >= slow_from_s)["patient"]) == {"success"}


def test_a_pool_is_served_again_after_the_callers_that_cancel_have_left(load):
    load.add("pool", 1, 0, 3)
    load.add("impatient", 1, 5, 12, cancel_s=1)
    assert set(load.run(50, 55)["pool"]) == {"success"}


def test_cancellations_are_forgotten_once_the_queue_has_drained(load):
    load.add("impatient", 2, 0, 8, cancel_s=1)
    load.add("patient", 0.1, 0, 30)
    load.add("patient", 3, 20, 23)
    assert set(load.run(20, 30)["patient"]) == {"success"}


def test_a_call_without_a_deadline_is_admitted_although_others_cancel(load):
    load.add("impatient", 2, 0, 15, cancel_s=1)
    load.add("endless", 0.1, 0, 15, timeout_s=float("inf"))
    counts = load.run(0, 15)
    assert counts["impatient"]["shed"]
    assert set(counts["endless"]) == {"success"}


def test_a_call_with_a_longer_timeout_than_the_cancelled_ones_is_admitted(load):
    load.add("impatient", 2, 0, 40, cancel_s=3)
    load.add("patient", 0.1, 0, 40, timeout_s=20)
    counts = load.run(30, 40)
    assert set(counts["patient"]) == {"success"}
    assert counts["impatient"]["success"] >= 0.7 * 10 * CAPACITY_PER_S


def test_cancelled_calls_without_a_deadline_shed_nobody(load):
    """Such calls are never shed themselves, so shedding the others would not end the overload."""
    load.add("endless", 1.2, 0, 20, timeout_s=float("inf"), cancel_s=1)
    load.add("patient", 0.1, 0, 20, timeout_s=20)
    assert set(load.run(0, 20)["patient"]) == {"success"}


def test_callers_that_cancel_recover_although_their_timeouts_differ(load):
    for timeout_s in 5, 10, 20:
        for period in (0.2, 0, 45), (0.47, 5, 13):
            load.add("web", *period, timeout_s=timeout_s, cancel_s=3, attempts=3)
    assert load.run(33, 45)["web"]["success"] >= 0.9 * 0.6 * 12 * CAPACITY_PER_S
