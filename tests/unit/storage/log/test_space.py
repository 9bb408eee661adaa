"""The log file stays within a derived bound, and a full disk delays writes instead of failing them.

``pages_bound`` and ``file_bound`` derive the bound: the pages for the retained slots and one compaction step, three
times the turnover of one transaction, and the preallocated space.

For 100,000 retained slots, written in groups of 64 and deleted in steps of 256, the bound on the file's size is:

- 25.1 MiB for slots of 200 bytes, with 23.3 MiB of pages in use
- 134.5 MiB for slots of 1,000 bytes, with 132.0 MiB in use
- 1,597 MiB for slots of 16,000 bytes, with 1,583 MiB in use
"""

import errno
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NoReturn

import pytest
from crc32c import crc32c

from replog.errors import Refused, StorageFull
from replog.paxos.ballot import Ballot, Slot
from replog.paxos.effects import LogWrite
from replog.paxos.messages import AcceptedSlot
from replog.storage.datadir.from_snapshot import found_cluster
from replog.storage.datadir.layout import format_directory, open_directory
from replog.storage.files import preallocation
from replog.storage.lmdb.environment import DATA_FILE
from replog.storage.lmdb.page_check import PageReport, check_pages
from replog.storage.log.environment import LOG_LAYOUT
from replog.storage.log.journal.store import JournaledLogStore
from replog.storage.log.records import CHUNK_BYTES, SLOT_HEADER_BYTES, SLOT_KEY_BYTES
from replog.storage.log.space import MIB, PATH_BYTES, LogLimits
from tests.system.faults.acknowledged import CLUSTER, MEMBERSHIP, NODE
from tests.unit.storage.page_size import PAGE_BYTES

BALLOT = Ballot(1, NODE)


