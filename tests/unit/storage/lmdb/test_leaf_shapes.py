"""The fast check of a leaf page by its shape agrees with the check of each record."""

import struct
from contextlib import closing
from pathlib import Path

import pytest
from crc32c import crc32c

from replog.errors import Damaged
from replog.paxos.ballot import Ballot, NodeId, Slot
from replog.paxos.effects import LogWrite
from replog.paxos.messages import AcceptedSlot
from replog.storage.datadir.layout import LOG_FOLDER
from replog.storage.lmdb.environment import DATA_FILE
from replog.storage.lmdb.page_check import LeafShapes, PageReport, check_pages
from replog.storage.lmdb.pages import NODE_HEADER_BYTES
from replog.storage.log.environment import LOG_LAYOUT
from replog.storage.log.lmdb_store import LmdbLogStore
from replog.storage.log.records import CHUNK_BYTES, SLOT_HEADER_BYTES, SLOT_KEY_BYTES
from replog.storage.state.lmdb_store import LmdbStateStore
from replog.storage.state.read_only import inspect_state
from tests.system.faults.acknowledged import LIMITS
from tests.system.faults.directories import formatted
from tests.unit.storage.page_size import PAGE_BYTES
from tests.unit.storage.state_cases import STEP_BYTES, flush

HEADER_BYTES = 16
BRANCH, LEAF = 1, 2
BALLOT = Ballot(1, NodeId(1))


@pytest.fixture
def file(quick_path: Path) -> bytearray:
    """A log of three slots, each of which fills two leaves."""
    folder = formatted(quick_path / "node") / LOG_FOLDER
    value = bytes(4 * CHUNK_BYTES - SLOT_HEADER_BYTES)
    records = tuple(AcceptedSlot(Slot(slot), BALLOT, crc32c(value), value) for slot in (1, 2, 3))
    with closing(LmdbLogStore.open(folder, None, LIMITS)) as log:
        log.recover()
        log.write([LogWrite(BALLOT, records, None)])
    return bytearray((folder / DATA_FILE).read_bytes())


def verdict(file: bytearray, reads: list[int] | None = None) -> PageReport | str:
    def read(offset: int, length: int) -> bytes:
        if reads is not None:
            reads.append(length)
        return bytes(file[offset : offset + length])

    try:
        return check_pages(read, len(file), LOG_LAYOUT)
    except Damaged as error:
        return str(error)


def structure_of(file: bytearray) -> list[int]:
    """Return the file offsets of the structural bytes of the slot tree: headers, indexes and keys, but no values."""
    places: list[int] = []
    for page in range(2 * PAGE_BYTES, len(file), PAGE_BYTES):
        _number, _pad, flags, lower, upper = struct.unpack_from("<QHHHH", file, page)
        if flags == BRANCH or (flags == LEAF and PAGE_BYTES - upper > 2 * CHUNK_BYTES):
            places += range(page, page + lower)
            for start in struct.unpack_from(f"<{(lower - HEADER_BYTES) // 2}H", file, page + HEADER_BYTES):
                places += range(page + start, page + min(start + NODE_HEADER_BYTES + SLOT_KEY_BYTES, PAGE_BYTES))
    return places


def verdicts_of_flips(file: bytearray) -> list[PageReport | str]:
    found = []
    for place in structure_of(file):
        for bit in range(8):
            file[place] ^= 1 << bit
            found.append(verdict(file))
            file[place] ^= 1 << bit
    return found


@pytest.mark.slow
def test_the_shape_fast_path_gives_the_same_verdict_for_every_bit_flip(
    file: bytearray, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The test flips each bit of the headers and keys in leaves of equal shape, and in their branch page."""
    by_shapes = verdicts_of_flips(file)
    monkeypatch.setattr(LeafShapes, "keys_of", lambda *_: None)
    assert by_shapes == verdicts_of_flips(file)
    monkeypatch.setattr("replog.storage.lmdb.page_check._plain_keys", lambda *_: None)  # only the full check is left
    assert by_shapes == verdicts_of_flips(file)
    assert sum("keys out of order" in str(one) for one in by_shapes) > 500


@pytest.mark.skipif(PAGE_BYTES != 4096, reason="the log's leaves are equal only if two chunks fill a page")
def test_equal_leaves_share_one_shape_and_are_read_in_batches(file: bytearray, monkeypatch: pytest.MonkeyPatch) -> None:
    """The checker learns one shape for equal leaves, and reads several pages per call.

    Without the fast path, the previous test would compare the slow path with itself, and a full log would take three
    times as long to open.
    """
    learned: list[bytes] = []
    reads: list[int] = []
    learn = LeafShapes.learn
    monkeypatch.setattr(LeafShapes, "learn", lambda self, page, *more: learned.append(page) or learn(self, page, *more))
    report = verdict(file, reads)
    assert isinstance(report, PageReport)
    assert (report.entries, len(learned)) == (12, 1)
    assert max(reads) >= 4 * PAGE_BYTES


@pytest.mark.parametrize(("row_count", "shape_count"), [(3, 0), (30, 1)])
def test_a_shape_in_a_state_is_learned_only_if_it_recurs(
    quick_path: Path, monkeypatch: pytest.MonkeyPatch, row_count: int, shape_count: int
) -> None:
    with closing(LmdbStateStore.open(quick_path / "state", map_step_bytes=STEP_BYTES)) as store:
        store.write({b"%03d" % number: bytes(PAGE_BYTES // 4 - 124) for number in range(row_count)})
        flush(store, 1)
    learned: list[bytes] = []
    learn = LeafShapes.learn
    monkeypatch.setattr(LeafShapes, "learn", lambda self, page, *more: learned.append(page) or learn(self, page, *more))
    inspect_state(quick_path / "state")
    assert len(learned) == shape_count
