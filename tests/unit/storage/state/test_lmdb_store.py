"""The LMDB state store: its file, memory map, disk space and crash recovery."""

import os
import resource
import shutil
import threading
import tracemalloc
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest

from replog.errors import Damaged, StorageError, StorageFull
from replog.paxos.ballot import Slot
from replog.storage.lmdb.environment import locked_directory, replace_data_file
from replog.storage.state.lmdb_store import LmdbStateStore
from replog.storage.state.read_only import open_snapshot_read_only
from tests.unit.storage.page_size import PAGE_BYTES
from tests.unit.storage.state_cases import STEP_BYTES, chunks, contents, fill, flush, transfer

ROOT = Path(__file__).parents[4]


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "state"


def open_store(path: Path) -> LmdbStateStore:
    return LmdbStateStore.open(path, map_step_bytes=STEP_BYTES)


@contextmanager
def full_disk(file: Path, left_bytes: int = 0) -> Iterator[None]:
    """Simulate a full disk by limiting this process's files to the size of ``file`` plus ``left_bytes``."""
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (file.stat().st_size + left_bytes, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))


# --- opening ---


def test_the_folder_is_private_and_holds_one_file(path: Path) -> None:
    """Only the owner can read the state, and creating it leaves no temporary files."""
    open_store(path).close()
    assert path.stat().st_mode & 0o777 == 0o700
    assert sorted(file.name for file in path.iterdir()) == ["data.mdb", "lock.mdb"]
    assert (path / "data.mdb").stat().st_mode & 0o777 == 0o600


def test_an_interrupted_state_creation_starts_over(path: Path) -> None:
    """The state exists only once its file is renamed out of ``fresh/``, so an interrupted creation starts over."""
    open_store(path).close()
    (path / "fresh").mkdir()
    (path / "data.mdb").rename(path / "fresh" / "data.mdb")
    store = open_store(path)
    assert contents(store) == ({}, {}, 0)
    store.close()
    assert not (path / "fresh").exists()