def record(slot: int, size: int) -> AcceptedSlot:
    value = (b"%08d" % slot * (size // 8 + 1))[:size]
    return AcceptedSlot(Slot(slot), BALLOT, crc32c(value), value)


@contextmanager
def opened(path: Path, limits: LogLimits) -> Iterator[JournaledLogStore]:
    """Open and recover the log in ``path``, formatting the directory first if it does not exist."""
    if not path.exists():
        format_directory(path, node=NODE, cluster=CLUSTER, membership=MEMBERSHIP)
    held = open_directory(path)
    store = held.open_log(limits)
    try:
        store.recover()
        yield store
    finally:
        store.close()
        held.close()


def pages(store: JournaledLogStore) -> PageReport:
    data = (store.log.path / DATA_FILE).read_bytes()
    return check_pages(lambda offset, length: data[offset : offset + length], len(data), LOG_LAYOUT)


def pages_for(slots: int, value_bytes: int) -> int:
    """Return how many leaf and branch pages ``slots`` appended records fill."""
    pieces = pieces_of(value_bytes)
    node_bytes = 8 + SLOT_KEY_BYTES + SLOT_HEADER_BYTES + value_bytes
    nodes_a_page = 2 if pieces > 1 else (PAGE_BYTES - 16) // (node_bytes + node_bytes % 2 + 2)
    leaves = -(-slots * pieces // nodes_a_page)
    return leaves + leaves // 100 + 2


def pieces_of(value_bytes: int) -> int:
    return -(-(SLOT_HEADER_BYTES + value_bytes) // CHUNK_BYTES)


def pages_bound(retained_slots: int, value_bytes: int, group_slots: int, drop_slots: int) -> int:
    """Return the bound on the last page number: the pages in use, plus the turnover of three transactions."""
    kept = pages_for(retained_slots + group_slots + drop_slots, value_bytes)
    turned_over = pages_for(max(group_slots, drop_slots), value_bytes) + 12
    return 2 + 2 + kept + 3 * turned_over


def file_bound(pages: int, value_bytes: int, group_slots: int, drop_slots: int) -> int:
    """Return the bound on the file size: ``pages``, the largest transaction's estimate, and one preallocation step."""
    record_bytes = PAGE_BYTES + 64
    need_bytes = max(group_slots * (value_bytes * 65 // 64 + record_bytes), drop_slots * record_bytes) + PATH_BYTES
    used_bytes = pages * PAGE_BYTES
    return used_bytes + need_bytes + MIB // 4


def write_and_compact(store: JournaledLogStore, slots: int, *, retained: int, size: int, group: int, drop: int) -> int:
    """Write ``slots`` slots in groups, compact all but ``retained`` of them, and return the largest file size."""
    largest = 0
    compacted = 0
    for first in range(1, slots + 1, group):
        records = tuple(record(slot, size) for slot in range(first, first + group))
        store.write([LogWrite(None, records, Slot(first - 1))])
        while first - 1 - retained > compacted:
            compacted = store.compact(Slot(first - 1 - retained), slots_max=drop)
        largest = max(largest, store.file_bytes)
    return largest


@pytest.mark.slow
@pytest.mark.parametrize(
    ("slots", "size", "group", "drop"),
    [
        pytest.param(100_000, 200, 100, 256, id="100,000 short ones"),
        pytest.param(4_000, 200, 1, 16, id="one at a time"),
        pytest.param(20_000, 1_500, 16, 256, id="two to a page"),
        pytest.param(10_000, 9_000, 50, 256, id="five pieces each"),
    ],
)
def test_a_log_that_retains_slots_stays_within_its_bound(
    quick_path: Path, slots: int, size: int, group: int, drop: int
) -> None:
    """The page count and the file size stay within the bound, however many slots are written and compacted."""
    retained = 1_000
    bound = pages_bound(retained, size, group, drop)
    with opened(quick_path / "node", LogLimits(journal=False)) as store:
        largest = write_and_compact(store, slots, retained=retained, size=size, group=group, drop=drop)
        report = pages(store)
    assert report.entries <= (retained + group + drop) * pieces_of(size)
    assert report.last_page <= bound
    assert largest <= file_bound(bound, size, group, drop)


# --- full disks and quotas ---


@pytest.mark.slow
def test_a_log_at_its_quota_stores_promises_and_recovers_after_compaction(quick_path: Path) -> None:
    """The log reports that it is nearly full before writes fail.

    Promises and compaction still succeed on a full log, and new writes reuse the freed space.
    """
    limits = LogLimits(map_step_bytes=MIB, bytes_max=4 * MIB, journal=False)
    with opened(quick_path / "node", limits) as store:
        last, early = _fill(store)
        assert 0 < early < last
        assert store.file_bytes <= 4 * MIB
        with pytest.raises(StorageFull, match=re.escape(f"{store.log.path / DATA_FILE}: no space")):
            store.write([LogWrite(None, (record(last + 1, 4_000),), None)])
        promise = Ballot(7, NODE)
        store.write([LogWrite(promise, (), Slot(last))])
        compacted = Slot(0)
        while compacted < last:
            compacted = store.compact(Slot(last), slots_max=64)
        assert not store.is_nearly_full()
        again, _early = _fill(store, first=last + 1)
        assert again - last > last // 2
    with opened(quick_path / "node", limits) as store:
        recovered = store.recover()
        assert recovered.promise == promise
        assert recovered.damaged_reason == ""
        assert len(recovered.accepted) == again - last


def _fill(store: JournaledLogStore, first: int = 1) -> tuple[int, int]:
    """Write until the log is full. Return the last slot written, and the slot at which it was first nearly full."""
    early = 0
    for slot in range(first, first + 100_000):
        if not early and store.is_nearly_full():
            early = slot
        try:
            store.write([LogWrite(None, (record(slot, 4_000),), None)])
        except StorageFull:
            return slot - 1, early
    raise AssertionError("it never became full")


def test_a_restore_onto_a_full_disk_is_refused(tmp_path: Path) -> None:
    """A restore refuses a full disk. The store's own error promises a retry, which only a running node performs."""

    def full(_folder: Path) -> bytes:
        raise StorageFull("it goes on by itself")

    with pytest.raises(Refused, match="disk is full"):
        found_cluster(tmp_path / "node", node=NODE, membership=MEMBERSHIP, cluster=b"", bring_in=full)


@pytest.mark.slow
@pytest.mark.skipif(PAGE_BYTES != 4096, reason="with larger pages, these writes do not reach the end of the map")
def test_the_log_reuses_free_pages_when_its_memory_map_cannot_grow(
    quick_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The log keeps working when its memory map cannot grow, as long as compaction frees enough pages."""
    attempts: list[object] = []

    def lack(*arguments: object, **_named: object) -> NoReturn:
        attempts.append(arguments)
        raise OSError(errno.ENOMEM, os.strerror(errno.ENOMEM))

    with opened(quick_path / "node", LogLimits(map_step_bytes=MIB, journal=False)) as store:
        write_and_compact(store, 600, retained=600, size=20_000, group=10, drop=16)
        store.compact(Slot(600), slots_max=1_000)
        monkeypatch.setattr("replog.storage.lmdb.environment.mmap.mmap", lack)
        for first in range(601, 3_000, 150):
            store.write(
                [LogWrite(None, tuple(record(slot, 20_000) for slot in range(first, first + 150)), Slot(first))]
            )
            store.compact(Slot(first), slots_max=1_000)
        assert store.read(Slot(first + 1), Slot(first + 1), slots_max=1, bytes_max=MIB) == [record(first + 1, 20_000)]
    assert attempts, "the log never tried to grow its map"


def _fill_with_ballast(path: Path, *, leave_bytes: int) -> None:
    disk = os.statvfs(path.parent)
    with path.open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, disk.f_bavail * disk.f_frsize - leave_bytes)


# --- log retention ---


def keep_retained(store: JournaledLogStore, through: int, *, retained_bytes: int, retained_slots: int = 10**9) -> int:
    """Compact to the retention target, as the writer does, and return the new ``compacted_through``."""
    while True:
        before = store.recover().compacted_through
        target = store.compaction_target(Slot(through), retained_slots=retained_slots, retained_bytes=retained_bytes)
        if target <= before:
            return before
        store.compact(target, slots_max=256)


def test_a_log_at_its_retention_limit_is_compacted_in_few_steps(quick_path: Path) -> None:
    """Each flush allows a few more slots to go, and each step costs several fsyncs."""
    with opened(quick_path / "node", LogLimits(journal=False)) as store:
        store.write([LogWrite(None, tuple(record(slot, 10) for slot in range(1, 2101)), Slot(2100))])
        floors = {
            keep_retained(store, slot, retained_slots=2000, retained_bytes=2**63) for slot in range(2000, 2101, 4)
        }
        assert floors == set(range(0, 101, 20))


def test_a_scrub_step_is_limited_in_bytes(quick_path: Path) -> None:
    with opened(quick_path / "node", LogLimits(journal=False)) as store:
        store.write([LogWrite(None, (record(1, MIB), *(record(slot, MIB // 3) for slot in (2, 3, 4))), Slot(4))])
        assert [store.scrub(Slot(slot), slots_max=64) for slot in (1, 2, 4, 5)] == [(2, []), (4, []), (5, []), (1, [])]


@pytest.mark.slow
def test_extra_slots_are_compacted_only_when_free_pages_are_scarce(quick_path: Path) -> None:
    """Deleting slots does not shrink the file, so the log keeps extra slots while it has enough free pages."""
    with opened(quick_path / "node", LogLimits(journal=False)) as store:
        for slot in range(1, 41):
            store.write([LogWrite(None, (record(slot, MIB),), Slot(slot - 1))])
        assert store.compaction_target(Slot(39), retained_slots=50, retained_bytes=2**63) == 0
        assert store.compaction_target(Slot(39), retained_slots=10, retained_bytes=2**63) == 29
        compacted = keep_retained(store, 39, retained_slots=10, retained_bytes=2**63)
        assert 16 <= compacted <= 24  # compaction stops at 16 MiB free, in steps of 4 MiB
        assert store.compaction_target(Slot(39), retained_slots=10, retained_bytes=2**63) == compacted
        assert store.compaction_target(Slot(39), retained_slots=10, retained_bytes=8 * MIB) == 39


@pytest.mark.slow
def test_a_nearly_full_log_compacts_slots_beyond_retained_slots(quick_path: Path) -> None:
    """A nearly full log deletes the slots beyond ``retained_slots``, even if LMDB has enough free pages.

    Those pages may be less than the reserve, and the node would then refuse commands forever.
    """
    with opened(quick_path / "node", LogLimits(journal=False)) as store:
        for slot in range(1, 41):
            store.write([LogWrite(None, (record(slot, MIB),), Slot(slot - 1))])
        compacted = keep_retained(store, 39, retained_slots=10, retained_bytes=2**63)
    with opened(quick_path / "node", LogLimits(bytes_max=40 * MIB, reserve_bytes=10 * MIB, journal=False)) as store:
        assert compacted < 29
        assert store.is_nearly_full()
        assert keep_retained(store, 39, retained_slots=10, retained_bytes=2**63) > compacted
        assert not store.is_nearly_full()


@pytest.mark.slow
def test_slots_kept_for_lagging_nodes_are_deleted_before_the_quota_is_hit(quick_path: Path) -> None:
    """The log deletes slots that it retains for lagging nodes before a quota makes it refuse commands."""
    with opened(quick_path / "node", LogLimits(bytes_max=40 * MIB, reserve_bytes=10 * MIB, journal=False)) as store:
        compacted = 0
        for slot in range(1, 200):
            store.write([LogWrite(None, (record(slot, MIB),), Slot(slot - 1))])
            compacted = keep_retained(store, slot - 1, retained_bytes=2**63)
            assert not store.is_nearly_full()
        assert 165 < compacted < 195
        assert keep_retained(store, 199, retained_bytes=2**63) == compacted, "there is room, so the tail stays"


@pytest.mark.slow
def test_is_short_becomes_true_before_is_nearly_full(quick_path: Path) -> None:
    """``is_short`` becomes true before ``is_nearly_full``, so that slots kept for lagging nodes are deleted first."""
    with opened(quick_path / "node", LogLimits(bytes_max=40 * MIB, reserve_bytes=10 * MIB, journal=False)) as store:
        said = []
        for slot in range(1, 36):
            store.write([LogWrite(None, (record(slot, MIB),), Slot(slot - 1))])
            said.append((store.is_short(), store.is_nearly_full()))
    assert said == sorted(said)
    assert set(said) == {(False, False), (True, False), (True, True)}


@pytest.mark.slow
def test_a_compaction_step_deletes_fewer_slots_if_they_are_large(quick_path: Path) -> None:
    with opened(quick_path / "node", LogLimits(journal=False)) as store:
        for slot in range(1, 41):
            store.write([LogWrite(None, (record(slot, MIB),), Slot(slot - 1))])
        assert store.compact(Slot(39), slots_max=256) == 4
        assert [found.slot for found in store.read(Slot(5), Slot(6), slots_max=2, bytes_max=4 * MIB)] == [5, 6]
        assert [store.compact(Slot(39), slots_max=256) for _ in range(9)] == [8, 12, 16, 20, 24, 28, 32, 36, 39]


@pytest.mark.long
def test_retained_bytes_is_respected_with_varying_slot_sizes(quick_path: Path) -> None:
    """With runs of small and large slots, the log keeps to ``retained_bytes`` and its file stops growing."""
    retained_bytes = 24 * MIB
    sizes = [250] * 800 + [13_000] * 500 + [50_000] * 150 + [MIB] * 20 + [5_000] * 400
    file_bytes: list[int] = []
    with opened(quick_path / "node", LogLimits(journal=False)) as store:
        for lap in range(5):
            for slot, size in enumerate(sizes, lap * len(sizes) + 1):
                store.write([LogWrite(None, (record(slot, size),), Slot(slot - 1))])
                if slot % 16 == 0:
                    keep_retained(store, slot - 1, retained_bytes=retained_bytes)
            file_bytes.append(store.file_bytes)
        assert pages(store).live_pages * PAGE_BYTES <= retained_bytes + MIB
    assert file_bytes[-1] <= 2 * retained_bytes
    assert file_bytes[-1] <= file_bytes[-3] + MIB


def test_preallocation_overwrites_no_data_after_a_low_space_estimate(
    quick_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Preallocation starts at the real end of the file, so it overwrites no data after a space estimate was too low."""
    with opened(quick_path / "node", LogLimits(journal=False)) as store:
        with monkeypatch.context() as patch:
            prepare = store.log._space.prepare
            patch.setattr(
                store.log._space, "prepare", lambda _need_bytes, *, is_essential: prepare(1, is_essential=is_essential)
            )
            for slot in range(1, 9):
                store.write([LogWrite(None, (record(slot, MIB),), Slot(slot - 1))])
        for slot in range(9, 12):
            store.write([LogWrite(None, (record(slot, MIB // 2),), Slot(slot - 1))])
        assert pages(store).entries > 0
        assert [found.slot for found in store.read(Slot(1), Slot(11), slots_max=20, bytes_max=2**30)] == [*range(1, 12)]


@pytest.mark.parametrize("has_journal", [True, False])
def test_preallocated_blocks_are_zeroed_only_without_the_journal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_journal: bool
) -> None:
    zeroed = []
    write_zeros = preallocation.write_zeros
    with opened(tmp_path / "n1", LogLimits(journal=has_journal)) as store:
        monkeypatch.setattr(preallocation, "write_zeros", lambda *range_: zeroed.append(write_zeros(*range_)))
        size_before = (store.log.path / DATA_FILE).stat().st_size
        store.write([LogWrite(None, (record(1, 2 * MIB),), None)])
        assert (store.log.path / DATA_FILE).stat().st_size > size_before
    assert bool(zeroed) != has_journal
