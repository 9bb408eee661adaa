"""The journal and LMDB as one store: visibility during a checkpoint, and space reservation."""

from pathlib import Path

import pytest

from replog.paxos.ballot import Slot
from replog.paxos.effects import LogWrite
from replog.storage.log.journal import format
from replog.storage.log.journal.store import CHECKPOINT_AGE_S, JournaledLogStore
from tests.system.faults.acknowledged import RING_BYTES, record_of
from tests.system.faults.directories import formatted

from .test_journal_opening import mark, opened, recovered, write


@pytest.fixture
def directory(quick_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(format, "JOURNAL_BYTES", RING_BYTES)
    return formatted(quick_path / "node")


def slots(store: JournaledLogStore, first: int, last: int) -> list[int]:
    found = store.read(Slot(first), Slot(last), slots_max=100, bytes_max=10**6)
    assert all(one == record_of(one.slot) for one in found)
    return [one.slot for one in found]


def spread(store: JournaledLogStore) -> float:
    assert store._journal is not None
    return store._journal.spread


# --- reads during a checkpoint ---


def test_durable_writes_stay_readable_throughout_a_checkpoint(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The store releases pending records only after LMDB has committed them (J11, J18)."""
    with opened(directory) as store:
        store.recover()
        write(store, 1, 2, 3, chosen_through=2)
        commit = store.log.commit
        seen = []

        def watched(writes: list[LogWrite], journal: object) -> None:
            seen.append(slots(store, 1, 9))
            commit(writes, journal)  # type: ignore[arg-type]
            seen.append(slots(store, 1, 9))

        monkeypatch.setattr(store.log, "commit", watched)
        store.checkpoint()
        assert seen == [[1, 2, 3], [1, 2, 3]]
        assert slots(store, 1, 9) == [1, 2, 3]


def test_a_checkpoint_during_a_read_hides_no_slot(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A reader takes the pending records before it reads LMDB, so a concurrent checkpoint hides no slot (J18)."""
    with opened(directory) as store:
        store.recover()
        write(store, 1)
        store.checkpoint()
        write(store, 2, 3, chosen_through=3)
        read = store.log.read

        def late(*asked: Slot, slots_max: int, bytes_max: int) -> object:
            found = read(*asked, slots_max=slots_max, bytes_max=bytes_max)
            store.checkpoint()
            return found

        monkeypatch.setattr(store.log, "read", late)
        assert slots(store, 2, 3) == [2, 3]
        write(store, 4)
        assert slots(store, 1, 4) == [1, 2, 3, 4]
        write(store, 5)
        assert slots(store, 5, 5) == [5]  # slot 5 is not chosen, so a read that missed it would not be retried


def test_slots_are_read_across_journal_and_log_up_to_the_limits(directory: Path) -> None:
    """``slots_max`` and ``bytes_max`` apply to the whole read, even if its slots alternate between journal and LMDB."""
    with opened(directory) as store:
        store.recover()
        write(store, 1, 2, 4, 5, 7)
        store.checkpoint()
        write(store, 3, 6)
        assert slots(store, 1, 9) == [1, 2, 3, 4, 5, 6, 7]
        assert [one.slot for one in store.read(Slot(2), Slot(9), slots_max=3, bytes_max=10**6)] == [2, 3, 4]
        three = sum(len(record_of(slot).value) for slot in (2, 3, 4))
        assert [one.slot for one in store.read(Slot(2), Slot(9), slots_max=9, bytes_max=three)] == [2, 3, 4]
        assert [one.slot for one in store.read(Slot(3), Slot(9), slots_max=9, bytes_max=1)] == [3]


def test_a_slot_being_compacted_is_not_reported_as_corrupt(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A slot is not reported as corrupt between a compaction's commit and the update of the in-memory position.

    This also holds for a read that began before a checkpoint.
    """
    with opened(directory) as store:
        store.recover()
        write(store, 1, 2, 3, 4, chosen_through=2)
        store.checkpoint()
        write(store, 5, 6, 7, 8, chosen_through=8)
        read = store.log.read

        def late(*asked: Slot, slots_max: int, bytes_max: int) -> object:
            monkeypatch.undo()
            compact(store, 4)
            return read(*asked, slots_max=slots_max, bytes_max=bytes_max)

        monkeypatch.setattr(store.log, "read", late)
        assert slots(store, 3, 8) == []
        compact(store, 6)
        assert slots(store, 6, 8) == []
        assert store.scrub(Slot(1), slots_max=100) == (9, [])


def compact(store: JournaledLogStore, through: int) -> None:
    """Compact the log, but keep the old in-memory position, as it is just after the commit."""
    store.checkpoint()
    before = store.log.position
    store.compact(Slot(through), slots_max=100)
    store.log.position = before  # type: ignore[misc]


def test_the_scrub_skips_a_slot_whose_repair_is_in_the_journal(directory: Path) -> None:
    """The scrub does not report a slot that is missing from LMDB if the journal already has its repair."""
    with opened(directory) as store:
        store.recover()
        write(store, 1, 2, 4, chosen_through=4)
        store.checkpoint()
        assert store.scrub(Slot(1), slots_max=10) == (5, [3])
        write(store, 3)
        assert store.scrub(Slot(1), slots_max=10) == (5, [])
        store.checkpoint()
        assert store.scrub(Slot(1), slots_max=10) == (5, [])


# --- checkpoint timing ---


def test_a_checkpoint_is_due_after_a_delay_or_at_a_size_threshold(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A checkpoint is due after a fixed delay, or after twenty times the last checkpoint's duration (J12).

    It is due immediately when pending records fill an eighth of the ring.
    """
    with opened(directory) as store:
        now_s = [1000.0]
        store._clock = lambda: now_s[0]
        store.recover()
        assert store.checkpoint_at_s == float("inf")
        write(store, 1)
        assert store.checkpoint_at_s == 1000.0 + CHECKPOINT_AGE_S * spread(store)
        now_s[0] += 0.01
        write(store, 2)
        write(store, 3)
        assert store.checkpoint_at_s < now_s[0]  # three blocks of sixteen
        commit = store.log.commit

        def slow(writes: list[LogWrite], journal: object) -> None:
            commit(writes, journal)  # type: ignore[arg-type]
            now_s[0] += 0.5

        monkeypatch.setattr(store.log, "commit", slow)
        store.checkpoint()
        assert store.checkpoint_at_s == float("inf")
        write(store, 4)
        assert store.checkpoint_at_s == pytest.approx(now_s[0] + 10.0 * spread(store))


@pytest.mark.slow
def test_checkpoints_have_random_jitter(quick_path: Path) -> None:
    """Each checkpoint has its own random jitter, so that nodes do not all checkpoint at the same time (J12)."""
    shares: set[float] = set()
    for name in ("a", "b", "c"):
        with opened(formatted(quick_path / name)) as store:
            store.recover()
            for slot in range(1, 6):
                write(store, slot)
                shares.add(spread(store))
                store.checkpoint()
    assert len(shares) == 15
    assert min(shares) >= 0.5
    assert max(shares) <= 1.5


def test_an_oversized_group_goes_to_lmdb_after_the_pending_records(directory: Path) -> None:
    """An oversized group goes directly to LMDB after the pending records, and uses no record number (J17)."""
    with opened(directory) as store:
        store.recover()
        write(store, 8)
        before = store._journal
        assert before is not None
        write(store, 9)  # 9,000 bytes
        assert store.checkpoint_at_s == float("inf")
        write(store, 10)
    covered = mark(directory)
    assert covered.covered == covered.last
    assert [one.slot for one in recovered(directory).accepted] == [8, 9, 10]


# --- space reservation ---


def test_space_stays_reserved_for_pending_groups_until_the_checkpoint(directory: Path) -> None:
    """Space reserved for a pending group is unavailable to later groups until the checkpoint."""
    with opened(directory) as store:
        store.recover()
        space = store.log._space
        write(store, 1)
        kept = space._reserved_bytes
        assert kept > len(record_of(1).value)
        write(store, 2)
        assert space._reserved_bytes > kept
        space._refresh()
        assert space._spare_bytes + space._reserved_bytes + space._last_page_bytes() == space.file_bytes
        store.checkpoint()
        assert space._reserved_bytes == 0
