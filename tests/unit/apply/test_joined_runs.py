"""Runs across clients give exactly the results of applying each submission alone."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterator
from itertools import chain

import attrs
import msgspec
import pytest
from msgspec.structs import replace

from replog.apply.applier import Applier
from replog.apply.execution import command_loop, fast_path, joined_runs
from replog.apply.idempotency_table import encode_keyed
from replog.apply.metadata import SESSION_PREFIX, begin_new_timeline
from replog.apply.outcomes import Replies, SequenceGap, SessionGone, SessionOpened
from replog.apply.sessions import session_handler, session_table
from replog.apply.submission_format import CloseSession, Commands, OpenSession, Repairs, SessionSettings
from replog.paxos.values import Batch, encode_value
from shop_sm import Shop
from shop_sm import commands as c
from tests.unit.seeds import long_except
from tests.unit.shop_sm.run_comparison import OneByOne, Replica, count_steps, unusual_cases, usual_orders

LOW_LIMITS = [
    {},
    {},
    {"SLOT_COMMANDS_MAX": 9},
    {"REPLIES_PIECE_BYTES": 300},
    {"REPLIES_PIECE_BYTES": 300, "SLOT_REPLIES_BYTES_MAX": 450},
    {"REPLIES_PIECE_BYTES": 300, "ALL_REPLIES_KEPT_BYTES_MAX": 450},
    {"REPLIES_KEPT_BYTES_MAX": 20},
    {"FOLDED_WRITES": 50},
    {"FOLDED_WRITES": 50, "SLOT_WRITES_BYTES_MAX": 3000},
]
IDLE_MAX_S = 3


@attrs.define
class Client:
    key: bytes
    session: int = 0
    sequence: int = 1
    acknowledged_below: int = 1
    sent: list[Commands] = attrs.Factory(list)

    def next(self, payloads: list[bytes], *, acknowledges: bool = True) -> Commands:
        if acknowledges:
            self.acknowledged_below = self.sequence
        self.sent.append(Commands(self.session, self.sequence, self.acknowledged_below, payloads, self.key))
        self.sequence += len(payloads)
        return self.sent[-1]


class Pair:
    """A shop that joins runs and one without a fast path. Each slot must have the same results on both."""

    def __init__(self, clients: int) -> None:
        self.fast, self.oracle = self.replicas = Replica(Shop()), Replica(OneByOne())
        self.clients = [Client(b"%016d" % number) for number in range(clients)]
        self.seen: Counter[str] = Counter()
        self.apply([OpenSession(client.key) for client in self.clients])

    def apply(self, submissions: list, after_ms: int = 0) -> None:
        encoded, results = list(map(msgspec.msgpack.encode, submissions)), []
        for replica in self.replicas:
            applier = replica.applier
            replica.now_ms += after_ms
            applier.begin(applier.applied_through + 1, encode_value(Batch(replica.now_ms, encoded)))
            while (outcomes := applier.run(replica.is_over)) is None:
                self.seen["pause"] += 1
            results.append((outcomes, applier.digest, applier.counts() | {"apply_yields": 0}, applier.next_timer_ms))
        assert results[0] == results[1]
        self._follow(results[0][0])

    def _follow(self, outcomes: list) -> None:
        """Update the clients as real ones would."""
        clients = {client.key: client for client in self.clients}
        for key, message, _ in outcomes:
            self.seen[type(message).__name__] += 1
            match message, clients.get(key):
                case SessionOpened(), Client() as client if client.session != message.session:
                    client.session, client.sequence, client.acknowledged_below = message.session, 1, 1
                case SessionGone(), Client() as client if client.session == message.session:
                    client.session = 0
                case SequenceGap(), Client() as client if client.session == message.session:
                    client.sequence = client.acknowledged_below = message.expected
                case Replies(), _:
                    self.seen["failed"] += len(message.failed)

    def flush(self) -> None:
        """Flush both replicas, and compare their stored sessions and rows."""
        stored = []
        for replica in self.replicas:
            assert replica.applier.begin_flush()
            replica.applier.flush()
            replica.applier.end_flush()
            stored.append((list(replica.store.scan_records(SESSION_PREFIX)), list(replica.store.scan(b"", None))))
        assert stored[0] == stored[1]

    def restart(self, *, is_restored: bool = False) -> None:
        self.flush()
        self.seen["joined"] += self.runs
        for replica, machine in zip(self.replicas, (Shop(), OneByOne()), strict=True):
            if is_restored:
                begin_new_timeline(replica.store, b"original")
            replica.applier = Applier(machine, replica.store)

    def one_each(self, commands: Iterator) -> list[Commands]:
        return [client.next([c.encode_command(next(commands))]) for client in self.clients]

    @property
    def runs(self) -> int:
        return self.fast.applier._joined_runs.runs_applied


def payload_source(rng: random.Random) -> Callable[[float], bytes]:
    """Return a function that makes an order, or with the given probability an unusual, keyed or raising command."""
    orders = usual_orders(rng)
    unusual = [command for case in unusual_cases(orders, rng) for command in case]

    def payload(odd_rate: float) -> bytes:
        command = order = next(orders)
        if rng.random() < odd_rate:
            raising = replace(order, lines=[c.Wanted("damaged", 1)])
            once = c.Once("ann", f"key-{rng.randrange(3)}", b"%d" % rng.randrange(2), order)
            keyed = encode_keyed(c.encode_command(order), "key", "")
            command = rng.choice([rng.choice(unusual), raising, once, keyed, replace(order, order="u-70")])
        return command if isinstance(command, bytes) else c.encode_command(command)

    return payload


def odd_submission(rng: random.Random, client: Client, payload: bytes) -> object:
    """Return a submission about which the session rules have something to decide. It may come between any two."""
    usual = Commands(client.session, client.sequence, client.sequence, [payload], client.key)
    return rng.choice(
        [
            *client.sent[-1:] * 2,
            *client.sent[-3:-2],
            replace(usual, first_sequence=client.sequence + 1, acknowledged_below=client.sequence + 1),
            replace(usual, first_sequence=max(1, client.sequence - 1)),
            replace(usual, acknowledged_below=2**40),
            replace(usual, key=b"x" * 16),
            replace(usual, session=client.session + 1),
            Repairs(*msgspec.structs.astuple(usual)),
            CloseSession(client.session, client.key),
            OpenSession(rng.randbytes(16)),
            SessionSettings(rng.choice([10, 100, 100]), IDLE_MAX_S, rng.choice([1, 2, 100])),
            "malformed",
        ]
    )


def compare(seed: int, monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """Assert that both replicas agree on a seeded log. Return what has happened, by kind."""
    rng, cuts = random.Random(seed), random.Random(seed)
    monkeypatch.setattr(fast_path, "DEBT_MAX", rng.choice([0, 0, 20]))
    pair, payload = Pair(14), payload_source(rng)
    pair.fast.is_over = lambda: cuts.random() < 0.2
    pair.apply([SessionSettings(100, IDLE_MAX_S, 100)])
    for slot in range(60):
        rate, submissions = rng.choice([0, 0.05, 0.2]), []
        for client in rng.sample(pair.clients, rng.randint(8, 14)):
            if not client.session:
                submissions.insert(0, OpenSession(client.key))
                continue
            payloads = [payload(rate) for _ in range(rng.randint(2, 4) if rng.random() < rate else 1)]
            submissions.append(client.next(payloads, acknowledges=rng.random() >= 2 * rate))
            if rng.random() < rate:
                submissions.append(client.next([payload(rate)], acknowledges=rng.random() < 0.5))
            if rng.random() < 2 * rate:
                submissions.append(odd_submission(rng, rng.choice([client, rng.choice(pair.clients)]), payload(0)))
        with monkeypatch.context() as patch:
            for name, value in rng.choice(LOW_LIMITS).items():
                for module in (command_loop, fast_path, joined_runs, session_handler, session_table):
                    if hasattr(module, name):
                        patch.setattr(module, name, value)
            pair.apply(submissions, rng.choice([0, 1, 1, 1, 1, 1, 1, 1600]))
        pair.seen["expired"] = max(pair.seen["expired"], pair.fast.applier.counts()["sessions_expired"])
        pair.seen["repeated"] = max(pair.seen["repeated"], pair.fast.applier.counts()["commands_repeated"])
        if slot % 20 == 19:
            pair.restart(is_restored=slot == 39)
        elif rng.random() < 0.3:
            pair.flush()
    return pair.seen


def test_the_orders_of_many_clients_form_runs_of_a_limited_length(monkeypatch: pytest.MonkeyPatch) -> None:
    pair, steps = Pair(2 * joined_runs.JOINED_MAX + 10), count_steps(monkeypatch)
    pair.apply(pair.one_each(usual_orders(random.Random(0))))
    assert (sum(steps), pair.runs) == (len(pair.clients), 3)


def test_runs_grow_again_after_a_short_one() -> None:
    pair, orders = Pair(100), usual_orders(random.Random(0))
    pair.apply(pair.one_each(chain([replace(next(orders), customer="nobody")], orders)))
    assert 0 < pair.runs <= 4


def test_a_time_slice_can_end_inside_a_run() -> None:
    pair = Pair(20)
    pair.fast.applier.expect_slow_work()
    pair.fast.is_over = lambda: True
    pair.apply(pair.one_each(usual_orders(random.Random(0))))
    assert (pair.runs, pair.seen["pause"]) == (1, 19)


def test_other_commands_back_off_without_delaying_the_runs_of_one_client(monkeypatch: pytest.MonkeyPatch) -> None:
    pair, steps, orders = Pair(100), count_steps(monkeypatch), usual_orders(random.Random(0))
    for _ in range(5):
        pair.apply(pair.one_each(replace(order, customer="nobody") for order in orders))
    assert len(steps) < 12
    pair.apply([pair.clients[0].next([c.encode_command(next(orders)) for _ in range(40)])])
    assert sum(steps) == 40
    for _ in range(4):
        pair.apply(pair.one_each(orders))
    assert sum(steps) > 140


@pytest.mark.parametrize("period", [1, 3])
def test_submissions_that_form_no_run_are_rarely_decoded_twice(monkeypatch: pytest.MonkeyPatch, period: int) -> None:
    pair, orders, decoded, decode = Pair(60), usual_orders(random.Random(0)), [], joined_runs.decode_submission
    pair.apply(pair.one_each(orders))
    monkeypatch.setattr(joined_runs, "decode_submission", lambda data: decoded.append(data) or decode(data))
    for _ in range(5):
        pair.apply(
            [
                client.next([c.encode_command(next(orders))], acknowledges=number % period > 0)
                for number, client in enumerate(pair.clients)
            ]
        )
    assert len(decoded) < 75
    runs = pair.runs
    for _ in range(3):
        pair.apply(pair.one_each(orders))
    assert pair.runs > runs


def test_a_run_takes_no_session_that_an_earlier_reply_evicts(monkeypatch: pytest.MonkeyPatch) -> None:
    pair, orders = Pair(12), usual_orders(random.Random(0))
    pair.apply([pair.clients[-1].next([c.encode_command(next(orders)) for _ in range(20)])])
    kept_bytes = pair.fast.applier._sessions._kept_bytes
    monkeypatch.setattr(session_table, "ALL_REPLIES_KEPT_BYTES_MAX", kept_bytes + 100)
    pair.apply(pair.one_each(orders))
    assert pair.seen["SessionGone"] == 1


def test_a_slot_beyond_its_limit_of_commands_begins_no_run(monkeypatch: pytest.MonkeyPatch) -> None:
    pair = Pair(12)
    monkeypatch.setattr(command_loop, "SLOT_COMMANDS_MAX", -1)
    monkeypatch.setattr(session_handler, "SLOT_COMMANDS_MAX", -1)
    pair.apply(pair.one_each(usual_orders(random.Random(0))))
    assert pair.seen["SequenceGap"] == 12


def test_a_run_takes_no_command_after_the_reply_that_fills_the_slot(monkeypatch: pytest.MonkeyPatch) -> None:
    pair = Pair(12)
    for module in (command_loop, joined_runs):
        monkeypatch.setattr(module, "SLOT_REPLIES_BYTES_MAX", 100)
    pair.apply(pair.one_each(usual_orders(random.Random(0))))
    assert 0 < pair.seen["SequenceGap"] < 12


@pytest.mark.slow
@pytest.mark.parametrize("first", long_except(range(0, 400, 8), [0]))
def test_both_paths_agree(first: int, monkeypatch: pytest.MonkeyPatch) -> None:
    seen = sum((compare(seed, monkeypatch) for seed in range(first, first + 8)), Counter())
    assert seen["joined"] > 200
    assert {"pause", "failed", "expired", "repeated", "SessionGone", "SequenceGap"} <= seen.keys()
