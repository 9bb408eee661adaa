"""A node finds an index function that has changed unnoticed in the background, and a reindex corrects the entries."""

import math
from unittest import mock

import pytest

import replog
from replog.apply.submission_format import MigrateStep, Reindex
from replog.operations.data.data_reader import RowFilter
from replog.service.tables import table_scan
from replog.service.tables.index import Index
from replog.service.versions import index_repair, migration
from replog.testing import Sandbox
from tests.unit.service.billing import operator


@pytest.fixture(autouse=True)
def small_steps(monkeypatch):
    monkeypatch.setattr(migration, "STEP_KEYS_MAX", 3)
    monkeypatch.setattr(index_repair, "SCRUBBED_KEYS_MAX", 3)
    monkeypatch.setattr(table_scan, "SCANNED_ROWS_MAX", 3)


@pytest.fixture(autouse=True)
def without_fingerprints(monkeypatch):
    monkeypatch.setattr(Index, "_fingerprint", None)


def restart_without_build(sandbox, machine):
    with mock.patch.object(Sandbox, "_build_indexes"):
        sandbox.restart(machine)


@pytest.fixture
def plain_batches(monkeypatch):
    """Let sandboxes run batches without a delta. A leader would rebuild a mismatched index by itself."""
    monkeypatch.setattr("replog.testing.sole_leader.LOGGED_RESULTS", math.inf)


def service(value_of):
    class Numbers(replog.Service):
        numbers = replog.Table[int, int]()
        by_value = numbers.index(value_of, unique=True)

        @replog.command
        def put(self, key: int, number: int | None) -> None:
            if number is None:
                del self.numbers[key]
            else:
                self.numbers[key] = number

    return Numbers


First, Signed = service(abs), service(int)
Capped = service(lambda number: min(abs(number), 25))
Failing = service(lambda number: abs(number) // (number != -30))


def started_with(cls):
    """Return a sandbox that was filled by ``First``, and has started ``cls`` without any check of its index."""
    sandbox = Sandbox(First())
    for key in range(31):
        sandbox.call(First.put, key, -key if key == 30 else key)
    restart_without_build(sandbox, cls())
    return sandbox


def scrub(sandbox):
    return next((found for _ in range(100) if (found := sandbox._applier.upkeep.scrub_indexes()) != ""), "endless")


def reindex_steps(sandbox, reindexes=0):
    sandbox._apply(Reindex(1, reindexes))
    while progress := sandbox._applier.versions.migration:
        yield progress.steps
        sandbox._apply(MigrateStep(1, progress.steps))


def test_an_unchanged_index_is_compared_once_and_again_after_a_reindex():
    sandbox = started_with(First)
    assert (scrub(sandbox), sandbox._applier.upkeep.scrub_indexes()) == (None, None)
    list(reindex_steps(sandbox))
    assert sandbox._applier.upkeep.scrub_indexes() == ""


@pytest.mark.usefixtures("plain_batches")
def test_a_missing_entry_is_reported_until_a_reindex_has_corrected_it_between_writes():
    sandbox, fresh = started_with(Signed), Sandbox(Signed())
    for _ in range(2):
        assert "by_value does not match numbers[30]" in scrub(sandbox)
    for step in reindex_steps(sandbox):
        sandbox.call(Signed.put, step % 30, -100 - step)
    assert scrub(sandbox) is None
    for key, number in sandbox.rows(Signed.numbers).items():
        fresh.call(Signed.put, key, number)
    assert sandbox.rows(b"") == fresh.rows(b"")
    assert list(reindex_steps(sandbox)) == []  # a repeated entry


def test_steps_of_several_batches_compare_every_row_once(monkeypatch):
    sandbox, compared = started_with(First), []
    monkeypatch.setattr(index_repair, "SCRUBBED_KEYS_MAX", 10)
    monkeypatch.setattr(index_repair, "lacks_entry", lambda _frame, _index, key, _data: compared.append(key))
    sandbox._applier._reads.clock = float
    assert scrub(sandbox) is None
    assert len(compared) == len(set(compared)) == 31


def test_the_entry_of_a_deleted_row_is_reported():
    sandbox = started_with(Signed)
    sandbox.call(Signed.put, 30, None)
    assert "does not match numbers[30]" in scrub(sandbox)


@pytest.mark.parametrize(
    ("cls", "left"), [(Capped, "same value for numbers[25] and numbers[26]"), (Failing, "fails for numbers[30]")]
)
def test_a_reindex_ends_and_what_it_cannot_correct_is_reported(cls, left):
    sandbox = started_with(cls)
    list(reindex_steps(sandbox))
    assert left in scrub(sandbox)


def lookup_service(value_of):
    class Numbers(replog.Service):
        numbers = replog.Table[int, int]()
        first = numbers.index(value_of)
        sound = numbers.index(abs)
        second = numbers.index(value_of)

        @replog.command
        def put(self, key: int, number: int) -> int:
            self.numbers[key] = number
            return self.first.count()

        @replog.query
        def look_up(self, name: str, how: int) -> int:
            index = getattr(self, name)
            ways = [lambda: list(index.find(1)), lambda: list(index.scan()), lambda: index.page(5), index.count]
            return int(bool(ways[how]()))

    return Numbers


@pytest.mark.parametrize("how", range(4))
@pytest.mark.usefixtures("plain_batches")
def test_queries_of_each_mismatched_index_fail_until_a_reindex_has_ended_and_commands_of_a_plain_batch_do_not(how):
    old, new = lookup_service(abs), lookup_service(int)
    sandbox = Sandbox(old())
    for key in range(31):
        sandbox.call(old.put, key, -key if key == 30 else key)
    restart_without_build(sandbox, new())
    for _ in range(3):
        scrub(sandbox)

    def check_refusals():
        for name in ("first", "second"):
            with pytest.raises(Exception, match=f"the index {name} is not ready"):
                sandbox.call(new.look_up, name, how)
        assert sandbox.call(new.look_up, "sound", how) == 1
        assert sandbox.call(new.put, 1, 1) > 0
        assert not sandbox._applier.upkeep.are_indexes_checked

    check_refusals()
    for _ in reindex_steps(sandbox):
        sandbox._applier.upkeep.scrub_indexes()
        check_refusals()
    assert [sandbox.call(new.look_up, name, how) for name in ("first", "second")] == [1, 1]


async def test_an_operators_scan_of_a_mismatched_index_fails_and_one_of_its_table_does_not():
    sandbox = started_with(Signed)
    scrub(sandbox)
    reader, _ = operator(sandbox)
    with pytest.raises(Exception, match="is not ready"):
        await reader.scan("numbers", RowFilter(index="by_value", value="-30"))
    assert len((await reader.scan("numbers", RowFilter(), limit=50)).rows) == 31
