"""Every read of a corrupt row raises an error, and the scrub reads all rows.

The tests write to the file while the store has it open, as a failing disk would change it.
"""

import re
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import structlog

from replog.apply.execution.state_access import Reader
from replog.config import NodeOptions
from replog.errors import Damaged, StorageError
from replog.node.state_jobs.scheduler import StateJobs
from replog.paxos.ballot import Slot
from replog.paxos.options import PaxosOptions
from replog.storage.lmdb.read_only import pinned
from replog.storage.state.environment import SCRUB_ROWS, STATE_LAYOUT
from replog.storage.state.interface import GENESIS_KEY
from replog.storage.state.lmdb_store import LmdbStateStore
from replog.storage.state.read_only import DAMAGED_ROWS_SHOWN, open_records_read_only, read_genesis, verify_state
from replog.storage.state.row_checksums import DATA, RECORDS, are_sound, is_sound, seal
from tests.unit.storage.page_size import PAGE_BYTES
from tests.unit.storage.state_cases import STEP_BYTES, chunks, contents, fill, flush, transfer

BIG = b"big/" * 3000
"""A value that is large enough to need overflow pages."""


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "state"


def filled(path: Path) -> LmdbStateStore:
    """Return an open store with several leaf pages, a large row and some records."""
    store = LmdbStateStore.open(path, map_step_bytes=STEP_BYTES)
    store.write({b"big": BIG})
    fill(store, 3 * SCRUB_ROWS, 1)
    return store


@pytest.fixture
def store(path: Path) -> Iterator[LmdbStateStore]:
    """Provide an open store with the contents from ``filled``."""
    store = filled(path)
    yield store
    store.close()


def change(path: Path, old: bytes, new: bytes) -> None:
    """Replace every occurrence of ``old`` in the state file with ``new``."""
    assert len(old) == len(new)
    with (path / "data.mdb").open("r+b") as file:
        data = file.read()
        assert old in data
        for found in re.finditer(re.escape(old), data):
            file.seek(found.start())
            file.write(new)


def flip_row(path: Path, number: int) -> bytes:
    """Change a bit of the value of a row that ``fill`` wrote; returns the row's key."""
    change(path, b"%08d/1/." % number, b"%08d/1/," % number)
    return b"row/%08d" % number


def scrubbed(store: LmdbStateStore) -> tuple[list[Damaged], int]:
    """Run a full pass of the scrub, and return the errors that it found and its number of steps."""
    place, found, count = b"", [], 0
    while True:
        place, damaged = store.scrub(place)
        found += damaged
        count += 1
        if not place:
            return found, count


# --- the checksum ---


def test_a_row_checksum_covers_its_tree_key_and_key_boundary() -> None:
    """A row's checksum covers its tree, its key, and the boundary between key and value."""
    stored = seal(DATA, b"key", b"value")
    assert is_sound(DATA, b"key", stored)
    assert not is_sound(RECORDS, b"key", stored)
    assert not is_sound(DATA, b"kez", stored)
    assert not is_sound(DATA, b"ke", b"y" + stored)
    assert not is_sound(DATA, b"keyv", stored[1:])
    assert not is_sound(DATA, b"k" * 5000, stored)
    assert not any(is_sound(DATA, b"key", stored[:length]) for length in range(len(stored)))


