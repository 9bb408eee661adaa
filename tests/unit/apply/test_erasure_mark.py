"""The ``Erase`` entry: which records it deletes, which it counts, and when it has no effect."""

import pytest

from replog.apply import erasure_mark
from replog.apply.erasure_mark import ERASE_ENTRY, holds_erase_entry, read_mark
from replog.apply.idempotency_table import KeyRecord
from replog.apply.limits import IDEMPOTENCY_EXPIRIES_PER_SLOT_MAX
from replog.apply.row_errors import write_row_error
from replog.apply.submission_format import Erase, Reindex
from replog.apply.timers.failed_timers import FAILED_TIMERS_QUERY
from replog.errors import Rejected
from replog.paxos.values import NO_OP, Batch, encode_value
from replog.testing import Sandbox
from tests.system.storage.people import People

from .test_timers import Timed


def test_failed_timers_lose_their_data_and_pending_ones_are_counted() -> None:
    run = Timed()

    def reject(_state: object) -> None:
        raise Rejected("secret")  # any other failure parks the timer, which keeps its name and payload

    run.on_timer[b"secret"] = reject
    run.schedule(secret=10, pending=10**6)
    run.at(10)
    assert run.applier.query(FAILED_TIMERS_QUERY).count(b"secret") == 3
    write_row_error(run.store, b"row", ValueError("secret"))
    run.at(20, ERASE_ENTRY)
    assert not [key for key, value in run.store.scan_records(b"") if b"secret" in key + value]
    assert b"apply" in run.applier.query(FAILED_TIMERS_QUERY)
    mark = read_mark(run.store)
    assert (mark.slot, mark.timers, mark.sessions) == (run.applier.applied_through, 1, 1)
    assert run.at(10**6) == [b"pending"]
    run.at(mark.sessions_expire_ms, ERASE_ENTRY)
    assert read_mark(run.store).sessions == 1
    run.at(mark.sessions_expire_ms + 1, ERASE_ENTRY)
    assert read_mark(run.store).sessions == 0


def test_only_expired_idempotency_keys_are_deleted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(erasure_mark, "_EXPIRY_STEPS_MAX", 2)
    run, expired = Timed(), 4 * IDEMPOTENCY_EXPIRIES_PER_SLOT_MAX
    for number in range(expired + 2):
        run.applier._loop.idempotency.add(KeyRecord(b"%d" % number, 100 + number, b"", False, b""))
    marks = []
    for _ in range(2):
        run.at(99 + expired, ERASE_ENTRY)
        mark = read_mark(run.store)
        marks.append((mark.has_expired_keys, mark.idempotency_keys, mark.keys_expire_ms))
    assert marks == [(True, IDEMPOTENCY_EXPIRIES_PER_SLOT_MAX + 2, 101 + expired), (False, 2, 101 + expired)]


def test_the_entry_has_no_effect_before_the_upgrade_is_finalized_or_during_a_migration() -> None:
    run = Timed(is_finalized=False)
    run.at(5, ERASE_ENTRY)
    assert read_mark(run.store) is None
    sandbox = Sandbox(People())
    sandbox._apply(Reindex(1, 0), Erase())
    assert read_mark(sandbox._applier._store) is None


def test_only_a_batch_with_the_entry_holds_it() -> None:
    batches = [[b"other", ERASE_ENTRY], [b"within" + ERASE_ENTRY], []]
    values = [*(encode_value(Batch(1, submissions)) for submissions in batches), NO_OP, ERASE_ENTRY]
    assert list(map(holds_erase_entry, values)) == [True, False, False, False, False]