def test_a_truncated_file_is_reported_as_corrupt(path: Path) -> None:
    """Opening must detect a truncated file, because LMDB would die of SIGBUS when it reads beyond the end."""
    store = open_store(path)
    fill(store, 3000, 1)
    store.close()
    data = (path / "data.mdb").read_bytes()
    for size in (len(data) // 8, 2 * PAGE_BYTES, PAGE_BYTES, 100, 0):
        (path / "data.mdb").write_bytes(data[:size])
        with pytest.raises(Damaged, match=r"data\.mdb is corrupt.*truncated.*other nodes"):
            open_store(path)


@pytest.mark.parametrize("page", [0, 1])
def test_a_zeroed_root_page_is_reported_as_corrupt(path: Path, page: int) -> None:
    """A state with a zeroed root page is reported as corrupt, and is not treated as empty."""
    open_store(path).close()
    with (path / "data.mdb").open("r+b") as file:
        file.seek(page * PAGE_BYTES)
        file.write(bytes(PAGE_BYTES))
    with pytest.raises(Damaged, match=rf"root page {page} is overwritten"):
        open_store(path)


@pytest.mark.slow
def test_a_bit_flip_in_the_position_record_is_detected(path: Path) -> None:
    """The position record's checksum detects a bit flip in any of its bytes."""
    store = open_store(path)
    flush(store, 77)
    stored = store._environment.record(b"position")
    assert stored is not None
    store.close()
    data = bytearray((path / "data.mdb").read_bytes())
    at = data.index(stored)
    for offset in range(len(stored)):
        damaged = bytearray(data)
        damaged[at + offset] ^= 4
        (path / "data.mdb").write_bytes(damaged)
        with pytest.raises(Damaged, match="checksum"):
            open_store(path)


def test_an_older_root_page_that_appears_newest_is_reported_as_corrupt(path: Path) -> None:
    """The root pages must have consecutive transaction numbers, or a bit flip could undo the last flush."""
    store = open_store(path)
    flush(store, 1)
    flush(store, 2)
    store.close()
    data = bytearray((path / "data.mdb").read_bytes())
    numbers = [int.from_bytes(data[at : at + 8], "little") for at in (144, PAGE_BYTES + 144)]
    older = numbers.index(min(numbers))
    data[older * PAGE_BYTES + 144 + 1] ^= 1
    (path / "data.mdb").write_bytes(data)
    with pytest.raises(Damaged, match="they must be consecutive"):
        open_store(path)


def test_opening_finishes_a_flush_whose_root_page_appears_oldest(path: Path) -> None:
    """Opening finishes a complete flush whose root page has the wrong transaction number.

    Falling back to the previous flush could put the state below the log's compaction point.
    """
    store = open_store(path)
    for through in range(1, 5):
        fill(store, 50, through)
    while store._environment.position.transaction % 4 != 2:
        store.close()
        store = open_store(path)
        fill(store, 50, store.durable_through + 1)
    store.close()
    store = open_store(path)
    newest, before = store._environment.position.transaction, contents(store)
    store.close()
    data = bytearray((path / "data.mdb").read_bytes())
    at = newest % 2 * PAGE_BYTES + 144
    assert int.from_bytes(data[at : at + 8], "little") == newest
    data[at] ^= 2
    (path / "data.mdb").write_bytes(data)
    store = open_store(path)
    assert contents(store) == before
    assert store._environment.position.transaction == newest
    store.close()


def test_a_failure_to_create_the_directory_names_its_path(tmp_path: Path) -> None:
    """The error names the directory and tells the operator what to check."""
    (tmp_path / "file").write_text("")
    with pytest.raises(StorageError, match=r"file/state can't be opened.*check its owner"):
        LmdbStateStore.open(tmp_path / "file" / "state")


# --- flush ---


@pytest.mark.slow
def test_reads_stay_correct_while_the_memory_map_grows(path: Path) -> None:
    """Reads stay correct while a flush on another thread enlarges the memory map."""
    store = open_store(path)
    fill(store, 2000, 1)
    failures: list[BaseException] = []

    def flusher() -> None:
        try:
            store.flush()
        except BaseException as error:
            failures.append(error)

    for round_number in range(2, 12):
        for number in range(1000):
            store.write({b"new/%d/%d" % (round_number, number): b"x" * 1500})
        store.begin_flush(Slot(round_number))
        thread = threading.Thread(target=flusher)
        thread.start()
        while thread.is_alive():
            for number in range(0, 2000, 37):
                value = store.get(b"row/%08d" % number)
                assert value is not None
                assert value.startswith(b"%08d" % number)
            assert len(list(store.scan(b"row/", b"row/00000100"))) == 100
        thread.join()
        store.end_flush()
    assert not failures
    assert store.file_bytes > 10 * STEP_BYTES
    before = contents(store)
    store.close()
    store = open_store(path)
    assert contents(store) == before
    store.close()


@pytest.mark.slow
@pytest.mark.parametrize("is_reverse", [False, True])
def test_a_scan_does_not_load_large_values_outside_its_range(path: Path, is_reverse: bool) -> None:
    """A scan of small rows must not load the large values next to its range into memory."""
    store = open_store(path)
    store.write({b"b/%02d" % number: b"" for number in range(40)})
    for number in range(12):
        store.write({b"%c/%02d" % (side, number): bytes(2**20) for side in b"ac"})
    flush(store, 1)
    tracemalloc.start()
    try:
        assert len(list(store.scan(b"b/", b"b0", is_reverse=is_reverse))) == 40
        assert tracemalloc.get_traced_memory()[1] < 2**18
        assert next(store.scan(b"", None, is_reverse=is_reverse))[1] == bytes(2**20)
        assert tracemalloc.get_traced_memory()[1] < 2**22
    finally:
        tracemalloc.stop()
    store.close()


def test_a_scan_does_not_load_replaced_or_deleted_values(path: Path) -> None:
    """A scan does not load the large stored value of a row that the write buffer has replaced or deleted."""
    store = open_store(path)
    store.write({b"%02d" % number: bytes(2**20) for number in range(12)})
    flush(store, 1)
    store.write({b"%02d" % number: b"small" if number % 2 else None for number in range(12)})
    tracemalloc.start()
    try:
        assert list(store.scan(b"", None)) == [(b"%02d" % number, b"small") for number in range(1, 12, 2)]
        assert tracemalloc.get_traced_memory()[1] < 2**18
    finally:
        tracemalloc.stop()
    store.close()


@pytest.mark.slow
@pytest.mark.parametrize("is_reverse", [False, True])
def test_popping_from_a_queue_reads_few_rows_despite_unflushed_deletes(
    path: Path, is_reverse: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Popping a row from a queue reads few stored rows on average, however many were deleted since the last flush."""
    store = open_store(path)
    fill(store, 3000, 1)
    store.write({b"row/%08d/new" % number: b"" for number in range(1000)})
    read, rows = store._environment.rows, [0]

    def counted(*arguments: Any, **options: Any) -> Any:
        found = read(*arguments, **options)
        rows[0] += len(found[0])
        return found

    monkeypatch.setattr(store._environment, "rows", counted)
    for _ in range(2500):
        key, _value = next(store.scan(b"row/", b"row0", is_reverse=is_reverse))
        store.write({key: None})
    assert rows[0] < 2500 * 16
    store.close()


@pytest.mark.slow
def test_a_flush_does_not_copy_all_its_values_in_memory(path: Path) -> None:
    """A flush does not copy all its values in Python, because unflushed changes are most of a replica's memory.

    LMDB's own copy in its pages is not measured.
    """
    store = open_store(path)
    store.write({b"%02d" % number: bytes(2**20) for number in range(20)})
    tracemalloc.start()
    try:
        flush(store, 1)
        assert tracemalloc.get_traced_memory()[1] < 2**22
    finally:
        tracemalloc.stop()
    store.close()


def test_a_hot_key_is_written_once_per_flush(path: Path) -> None:
    """Ten thousand writes to one key between two flushes do not grow the file."""
    store = open_store(path)
    fill(store, 100, 1)
    size = store.file_bytes
    for number in range(10_000):
        store.write({b"hot": b"%d" % number * 100})
    flush(store, 2)
    assert store.file_bytes == size
    store.close()


@pytest.mark.slow
def test_flushing_the_same_rows_again_and_again_does_not_grow_the_file(path: Path) -> None:
    """A later flush reuses the pages that an earlier flush freed."""
    store = open_store(path)
    fill(store, 2000, 1)
    sizes = []
    for through in range(2, 60):
        fill(store, 2000, through)
        sizes.append(store.file_bytes)
    assert max(sizes[10:]) == sizes[10]
    store.close()


def test_a_failed_flush_stops_further_writes_but_not_reads(path: Path) -> None:
    """After a failed flush, the store refuses further writes but still serves reads.

    The file keeps the contents of the previous flush.
    """
    store = open_store(path)
    fill(store, 100, 1)
    before = contents(store)
    store.write({b"k" * 600: b"LMDB takes no such key"})
    store.write({b"a": b"1"})
    assert store.begin_flush(Slot(2))
    for _attempt in range(2):
        with pytest.raises(StorageError, match=r"data\.mdb: a write failed.*must exit"):
            store.flush()
    for refused in (store.open_snapshot, lambda: store.begin_install(b"i" * 16)):
        with pytest.raises(StorageError, match="must exit"):
            refused()
    assert store.get(b"a") == b"1"
    assert store.durable_through == 1
    store.close()
    store = open_store(path)
    assert contents(store) == before
    store.close()


def test_a_flush_that_does_not_fit_can_be_retried(path: Path) -> None:
    """A flush that does not fit can be retried once there is space, and its changes stay readable meanwhile."""
    store = open_store(path)
    fill(store, 1000, 1)
    before = contents(store)
    for number in range(1000):
        store.write({b"new/%d" % number: b"x" * 5000})
    store.begin_flush(Slot(2))
    with full_disk(path / "data.mdb"):
        for _attempt in range(3):
            with pytest.raises(StorageFull, match=r"data\.mdb: no space.*nothing was written"):
                store.flush()
    store.write({b"meanwhile": b"y"})
    assert len(list(store.scan(b"new/", b"new0"))) == 1000
    copy = path.with_name("copy")
    shutil.copytree(path, copy)
    crashed = open_store(copy)
    assert contents(crashed) == before
    crashed.close()
    store.flush()
    store.end_flush()
    flush(store, 3)
    assert store.get(b"meanwhile") == b"y"
    store.close()
    store = open_store(path)
    assert (len(list(store.scan(b"new/", b"new0"))), store.durable_through) == (1000, 3)
    store.close()


def test_late_records_are_iterated_once_and_not_by_begin_flush(path: Path) -> None:
    """``begin_flush`` does not iterate the late records.

    They are iterated only once, so that a retry can reuse them.
    """
    made: list[int] = []

    def late() -> Iterator[tuple[bytes, bytes | None]]:
        made.append(1)
        yield b"session", b"replies"

    store = open_store(path)
    assert store.begin_flush(Slot(1), late())
    assert made == []
    assert store._records_flushing.whole() == {b"session": b"replies"}
    store.flush()
    store.end_flush()
    assert (made, store.get_record(b"session")) == ([1], b"replies")
    store.close()


# --- snapshots and installing ---


@pytest.mark.slow
def test_a_snapshot_is_unchanged_by_flushes_between_its_chunks(path: Path, tmp_path: Path) -> None:
    """A snapshot stays unchanged although the sender flushes between its chunks."""
    sender, receiver = open_store(path), open_store(tmp_path / "receiver")
    fill(sender, 3000, 1, value_bytes=500)
    expected = contents(sender)
    snapshot = sender.open_snapshot()
    receiver.begin_install(snapshot.name)
    for through, (position, data) in enumerate(chunks(snapshot, 100_000), start=2):
        receiver.install_chunk(position, data)
        fill(sender, 3000, through, value_bytes=600)
    receiver.finish_install(Slot(1))
    assert contents(receiver) == expected
    snapshot.close()
    sender.close()
    receiver.close()


def test_interleaved_readers_do_not_rebuild_a_large_frame_for_each_chunk(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The snapshot caches frames, so that two interleaved readers do not rebuild a large frame for each chunk.

    A value of 16 MiB takes about twenty chunks, and each would otherwise cost as much as the whole value.
    """
    store = open_store(path)
    for number in range(3):
        store.write({b"%d" % number: bytes([number]) * 2**20})
    flush(store, 1)
    snapshot = store.open_snapshot()
    whole, _ = snapshot.read(0, 2**30)
    made: list[int] = []
    make = snapshot._frame

    def counted(index: int) -> bytes:
        made.append(index)
        return make(index)

    monkeypatch.setattr(snapshot, "_frame", counted)
    for place in range(0, 2**20, 2**17):
        for start in (1_000, 2**20 + 1_000):
            assert snapshot.read(start + place, 2**17)[0] == whole[start + place :][: 2**17]
    assert len(made) <= 4
    snapshot.close()
    store.close()


@pytest.mark.slow
def test_a_flush_raises_storage_full_while_a_snapshot_blocks_map_growth(path: Path) -> None:
    """An open snapshot keeps the map from growing, so the flush raises ``StorageFull`` until the snapshot is closed."""
    store = open_store(path)
    fill(store, 1000, 1)
    transaction = store._environment.begin_snapshot("a snapshot with no headroom", 0)
    for number in range(6000):
        store.write({b"new/%d" % number: b"x" * 1500})
    store.begin_flush(Slot(2))
    for _attempt in range(2):
        with pytest.raises(StorageFull, match="while a snapshot of the state is being sent"):
            store.flush()
    assert store.durable_through == 1
    transaction.abort()
    store._environment.end_snapshot("a snapshot with no headroom")
    store.flush()
    store.end_flush()
    before = contents(store)
    store.close()
    store = open_store(path)
    assert contents(store) == before
    assert store.durable_through == 2
    store.close()


def test_a_snapshot_has_the_same_name_and_bytes_after_a_restart(path: Path) -> None:
    """A snapshot has the same name and bytes after a restart, so that a transfer can resume from a restarted sender."""
    store = open_store(path)
    fill(store, 100, 1)
    snapshot = store.open_snapshot()
    name, whole = snapshot.name, snapshot.read(0, 10**6)
    snapshot.close()
    store.close()
    store = open_store(path)
    again = store.open_snapshot()
    assert (again.name, again.read(0, 10**6)) == (name, whole)
    again.close()
    store.close()


def test_reading_a_closed_snapshot_raises_an_error(path: Path) -> None:
    """Reading a closed snapshot raises an error that says to open another one. Closing it again is harmless."""
    store = open_store(path)
    fill(store, 100, 1)
    snapshot = store.open_snapshot()
    store.close()
    snapshot.close()
    with pytest.raises(StorageError, match="another one"):
        snapshot.read(500, 10)


@pytest.mark.slow
def test_a_crash_during_an_install_leaves_the_old_or_new_state(path: Path, tmp_path: Path) -> None:
    """A copy of the receiver's files after any step has the old or the new state, and can finish the transfer."""
    sender, receiver = open_store(tmp_path / "sender"), open_store(path)
    fill(sender, 6000, 9, value_bytes=2000)
    fill(receiver, 50, 1)
    old, new = contents(receiver), contents(sender)
    snapshot = sender.open_snapshot()
    seen: list[int] = []

    def crash_here() -> None:
        copy = tmp_path / "copy"
        shutil.copytree(path, copy)
        crashed = open_store(copy)
        found = contents(crashed)
        assert found in (old, new)
        crashed.begin_install(snapshot.name)
        seen.append(crashed.received_bytes(snapshot.name))
        if found == old:
            transfer(snapshot, crashed, 1_000_000)
            crashed.finish_install(Slot(9))
            assert contents(crashed) == new
        crashed.close()
        shutil.rmtree(copy)

    receiver.begin_install(snapshot.name)
    crash_here()
    for position, data in chunks(snapshot, 2_000_000):
        receiver.install_chunk(position, data)
        assert receiver.received_bytes(snapshot.name) <= position + len(data)
        crash_here()
    assert contents(receiver) == old
    receiver.prepare_install(Slot(9))
    assert contents(receiver) == old
    crash_here()
    receiver.finish_install(Slot(9))
    assert contents(receiver) == new
    crash_here()
    assert len(set(seen)) >= 3, "a transfer resumed at several positions"
    assert not (path / "incoming").exists()
    for store in (sender, receiver):
        store.close()


@pytest.mark.slow
def test_opening_deletes_a_partial_snapshot_only_if_corrupt_or_stale(path: Path, tmp_path: Path) -> None:
    """Opening deletes a partly received snapshot only if it is corrupt or no newer than the state."""
    sender, receiver = open_store(tmp_path / "sender"), open_store(path)
    fill(sender, 4000, 9, value_bytes=2000)
    snapshot = sender.open_snapshot()
    receiver.begin_install(snapshot.name)
    for position, data in list(chunks(snapshot, 1_000_000))[:-1]:
        receiver.install_chunk(position, data)
    receiver.close()
    receiver = open_store(path)
    assert (path / "incoming").exists()
    flush(receiver, 9)
    receiver.close()
    receiver = open_store(path)
    assert not (path / "incoming").exists()
    receiver.close()
    (path / "incoming").mkdir()
    (path / "incoming" / "data.mdb").write_bytes(b"not an environment")
    receiver = open_store(path)
    assert not (path / "incoming").exists()
    assert receiver.durable_through == 9
    receiver.close()
    snapshot.close()
    sender.close()


@pytest.mark.slow
def test_a_new_transfer_discards_the_stored_rows_of_an_earlier_one(path: Path, tmp_path: Path) -> None:
    """The receiver discards the stored rows of an earlier transfer, because the new snapshot may not contain them."""
    sender, receiver = open_store(tmp_path / "sender"), open_store(path)
    fill(sender, 4000, 9, value_bytes=2000)
    first = sender.open_snapshot()
    receiver.begin_install(first.name)
    receiver.install_chunk(0, first.read(0, 6_000_000)[0])
    assert receiver.received_bytes(first.name) > 0
    first.close()
    sender.write({b"row/00000001": None})
    flush(sender, 10)
    second = sender.open_snapshot()
    receiver.begin_install(second.name)
    assert (receiver.received_bytes(first.name), receiver.received_bytes(second.name)) == (0, 0)
    transfer(second, receiver, 1_000_000)
    receiver.finish_install(Slot(10))
    assert contents(receiver) == contents(sender)
    second.close()
    sender.close()
    receiver.close()


@pytest.mark.slow
def test_a_chunk_can_be_retried_after_storage_full(path: Path, tmp_path: Path) -> None:
    """A chunk that failed with ``StorageFull`` can be retried, and the installed state is complete."""
    sender, receiver = open_store(tmp_path / "sender"), open_store(path)
    fill(sender, 6000, 9, value_bytes=2000)
    snapshot = sender.open_snapshot()
    receiver.begin_install(snapshot.name)
    refusals = 0
    for position, data in chunks(snapshot, 2_000_000):
        try:
            with full_disk(path / "incoming" / "data.mdb"):
                receiver.install_chunk(position, data)
        except StorageFull:
            refusals += 1
            receiver.install_chunk(position, data)
    receiver.finish_install(Slot(9))
    assert refusals
    assert contents(receiver) == contents(sender)
    snapshot.close()
    sender.close()
    receiver.close()


@pytest.mark.slow
def test_begin_install_can_be_retried_after_storage_full(path: Path, tmp_path: Path) -> None:
    """``begin_install`` can be retried after ``StorageFull``, whichever of its writes ran out of space."""
    store, empty = open_store(path), tmp_path / "empty"
    empty.touch()
    fill(store, 3, 1)
    snapshot = store.open_snapshot()
    name, (whole, _) = snapshot.name, snapshot.read(0, 10**6)
    snapshot.close()
    refusals = 0
    for left_bytes in range(0, 60_000, 4096):
        store.begin_install(left_bytes.to_bytes(16))  # another snapshot, so that the next call starts over
        with full_disk(empty, left_bytes):
            try:
                store.begin_install(name)
            except StorageFull:
                refusals += 1
        store.begin_install(name)
        store.install_chunk(0, whole)
        store.prepare_install(Slot(1))  # raises unless the whole snapshot has arrived
    assert refusals
    store.close()


@pytest.mark.slow
def test_a_flipped_bit_in_any_part_of_a_snapshot_is_found(path: Path, tmp_path: Path) -> None:
    """The receiver detects a bit flip in a frame's length, digest or body."""
    sender = open_store(path)
    fill(sender, 30, 9)
    snapshot = sender.open_snapshot()
    whole, is_last = snapshot.read(0, 10**6)
    assert is_last
    receiver = open_store(tmp_path / "receiver")
    before = contents(receiver)
    for offset in range(0, len(whole), 97):
        damaged = bytearray(whole)
        damaged[offset] ^= 1 << offset % 8
        receiver.begin_install(snapshot.name)
        receiver.install_chunk(0, bytes(damaged))
        with pytest.raises(Damaged, match="again from the beginning"):
            receiver.finish_install(Slot(9))
    assert contents(receiver) == before
    snapshot.close()
    sender.close()
    receiver.close()


# --- processes ---


def test_free_bytes_grows_after_rows_are_deleted(path: Path) -> None:
    """``free_bytes`` grows after rows are deleted, and is 0 for a closed store."""
    store = open_store(path)
    fill(store, 5000, 1)
    size, free = store.file_bytes, store.free_bytes
    store.write({key: None for key, _ in list(store.scan(b"", None))})
    flush(store, 2)
    flush(store, 3)
    assert store.free_bytes > free + size // 4
    store.close()
    assert store.free_bytes == 0


@pytest.mark.slow
def test_a_new_reader_waits_while_the_data_file_is_replaced(
    path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A new reader waits while the data file is being replaced.

    Otherwise it would register in a reader table that is about to be deleted, and the owner could overwrite the pages
    that it reads.
    """
    for folder in (path, tmp_path / "new"):
        store = open_store(folder)
        fill(store, 10, 1)
        store.close()
    is_in_place, tables = threading.Event(), list[str]()

    def look() -> None:
        with open_snapshot_read_only(path):
            is_in_place.wait()
            open_files = [os.readlink(link) for link in Path("/proc/self/fd").iterdir() if link.is_symlink()]
            tables.extend(name for name in open_files if "lock.mdb" in name and name.startswith(str(tmp_path)))

    looking = threading.Thread(target=look)
    replace = os.replace

    def replace_slowly(new_path: Path, data_path: Path) -> None:
        replace(new_path, data_path)
        looking.start()
        looking.join(0.2)

    monkeypatch.setattr(os, "replace", replace_slowly)
    replace_data_file(tmp_path / "new/data.mdb", path / "data.mdb")
    is_in_place.set()
    looking.join()
    assert tables == [str(path / "lock.mdb")]


@pytest.mark.slow
def test_a_stalled_reader_holding_the_lock_does_not_block_an_install(path: Path, tmp_path: Path) -> None:
    """If a stalled reader holds the directory lock, the install proceeds without the lock after half a second."""
    store, sender = open_store(path), open_store(tmp_path / "sender")
    fill(sender, 10, 5)
    with locked_directory(path, is_shared=True):
        transfer(sender.open_snapshot(), store)
        store.finish_install(Slot(5))
    assert contents(store) == contents(sender)
    store.close()
    sender.close()


def test_get_all_keeps_the_order_of_flushed_and_unflushed_rows(path: Path) -> None:
    with closing(open_store(path)) as store:
        store.write({b"a": b"1", b"b": b"2", b"c": b"3", b"d": b"4"})
        flush(store, 1)
        store.write({b"b": b"new", b"c": None})
        assert store.get_all([b"d", b"b", b"absent", b"c", b"a"]) == [b"4", b"new", None, None, b"1"]