def test_any_bit_flip_in_a_row_is_detected() -> None:
    """The checksum detects a bit flip in the key, the value or the checksum itself."""
    key, stored = b"order/17", seal(DATA, b"order/17", b"three needles")
    whole = key + stored
    for bit in range(8 * len(whole)):
        damaged = bytearray(whole)
        damaged[bit // 8] ^= 1 << bit % 8
        assert not is_sound(DATA, bytes(damaged[: len(key)]), bytes(damaged[len(key) :]))


# --- reading ---


def test_one_checksum_over_many_rows_detects_any_bit_flip() -> None:
    rows = [(key, seal(DATA, key, value)) for key, value in [(b"a", b""), (b"bc", b"value"), (b"d" * 511, b"\0")]]
    assert are_sound(rows)
    assert not are_sound([(b"a" * 512, rows[0][1])])
    for at, (key, stored) in enumerate(rows):
        whole = int.from_bytes(key + stored)
        for bit in range(8 * len(key + stored)):
            flipped = (whole ^ 1 << bit).to_bytes(len(key + stored))
            assert not are_sound([*rows[:at], (flipped[: len(key)], flipped[len(key) :]), *rows[at + 1 :]])


def test_a_count_verifies_only_the_rows_at_the_ends_of_its_range(store: LmdbStateStore, path: Path) -> None:
    key, count = flip_row(path, 700), Reader(store).count
    assert count(b"row/") == 3 * SCRUB_ROWS
    with pytest.raises(Damaged):
        count(b"row/", stop=key)
    with pytest.raises(Damaged):
        count(b"row/", start=key + b"\0")


def test_get_all_prefers_a_write_to_one_that_is_being_flushed(tmp_path: Path) -> None:
    with closing(LmdbStateStore.open(tmp_path)) as store:
        store.write({b"changed": b"old", b"deleted": b"old", b"kept": b"old"})
        store.begin_flush(1)
        store.write({b"changed": b"new", b"deleted": None})
        assert store.get_all([b"changed", b"deleted", b"kept", b"absent"]) == [b"new", None, b"old", None]


def test_reading_a_corrupt_row_raises_an_error_with_advice(store: LmdbStateStore, path: Path) -> None:
    """``get``, scans and snapshots raise the same error.

    It names the file and the key, and tells the operator to remove only the state.
    """
    key = flip_row(path, 700)
    message = rf"state/data\.mdb is corrupt: the row b'{key.decode()}' of data.*remove .*state and nothing else.*never"
    assert store.get(b"row/00000701") is not None
    with pytest.raises(Damaged, match=message):
        store.get(key)
    with pytest.raises(Damaged, match=message):
        store.get_all([b"row/00000701", key])
    with pytest.raises(Damaged, match=message):
        dict(store.scan(b"", None))
    with pytest.raises(Damaged, match=message):
        dict(store.scan(b"", None, is_reverse=True))
    snapshot = store.open_snapshot()
    with pytest.raises(Damaged, match=message):
        list(chunks(snapshot, 2**20))
    snapshot.close()


def test_a_corrupt_metadata_record_is_detected(store: LmdbStateStore, path: Path) -> None:
    """Metadata records have checksums too, because command deduplication depends on the session records."""
    store.put_record(b"session/x", b"a session of some length")
    flush(store, 2)
    change(path, b"a session of some", b"a session of same")
    for read in (lambda: store.get_record(b"session/x"), lambda: dict(store.scan_records(b"session/"))):
        with pytest.raises(Damaged, match="the row b'session/x' of records fails"):
            read()


def test_a_buffered_write_hides_and_then_overwrites_a_corrupt_row(store: LmdbStateStore, path: Path) -> None:
    """A read returns the buffered value, and the next flush overwrites the corrupt row."""
    key = flip_row(path, 5)
    store.write({key: b"new"})
    assert store.get(key) == b"new"
    flush(store, 2)
    assert scrubbed(store)[0] == []


def test_rows_installed_from_a_snapshot_have_checksums(store: LmdbStateStore, tmp_path: Path) -> None:
    """Rows that were installed from a snapshot have checksums, as flushed rows do."""
    other = LmdbStateStore.open(tmp_path / "other", map_step_bytes=STEP_BYTES)
    snapshot = store.open_snapshot()
    transfer(snapshot, other)
    snapshot.close()
    other.finish_install(Slot(1))
    assert contents(other) == contents(store)
    key = flip_row(tmp_path / "other", 9)
    with pytest.raises(Damaged):
        other.get(key)
    other.close()


# --- the scrub ---


def test_the_scrub_reads_everything_in_bounded_chunks(store: LmdbStateStore) -> None:
    """A scrub pass over an intact state takes several steps and finds nothing, also after all rows are deleted."""
    damaged, count = scrubbed(store)
    assert damaged == []
    assert count >= 4
    for key, _value in store.scan(b"", None):
        store.write({key: None})
    flush(store, 2)
    assert scrubbed(store)[0] == []


@pytest.mark.parametrize("number", [0, SCRUB_ROWS - 1, SCRUB_ROWS, 2 * SCRUB_ROWS, 3 * SCRUB_ROWS - 1])
def test_the_scrub_finds_a_damaged_row_wherever_it_is(store: LmdbStateStore, path: Path, number: int) -> None:
    """The scrub finds a corrupt row at the boundary of a step too, and continues after a corrupt row."""
    keys = [flip_row(path, number), flip_row(path, 100)]
    damaged, _count = scrubbed(store)
    assert sorted(str(error) for error in damaged) == sorted(
        str(store._environment.damaged_row(DATA, key)) for key in keys
    )


def test_the_scrub_finds_damage_inside_a_big_row_and_in_a_record(store: LmdbStateStore, path: Path) -> None:
    """The scrub also checks overflow pages and the tree of metadata records."""
    change(path, BIG[:5000], BIG[:4999] + b"?")
    change(path, b"session/000500", b"session/000501")
    damaged, _count = scrubbed(store)
    assert [re.search(r"the row b'(\S+)'", str(error)) is not None for error in damaged] == [True, True]
    assert "of data" in str(damaged[0])
    assert "of records" in str(damaged[1])


def test_the_scrub_finds_rows_that_went_missing(store: LmdbStateStore, path: Path) -> None:
    """A leaf with too low a row count reads as if a row had been deleted. The scrub's page check detects that."""
    data = (path / "data.mdb").read_bytes()
    leaf = next(
        page
        for page in range(2, len(data) // PAGE_BYTES)
        if data[page * PAGE_BYTES + 10] == 2 and b"row/00000999" in data[page * PAGE_BYTES : (page + 1) * PAGE_BYTES]
    )
    at = leaf * PAGE_BYTES + 12
    lower = int.from_bytes(data[at : at + 2], "little")
    with (path / "data.mdb").open("r+b") as file:
        file.seek(at)
        file.write((lower - 2).to_bytes(2, "little"))
    (error,) = scrubbed(store)[0]
    assert f"page {leaf} of LMDB's data tree has invalid record offsets" in str(error)
    assert "remove" in str(error)


def test_corruption_found_by_the_scrub_is_fatal(store: LmdbStateStore, path: Path) -> None:
    """The node must exit when the scrub finds corruption, even if no command has read the corrupt row."""
    flip_row(path, 2 * SCRUB_ROWS)
    unused: Any = None  # a scrub needs no other part of the node
    empty_log: Any = SimpleNamespace(chosen_through=0, undecided_values=[], options=PaxosOptions())
    empty_log.local_state = SimpleNamespace(is_voting=True)
    started: list[Any] = []
    jobs = StateJobs(
        store,
        SimpleNamespace(perform=started.append),
        NodeOptions(scrub_interval_s=1.0, flush_interval_s=600.0),
        empty_log,
        unused,
        structlog.get_logger(),
        0.0,
        turn_now_s=unused,
        turn_time_ms=unused,
        send_to_peer=unused,
        send_to_client=unused,
        on_flush_begun=unused,
        compact_log=unused,
        on_swapped=unused,
    )

    def scrub_all() -> None:
        now_s = 1.0
        while not jobs.step(now_s) and started:
            job = started.pop()
            jobs.on_done(job, job.perform(store), None, now_s)
            now_s += 1.0

    with pytest.raises(Damaged) as raised:
        scrub_all()
    assert raised.value.exit_code == 5


# --- read-only access ---


def test_verify_lists_a_limited_number_of_corrupt_rows(path: Path) -> None:
    """``verify`` lists a limited number of corrupt rows and counts the rest, to keep its output readable."""
    filled(path).close()
    assert verify_state(path)[1] == []
    key = flip_row(path, 700)
    assert verify_state(path)[1] == [f"the row {key!r} of data fails its checksum"]
    change(path, b"/1/.....", b"/1/....,")
    found = verify_state(path)[1]
    assert len(found) == DAMAGED_ROWS_SHOWN + 1
    assert found[-1] == f"{3 * SCRUB_ROWS - DAMAGED_ROWS_SHOWN:,} more rows fail their checksums"


def test_verify_walks_both_trees_and_the_list_of_free_pages(path: Path) -> None:
    """``verify`` checks the free list too, because a flush would overwrite a live page that is listed as free."""
    store = filled(path)
    flush(store, 2)
    row_count = len(dict(store.scan(b"", None))) + len(dict(store.scan_records(b"")))
    store.close()
    with pinned(path, STATE_LAYOUT, next_step="") as environment:
        assert environment.pages.free_pages > 0
        assert environment.pages.entries == row_count


def test_a_moved_state_directory_is_not_reported_as_corrupt(store: LmdbStateStore, path: Path) -> None:
    """If the directory was moved away, the error tells the operator to move it back, not to remove anything."""
    path.rename(path.with_name("away"))
    with pytest.raises(StorageError, match="Bring it back") as raised:
        store.scrub(b"")
    assert "remove " not in str(raised.value)


@pytest.mark.slow
@pytest.mark.parametrize("damage", [(10, b"\0\0"), (12, b"\xff\xff"), (16, b"\xff\xff")], ids=["kind", "end", "place"])
def test_reading_a_record_from_a_corrupt_page_raises_no_raw_lmdb_error(path: Path, damage: tuple[int, bytes]) -> None:
    """Read-only access to a record never raises a raw LMDB error for a corrupt page.

    ``read_genesis`` returns ``b""``, and other reads may raise ``StorageError``, which their callers handle.
    """
    store = LmdbStateStore.open(path, map_step_bytes=STEP_BYTES)
    for number in range(500):
        store.put_record(b"session/%08d" % number, b"v" * 60)
    store.put_record(GENESIS_KEY, b"first batch")
    flush(store, 1)
    store.close()
    assert read_genesis(path) == b"first batch"
    file = path / "data.mdb"
    whole = file.read_bytes()
    told = set()
    for page in range(2, len(whole) // PAGE_BYTES):
        at = page * PAGE_BYTES + damage[0]
        file.write_bytes(whole[:at] + damage[1] + whole[at + len(damage[1]) :])
        told.add(read_genesis(path))
        with suppress(StorageError), open_records_read_only(path) as records:
            records.get_record(b"session/00000250")
    assert told == {b"first batch", b""}
