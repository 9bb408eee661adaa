"""What an applier reveals, reports and vouches for while its results wait for a quorum (V12 to V14)."""

from __future__ import annotations

import random

import msgspec
import pytest

from replog.apply.applier import Applier
from replog.apply.deploys.revealed_record import RevealedRecord
from replog.apply.deploys.schema_query import SCHEMA_QUERY, SchemaRequest
from replog.apply.inspection import REQUEST_PREFIX, AskSummary, AskTimers
from replog.apply.timers.failed_timers import FAILED_TIMERS_QUERY
from replog.apply.timers.timer_table import PARKED_START
from replog.paxos.ballot import Slot
from replog.state_machine import Command, State
from replog.storage.state.memory_store import MemoryStateStore

from .test_verified_results import KEY, SESSION, Log, Machine, flush


def started(log: Log, record: RevealedRecord, *, is_changed: bool = False, through: Slot | None = None) -> Applier:
    """Return an applier with the code in force that has replayed the log. ``is_changed`` keeps its fingerprint."""
    applier = Applier(Machine(is_changed=is_changed), MemoryStateStore(), code="old", record=record)
    applier.require_agreement()
    for slot, value in enumerate(log.values[:through], start=1):
        applier.apply(Slot(slot), value)
    return applier


def test_agreement_does_not_release_a_result_that_a_leader_has_put_on_hold() -> None:
    log = Log()
    slot = log.add(b"a")
    applier = started(log, RevealedRecord())
    applier.hold_results(slot, slot)
    applier.agree(slot)
    assert applier.committed_through == slot - 1


@pytest.mark.parametrize("is_changed", [False, True])
def test_a_replay_reports_no_digest_before_it_has_reached_the_one_it_vouched_for(is_changed: bool) -> None:
    log = Log()
    first = log.add(b"reply")
    last = log.add(b"a")
    record = RevealedRecord()
    vouched = started(log, record).vouched
    applier = started(log, record, is_changed=is_changed, through=first)
    assert first not in applier.digest_chain(()).digests
    log.catch_up(applier)
    assert {first, last} <= applier.digest_chain(()).digests.keys()
    assert applier.is_in_doubt == is_changed
    log.add(b"b")
    log.catch_up(applier)
    assert (applier.vouched == vouched) == is_changed


def test_a_node_vouches_again_if_its_stored_state_is_beyond_the_slot_it_vouched_for() -> None:
    """A timer that only a discarded state had can fire in a slot that has no results in the surviving state."""
    log = Log()
    without_results = log.add()
    flush(log.old)
    record = RevealedRecord()
    record.vouch(record.vouched._replace(slot=without_results, digest=b"x" * 16))
    applier = log.open("old", record=record)
    applier.require_agreement()
    log.old = applier
    slot = log.add(b"a")
    assert applier.vouched.slot == slot
    assert slot in applier.digest_chain(()).digests
    assert not applier.is_in_doubt


def test_a_stale_read_skips_a_slot_that_a_sole_voter_has_flushed_but_not_verified() -> None:
    log = Log()
    verified = log.add(b"a")
    applier = started(log, RevealedRecord())
    applier.agree(verified)
    flush(applier)
    slot = log.add(b"b")
    log.catch_up(applier)
    applier.allow_flush(slot)
    flush(applier)
    assert applier.query(b"", is_verified=True) == b"a"


def schedule_or_fail(_machine: Machine, state: State, command: Command) -> bytes:
    """Set the timer that a command names, or cancel it if the time is 0. A timer that fires fails, and is parked."""
    if command.payload.startswith(b"fired"):
        raise ValueError(command.payload)
    name, at_ms = command.payload.split()
    if int(at_ms):
        state.schedule(name, int(at_ms), b"fired %d" % command.slot)
    else:
        state.cancel(name)
    return b""


@pytest.mark.parametrize("seed", range(3))
def test_a_stale_read_sees_the_timers_of_the_last_verified_slot(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Machine, "apply", schedule_or_fail)
    encode = msgspec.msgpack.encode
    requests = [
        FAILED_TIMERS_QUERY,
        REQUEST_PREFIX + encode(AskSummary()),
        REQUEST_PREFIX + encode(AskTimers(b"", "", 100)),
        REQUEST_PREFIX + encode(AskTimers(PARKED_START, "", 100)),
        SCHEMA_QUERY + encode(SchemaRequest("timers", start=b"b", count=100)),
    ]
    draw = random.Random(seed)
    log = Log()
    applier = started(log, RevealedRecord())
    expected = {log.old.applied_through: [log.old.query(request) for request in requests]}
    for _ in range(30):
        slot = log.add(b"%c %d" % (draw.choice(b"abcd"), draw.choice((0, 1_000, 2_000, 3_000))))
        expected[slot] = [log.old.query(request) for request in requests]
        log.catch_up(applier)
        assert applier.can_skip_uncommitted
        answers = [applier.query(request, is_verified=True) for request in requests]
        assert answers == expected[applier.committed_through]
        applier.long_queries.begin(slot, FAILED_TIMERS_QUERY, is_verified=True)
        while (answer := applier.long_queries.resume(slot)) is None:
            pass
        assert answer == answers[0]
        applier.agree(Slot(slot - draw.randint(0, 4)))
    assert log.old.timers_fired


def test_a_new_timer_in_an_unverified_slot_costs_one_read(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Machine, "apply", schedule_or_fail)
    log = Log()
    log.add(b"a %d" % 2**60)
    read_keys = []
    get_record = MemoryStateStore.get_record

    def collecting(store: MemoryStateStore, key: bytes) -> bytes | None:
        read_keys.append(key)
        return get_record(store, key)

    monkeypatch.setattr(MemoryStateStore, "get_record", collecting)
    assert started(log, RevealedRecord()).can_skip_uncommitted
    assert [key for key in read_keys if key.startswith((b"timer/name/", b"timer/time/"))] == [b"timer/name/a"]


def test_a_session_is_known_while_results_wait_for_a_quorum() -> None:
    """A busy leader always has such results, and must still let a client without the write role close its session."""
    log = Log()
    log.add(b"a")
    applier = started(log, RevealedRecord())
    assert applier.committed_through < applier.applied_through
    assert applier.is_open(SESSION, KEY) is True
    assert applier.is_open(SESSION, b"x" * 16) is False
