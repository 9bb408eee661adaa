"""The in-memory and LMDB state stores meet the same ``StateStore`` contract."""

from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

import pytest

from replog.errors import Damaged
from replog.paxos.ballot import Slot
from replog.storage.state.interface import StateStore
from replog.storage.state.memory_store import MemoryStateStore
from tests.unit.storage.state_cases import DISKS, Disk, chunks, contents, fill, flush, transfer


@pytest.fixture(params=sorted(DISKS))
def kind(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def disk(kind: str, tmp_path: Path) -> Iterator[Disk]:
    disk = DISKS[kind](tmp_path / "state")
    yield disk
    disk.close()


@pytest.fixture
def other(kind: str, tmp_path: Path) -> Iterator[Disk]:
    disk = DISKS[kind](tmp_path / "other")
    yield disk
    disk.close()


@pytest.fixture
def store(disk: Disk) -> StateStore:
    return disk.store


def test_a_new_store_is_empty_and_has_applied_no_slot(store: StateStore) -> None:
    """A new store has no rows or records, and the first slot to apply is slot 1."""
    assert contents(store) == ({}, {}, 0)
    assert store.get(b"a") is None
    assert store.get(b"") is None
    assert store.get_record(b"a") is None


def test_a_written_value_is_readable_before_during_and_after_a_flush(store: StateStore) -> None:
    """A read returns the same value from the write buffer, the flushing generation and the file."""
    store.write({b"a": b"1"})
    store.put_record(b"r", b"x")
    for step in (lambda: store.begin_flush(Slot(1)), store.flush, store.end_flush):
        assert (store.get(b"a"), store.get_record(b"r")) == (b"1", b"x")
        step()
    assert (store.get(b"a"), store.get_record(b"r")) == (b"1", b"x")


def test_changes_made_during_a_flush_override_older_values(store: StateStore) -> None:
    """Changes made during a flush take precedence over the flushing generation and the stored rows."""
    for number in range(6):
        store.write({b"%d" % number: b"stored"})
    flush(store, 1)
    store.write({b"1": b"flushing"})
    store.write({b"2": None})
    store.write({b"3": None})
    store.begin_flush(Slot(2))
    store.write({b"3": b"again"})
    store.write({b"4": None})
    store.write({b"6": b"new"})
    expected = {b"0": b"stored", b"1": b"flushing", b"3": b"again", b"5": b"stored", b"6": b"new"}
    for step in (lambda: None, store.flush, store.end_flush):
        step()
        assert dict(store.scan(b"", None)) == expected
        assert {key: store.get(key) for key in expected} == expected
        assert [store.get(b"2"), store.get(b"4")] == [None, None]
        assert list(store.scan(b"", None, is_reverse=True)) == sorted(expected.items(), reverse=True)


def test_an_empty_value_differs_from_an_absent_key(store: StateStore) -> None:
    """A key with an empty value is different from an absent key, before and after a flush."""
    store.write({b"a": b""})
    assert store.get(b"a") == b""
    flush(store, 1)
    assert store.get(b"a") == b""
    assert list(store.scan(b"", None)) == [(b"a", b"")]


@pytest.mark.parametrize("is_reverse", [False, True])
@pytest.mark.parametrize(
    ("start", "stop"),
    [(b"", None), (b"b", None), (b"b", b"d"), (b"bb", b"cc"), (b"d", b"b"), (b"", b""), (b"z", None), (b"", b"a")],
)
def test_a_scan_is_half_open_and_in_order(
    store: StateStore, start: bytes, stop: bytes | None, is_reverse: bool
) -> None:
    """A scan includes ``start`` and excludes ``stop``, for both flushed and buffered keys."""
    keys = [b"a", b"b", b"b\x00", b"bz", b"c", b"d", b"\xff\xff"]
    for number, key in enumerate(keys):
        store.write({key: b"v"})
        if number == 3:
            flush(store, 1)
    expected = [key for key in keys if key >= start and (stop is None or key < stop)]
    found = [key for key, _value in store.scan(start, stop, is_reverse=is_reverse)]
    assert found == (expected[::-1] if is_reverse else expected)


@pytest.mark.parametrize("is_reverse", [False, True])
def test_a_long_scan_sees_every_key_once(store: StateStore, is_reverse: bool) -> None:
    """A scan neither repeats nor skips a key at the boundary between two of its read windows."""
    expected = {}
    for number in range(3000):
        key = b"%05d" % (number * 7 % 3000)
        store.write({key: b"%d" % number})
        expected[key] = b"%d" % number
        if number == 1500:
            flush(store, 1)
    for number in range(0, 3000, 3):
        store.write({b"%05d" % number: None})
        del expected[b"%05d" % number]
    found = list(store.scan(b"", None, is_reverse=is_reverse))
    assert found == sorted(expected.items(), reverse=is_reverse)


def test_a_scan_continues_past_a_range_of_deleted_rows(store: StateStore) -> None:
    """A scan continues past read windows that contain only deleted rows."""
    fill(store, 2000, 1)
    for number in range(1, 1999):
        store.write({b"row/%08d" % number: None})
    for is_reverse in (False, True):
        found = [key for key, _value in store.scan(b"", None, is_reverse=is_reverse)]
        assert sorted(found) == [b"row/00000000", b"row/00001999"]


def test_a_scan_may_stay_open_over_changes_and_flushes(store: StateStore) -> None:
    """A scan returns each unchanged row once and in order, despite writes and flushes while it is open."""
    fill(store, 1000, 1)
    seen = []
    for number, (key, _value) in enumerate(store.scan(b"", None)):
        seen.append(key)
        store.write({b"row/%08d/new" % number: b"x" * 50})
        if number % 100 == 50:
            flush(store, 2 + number)
    assert all(first < second for first, second in pairwise(seen))
    assert {b"row/%08d" % number for number in range(1000)} <= set(seen)


def test_rows_and_metadata_records_have_separate_key_spaces(store: StateStore) -> None:
    """Rows and metadata records have separate key spaces."""
    store.write({b"a": b"data"})
    store.put_record(b"a", b"record")
    flush(store, 1)
    assert (store.get(b"a"), store.get_record(b"a")) == (b"data", b"record")
    store.put_record(b"a", None)
    assert (store.get(b"a"), store.get_record(b"a")) == (b"data", None)


def test_records_are_scanned_by_prefix(store: StateStore) -> None:
    """``scan_records`` returns only the keys with the prefix, in order."""
    for key in (b"a", b"s/2", b"s/1", b"s", b"t"):
        store.put_record(key, b"v")
    assert [key for key, _value in store.scan_records(b"s/")] == [b"s/1", b"s/2"]


def test_one_flush_at_a_time(store: StateStore) -> None:
    """``begin_flush`` returns False until the previous flush has ended, and succeeds afterwards."""
    store.write({b"a": b"1"})
    assert store.begin_flush(Slot(1))
    store.write({b"a": b"2"})
    assert not store.begin_flush(Slot(2))
    store.flush()
    assert store.durable_through == 1
    assert not store.begin_flush(Slot(2))
    store.end_flush()
    assert store.begin_flush(Slot(2))
    store.flush()
    store.end_flush()
    assert store.durable_through == 2


def test_an_empty_flush_is_harmless(store: StateStore) -> None:
    """Without ``begin_flush``, ``flush`` and ``end_flush`` do nothing.

    A flush without changes advances the position.
    """
    store.flush()
    store.end_flush()
    assert store.durable_through == 0
    flush(store, 5)
    assert store.durable_through == 5


def test_a_crash_reverts_to_the_last_completed_flush(disk: Disk) -> None:
    """After a crash, the rows, records and position are all those of the last completed flush."""
    fill(disk.store, 50, 1)
    before = contents(disk.store)
    disk.store.write({b"row/00000001": b"changed"})
    disk.store.write({b"row/00000002": None})
    disk.store.put_record(b"session/000000", None)
    assert contents(disk.crash()) == before
    disk.store.write({b"set aside": b"x"})
    disk.store.begin_flush(Slot(2))
    assert contents(disk.crash()) == before


def test_a_flush_is_durable_before_end_flush_is_called(disk: Disk) -> None:
    """The changes are durable when ``flush`` returns, even if ``end_flush`` is never called."""
    disk.store.write({b"a": b"1"})
    disk.store.begin_flush(Slot(3))
    disk.store.flush()
    assert contents(disk.crash()) == ({b"a": b"1"}, {}, 3)


def test_records_passed_to_begin_flush_become_durable_with_the_flush(disk: Disk) -> None:
    """Records passed to ``begin_flush`` become durable with that flush, or with the next if one is in progress."""
    for slot, late in ((1, [(b"one", b"1"), (b"both", b"1")]), (2, [(b"two", b"2"), (b"one", None), (b"both", b"2")])):
        disk.store.put_record(b"meta", b"%d" % slot)
        assert disk.store.begin_flush(Slot(slot), iter(late))
        disk.store.flush()
        disk.store.end_flush()
    assert contents(disk.store) == ({}, {b"two": b"2", b"both": b"2", b"meta": b"2"}, 2)
    assert disk.store.begin_flush(Slot(3))
    assert not disk.store.begin_flush(Slot(4), iter([(b"meanwhile", b"4")]))
    disk.store.flush()
    disk.store.end_flush()
    flush(disk.store, 4)
    assert contents(disk.crash()) == ({}, {b"two": b"2", b"both": b"2", b"meta": b"2", b"meanwhile": b"4"}, 4)


def test_a_snapshot_contains_the_last_completed_flush(store: StateStore) -> None:
    """A snapshot contains neither unflushed changes nor later flushes."""
    fill(store, 300, 4)
    store.write({b"later": b"x"})
    snapshot = store.open_snapshot()
    before = list(chunks(snapshot, 1000))
    flush(store, 5)
    store.write({b"row/00000000": None})
    flush(store, 6)
    assert snapshot.applied_through == 4
    assert len(snapshot.name) == 16
    assert list(chunks(snapshot, 1000)) == before
    snapshot.close()


def test_snapshot_reads_at_any_offset_match_a_sequential_read(store: StateStore) -> None:
    """A read at any offset returns the same bytes as a sequential read of the snapshot."""
    fill(store, 2000, 4, value_bytes=400)
    snapshot = store.open_snapshot()
    whole = b"".join(data for _position, data in chunks(snapshot, 100_000))
    size = len(whole)
    for position in (0, size - 1, 5, size // 2, size // 2, size // 3, size, 1):
        data, is_last = snapshot.read(position, 70_000)
        assert data == whole[position : position + 70_000]
        assert is_last == (position + 70_000 >= size)
    snapshot.close()
    again = store.open_snapshot()
    assert b"".join(data for _position, data in chunks(again, 1234)) == whole
    again.close()


def test_a_snapshot_read_far_ahead_advances_over_several_calls(store: StateStore) -> None:
    """A read far ahead, or past the end, advances over several calls, so that no call has to read the whole state."""
    fill(store, 2000, 4, value_bytes=1000)
    snapshot = store.open_snapshot()
    whole = b"".join(data for _position, data in chunks(snapshot, 100_000))
    snapshot.close()
    for position in (len(whole) - 70_000, 2**62):
        snapshot = store.open_snapshot()
        found, reads = (b"", False), 0
        while found == (b"", False):
            found, reads = snapshot.read(position, 70_000), reads + 1
        assert found == (whole[position:], True)
        assert reads > 3 or isinstance(store, MemoryStateStore)  # which can seek directly
        snapshot.close()


def test_a_snapshot_transfers_the_state_to_another_store(disk: Disk, other: Disk) -> None:
    """The receiver has the sender's contents and position, both right after the install and after a crash."""
    fill(disk.store, 1000, 9)
    fill(other.store, 20, 1)
    other.store.write({b"not flushed": b"x"})
    snapshot = disk.store.open_snapshot()
    transfer(snapshot, other.store)
    other.store.finish_install(Slot(9))
    snapshot.close()
    assert contents(other.store) == contents(disk.store)
    assert contents(other.crash()) == contents(disk.store)
    other.store.write({b"goes on": b"y"})
    flush(other.store, 10)
    assert other.store.get(b"goes on") == b"y"


def test_installing_an_empty_snapshot_clears_the_receiver(disk: Disk, other: Disk) -> None:
    """Installing a snapshot of an empty state removes the receiver's rows and sets its position."""
    fill(other.store, 20, 1)
    flush(disk.store, 7)
    snapshot = disk.store.open_snapshot()
    transfer(snapshot, other.store)
    other.store.finish_install(Slot(7))
    assert contents(other.store) == ({}, {}, 7)
    snapshot.close()


def test_a_simulated_small_disk_stays_small_after_an_install() -> None:
    sender = MemoryStateStore()
    receiver = MemoryStateStore()
    receiver.available_bytes = 5000
    receiver.reserve_bytes = 1000
    flush(sender, 7)
    transfer(sender.open_snapshot(), receiver)
    receiver.finish_install(Slot(7))
    assert (receiver.available_bytes, receiver.reserve_bytes) == (5000, 1000)


def test_duplicate_and_overlapping_chunks_are_tolerated(disk: Disk, other: Disk) -> None:
    """The receiver tolerates a duplicate chunk, and a chunk that overlaps the bytes it already has."""
    fill(disk.store, 1000, 9)
    snapshot = disk.store.open_snapshot()
    other.store.begin_install(snapshot.name)
    for position, data in list(chunks(snapshot, 5000)):
        other.store.install_chunk(position, data)
        assert 0 <= other.store.received_bytes(snapshot.name) <= position + len(data)
        data, _is_last = snapshot.read(max(0, position - 50), len(data) + 50)
        other.store.install_chunk(max(0, position - 50), data)
    other.store.finish_install(Slot(9))
    assert contents(other.store) == contents(disk.store)
    snapshot.close()


def test_a_chunk_that_arrives_early_is_ignored(disk: Disk, other: Disk) -> None:
    """The receiver ignores a chunk that arrives early, and continues when the missing chunk arrives."""
    fill(disk.store, 1000, 9)
    snapshot = disk.store.open_snapshot()
    all_chunks = list(chunks(snapshot, 20_000))
    other.store.begin_install(snapshot.name)
    other.store.install_chunk(*all_chunks[0])
    other.store.install_chunk(*all_chunks[2])
    for position, data in all_chunks[1:]:
        other.store.install_chunk(position, data)
    other.store.finish_install(Slot(9))
    assert contents(other.store) == contents(disk.store)
    snapshot.close()


@pytest.mark.parametrize("is_cut", [False, True])
def test_a_corrupt_or_truncated_snapshot_leaves_the_state_unchanged(disk: Disk, other: Disk, is_cut: bool) -> None:
    """The receiver detects a corrupt or truncated snapshot and keeps its state. The next transfer starts from zero."""
    fill(disk.store, 1000, 9)
    fill(other.store, 20, 1)
    before = contents(other.store)
    snapshot = disk.store.open_snapshot()
    other.store.begin_install(snapshot.name)
    all_chunks = list(chunks(snapshot, 5000))
    for position, data in all_chunks[:-1] if is_cut else all_chunks:
        flipped = bytes([data[0] ^ 1]) + data[1:]
        other.store.install_chunk(position, data if is_cut or position != 10_000 else flipped)
    with pytest.raises(Damaged):
        other.store.finish_install(Slot(9))
    assert contents(other.store) == before
    assert other.store.received_bytes(snapshot.name) == 0
    transfer(snapshot, other.store)
    other.store.finish_install(Slot(9))
    assert contents(other.store) == contents(disk.store)
    snapshot.close()


def test_a_snapshot_of_another_slot_is_refused(disk: Disk, other: Disk) -> None:
    """The snapshot's slot must match the expected slot, because the node compacts its log through that slot."""
    fill(disk.store, 10, 9)
    snapshot = disk.store.open_snapshot()
    transfer(snapshot, other.store)
    with pytest.raises(Damaged):
        other.store.finish_install(Slot(8))
    assert contents(other.store) == ({}, {}, 0)
    snapshot.close()


def test_receiving_another_snapshot_discards_the_partial_one(disk: Disk, other: Disk) -> None:
    """Starting to receive another snapshot discards the partly received one."""
    fill(disk.store, 500, 9)
    first = disk.store.open_snapshot()
    other.store.begin_install(first.name)
    other.store.install_chunk(0, first.read(0, 10_000)[0])
    first.close()
    fill(disk.store, 501, 10)
    second = disk.store.open_snapshot()
    assert second.name != first.name
    transfer(second, other.store)
    assert other.store.received_bytes(first.name) == 0
    other.store.finish_install(Slot(10))
    assert contents(other.store) == contents(disk.store)
    second.close()


def test_an_install_discards_the_flush_in_progress(disk: Disk, other: Disk) -> None:
    """An install discards the flushing generation, so no change to the old state reaches the new one."""
    fill(disk.store, 10, 9)
    other.store.write({b"old": b"x"})
    other.store.begin_flush(Slot(1))
    snapshot = disk.store.open_snapshot()
    transfer(snapshot, other.store)
    other.store.finish_install(Slot(9))
    other.store.flush()
    other.store.end_flush()
    assert contents(other.store) == contents(disk.store)
    assert other.store.begin_flush(Slot(10))
    snapshot.close()


def test_a_scan_opened_before_an_install_can_be_finished(disk: Disk, other: Disk) -> None:
    """A scan that was opened before an install can still be iterated to its end afterwards."""
    fill(disk.store, 1000, 9)
    fill(other.store, 1000, 1)
    scan = other.store.scan(b"", None)
    next(scan)
    snapshot = disk.store.open_snapshot()
    transfer(snapshot, other.store)
    other.store.finish_install(Slot(9))
    assert all(key.startswith(b"row/") for key, _value in scan)
    snapshot.close()


def test_installing_a_witness_snapshot_removes_all_rows(disk: Disk, other: Disk) -> None:
    """Installing a witness's snapshot removes all rows, and leaves only the given records and position."""
    fill(other.store, 10, 9)
    records = {b"meta": b"m" * 50, b"bare": b"1"}
    name, data = disk.store.bare_state(Slot(70), records)
    assert disk.store.bare_state(Slot(70), records) == (name, data)
    assert disk.store.bare_state(Slot(71), records)[0] != name
    other.store.begin_install(name)
    other.store.install_chunk(0, data)
    other.store.prepare_install(Slot(70))
    other.store.finish_install(Slot(70))
    assert list(other.store.scan(b"", None)) == []
    assert dict(other.store.scan_records(b"")) == records
    assert other.store.durable_through == other.store.installed_through == 70
