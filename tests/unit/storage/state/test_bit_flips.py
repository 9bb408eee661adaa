"""Every bit flip in a small state is detected or has no effect on its contents.

One bit of every byte in use is flipped, and every bit of root pages, page headers and record indexes. After a flip in a
root page, the test runs ``verify``, opens the store and reads all of it. Other pages get the same checks on a file that
is already open, which is cheaper. CI takes a sample of the bytes, and ``make long`` the rest.
"""

from pathlib import Path
from typing import Any

import pytest

from replog.errors import Damaged, StorageError
from replog.paxos.ballot import Slot
from replog.storage.lmdb.environment import DATA_FILE
from replog.storage.lmdb.page_check import check_pages
from replog.storage.lmdb.read_only import PinnedEnvironment, pinned
from replog.storage.state.environment import POSITION_KEY, STATE_LAYOUT, decode_position
from replog.storage.state.lmdb_store import LmdbStateStore
from replog.storage.state.read_only import damaged_rows, verify_state
from tests.unit.storage.log.test_bit_flips import Flipped, offsets_in
from tests.unit.storage.page_size import PAGE_BYTES
from tests.unit.storage.state_cases import STEP_BYTES, Contents, contents, flush

ROWS = 16
BIG_BYTES = 4700
WHOLE_HEAD_BYTES = 64
OPENING_STRIDE = 29
PARTS = 4


def open_store(path: Path) -> LmdbStateStore:
    return LmdbStateStore.open(path, map_step_bytes=STEP_BYTES)


@pytest.fixture
def path(quick_path: Path) -> Path:
    """Provide a closed state with two leaves, a row on overflow pages, records and freed pages.

    The last transaction number is such that one bit flip makes the newest root page look like the older one.
    """
    path = quick_path / "state"
    store = open_store(path)
    while store.durable_through < 3 or store._environment.position.transaction % 4 != 2:
        through = store.durable_through + 1
        for number in range(ROWS):
            store.write({b"row/%02d" % number: (b"%d/%d " % (number, through)) * 60})
        store.write({b"big": b"%d" % through * BIG_BYTES})
        store.put_record(b"meta", b"stands at %d" % through)
        store.put_record(b"session/1", b"answered %d" % through)
        flush(store, through)
        store.close()
        store = open_store(path)
    store.close()
    return path


def pages_in_use(flipped: Flipped) -> set[int]:
    """Return the pages that the structure check reads, plus the overflow pages of large rows."""
    report = check_pages(flipped.read, len(flipped.original), STATE_LAYOUT)
    used = set(flipped.pages_read)
    for page in flipped.pages_read:
        at = page * PAGE_BYTES
        if flipped.original[at + 10] == 4:
            used.update(range(page, page + int.from_bytes(flipped.original[at + 12 : at + 16], "little")))
    assert report.live_pages <= len(used)
    return used


def bits_in(place: int) -> range:
    """Return the bits to flip in a byte: all of them in root pages and page headers, and one rotating bit elsewhere."""
    is_head = place % PAGE_BYTES < WHOLE_HEAD_BYTES or place < 2 * PAGE_BYTES
    return range(8) if is_head else range(place % 8, place % 8 + 1)


def read_contents(environment: PinnedEnvironment) -> tuple[Any, ...]:
    """Return the state's full contents. Raises ``Damaged`` if a checksum fails."""
    if damaged_rows(environment):
        raise Damaged("a row fails its checksum")
    trees = [list(environment.transaction.cursor(tree)) for tree in environment.trees]
    rows = [[(bytes(key), bytes(stored)) for key, stored in tree] for tree in trees]
    return rows, decode_position(bytes(environment.transaction.get(POSITION_KEY)))


def contents_on_opening(path: Path) -> Contents:
    """Verify and open the state, and return its contents. Raises ``StorageError`` if either step finds corruption."""
    report, damaged = verify_state(path)
    if damaged:
        raise Damaged(damaged[0])
    before = report.unfinished
    store = open_store(path)
    try:
        assert (before is None) == (report.applied_through == store.durable_through)
        return contents(store)
    finally:
        store.close()


def test_bits_outside_the_pages_in_use_are_never_read(path: Path) -> None:
    """Opening, reading and scrubbing depend only on the pages that the other tests corrupt."""
    flipped = Flipped(path / DATA_FILE)
    used = pages_in_use(flipped)
    before = contents_on_opening(path)
    for page in range(len(flipped.original) // PAGE_BYTES):
        if page not in used:
            flipped.overwrite(page)
    assert contents_on_opening(path) == before
    store = open_store(path)
    place, found = store.scrub(b"")
    while place:
        assert not found
        place, found = store.scrub(place)
    store.close()
    flipped.close()


@pytest.mark.slow
@pytest.mark.parametrize("stride", [5, pytest.param(1, marks=pytest.mark.long)])
def test_a_flipped_bit_in_any_byte_is_detected_or_harmless(path: Path, stride: int) -> None:
    """No bit flip in a page in use changes the state's contents without being detected."""
    flipped = Flipped(path / DATA_FILE)
    places = [place for page in sorted(pages_in_use(flipped) - {0, 1}) for place in offsets_in(flipped, page)]
    assert len(places) > 8000
    detected = harmless = 0
    with pinned(path, STATE_LAYOUT, next_step="") as environment:
        before = read_contents(environment)
        for place in places[::stride]:
            for bit in bits_in(place):
                flipped.flip(place, bit)
                try:
                    check_pages(flipped.read, len(flipped.data), STATE_LAYOUT)
                    assert read_contents(environment) == before, (
                        f"bit {bit} of byte {place} changed what the state says"
                    )
                    harmless += 1
                except Damaged:
                    detected += 1
                flipped.flip(place, bit)
    flipped.close()
    assert detected > harmless > 0


@pytest.mark.slow
@pytest.mark.parametrize("part", [0, *(pytest.param(part, marks=pytest.mark.long) for part in range(1, PARTS))])
def test_sampled_bit_flips_are_detected_or_harmless(path: Path, part: int) -> None:
    """After a bit flip, the store is refused or has unchanged contents. Opening may finish a flush to achieve that."""
    flipped = Flipped(path / DATA_FILE)
    pages = sorted(pages_in_use(flipped))
    bits = [(place, bit) for page in (0, 1) for place in offsets_in(flipped, page) for bit in bits_in(place)]
    others = [(place, bit) for page in pages[2:] for place in offsets_in(flipped, page) for bit in bits_in(place)]
    before = contents_on_opening(path)
    assert before[2] >= 3
    detected = 0
    for place, bit in (bits + others[::OPENING_STRIDE])[part::PARTS]:
        flipped.flip(place, bit)
        try:
            assert contents_on_opening(path) == before, f"bit {bit} of byte {place} changed what the state says"
        except StorageError:
            detected += 1
        flipped.restore()
    flipped.close()
    assert detected > 50


@pytest.mark.slow
def test_a_bit_flip_in_a_root_page_never_silently_undoes_a_flush(path: Path) -> None:
    """Without ``verify``, opening either fails or finds the last flush. Rows are checked later, when they are read."""
    flipped = Flipped(path / DATA_FILE)
    store = open_store(path)
    through: Slot = store.durable_through
    store.close()
    refused = 0
    for place in [place for page in (0, 1) for place in range(page * PAGE_BYTES, page * PAGE_BYTES + 152)]:
        for bit in range(8):
            flipped.flip(place, bit)
            try:
                store = open_store(path)
            except StorageError:
                refused += 1
            else:
                assert store.durable_through == through, f"bit {bit} of byte {place}"
                store.close()
            flipped.restore()
    flipped.close()
    assert refused > 100
