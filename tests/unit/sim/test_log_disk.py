"""The simulated log disk keeps durable writes through a power cut at any point, and reports corruption."""

import contextlib
import math
import random

import pytest
from crc32c import crc32c

from replog.errors import StorageError, StorageFull
from replog.paxos.ballot import Ballot, NodeId, Slot
from replog.paxos.effects import LogWrite
from replog.paxos.membership import Membership
from replog.paxos.messages import AcceptedSlot
from replog.storage.log.journal.store import JournaledLogStore
from tests.simulator.disk import SimDisk

MEMBERS = Membership(1, (NodeId(1), NodeId(2), NodeId(3)))
BALLOT = Ballot(1, NodeId(1))
LIVES, STEPS = 60, 40


def disk_of(seed: int) -> SimDisk:
    return SimDisk(b"cluster", NodeId(1), b"incarnation", MEMBERS, random=random.Random(seed))


def opened(disk: SimDisk, *, is_journaled: bool = True) -> JournaledLogStore:
    """Open and recover the log, as a starting process does."""
    store = disk.open(is_journaled=is_journaled, clock=lambda: 0.0)
    store.recover()
    disk.follow_log()
    return store


def write(*slots: int, ballot: Ballot = BALLOT, chosen_through: int = 0, size: int = 20) -> LogWrite:
    values = {slot: bytes([slot % 256]) * size for slot in slots}
    records = tuple(AcceptedSlot(Slot(slot), ballot, crc32c(value), value) for slot, value in values.items())
    return LogWrite(ballot, records, Slot(chosen_through))


def some_step(store: JournaledLogStore, disk: SimDisk, chance: random.Random) -> None:
    """Perform a random write, checkpoint, compaction or floor installation."""
    match chance.choice(("write", "write", "write", "checkpoint", "compact", "floor")):
        case "write":
            first = disk.chosen_through + 1
            size = chance.choice((20, 20, 3_000, 9_000))
            ballots = (Ballot(first, NodeId(1)), Ballot(first, NodeId(2)))
            store.write([write(first, first + 1, ballot=one, chosen_through=first, size=size) for one in ballots])
        case "checkpoint":
            store.checkpoint()
        case "compact":
            store.compact(Slot(disk.chosen_through - 3), slots_max=2)
        case "floor":
            store.install_floor(Slot(disk.chosen_through + chance.randrange(3)), MEMBERS)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(LIVES))
def test_recovery_returns_the_durable_data_after_a_power_cut(seed: int) -> None:
    """Recovery returns the durable data after a power cut during a write, a checkpoint, a start or a stop."""
    chance, disk = random.Random(f"life {seed}"), disk_of(seed)
    store = opened(disk)
    for _step in range(STEPS):
        disk.cut_after(chance.choice((0, 1, 2, math.inf, math.inf, math.inf)))
        with contextlib.suppress(StorageError):
            if chance.random() < 0.1:
                store.finish()
            else:
                some_step(store, disk, chance)
        if not disk.has_failed and chance.random() < 0.7:
            continue
        disk.power_on()
        disk.cut_after(chance.choice((0, math.inf)))
        with contextlib.suppress(StorageError):
            disk.open(is_journaled=chance.random() < 0.8, clock=lambda: 0.0).recover()
        disk.power_on()
        again = disk.open(is_journaled=chance.random() < 0.8, clock=lambda: 0.0)
        assert again.recover() == disk.recover()
        store = again


@pytest.mark.parametrize("damaged", [2, 3, 4])
@pytest.mark.parametrize("seed", range(10))
def test_a_journal_bit_flip_marks_the_log_damaged_and_drops_later_records(seed: int, damaged: int) -> None:
    """A flipped bit in the journal marks the log as damaged, and recovery keeps only the records before it."""
    disk = disk_of(seed)
    store = opened(disk)
    store.write([write(1)])
    store.checkpoint()
    store.write([write(2)])
    store.write([write(3)])
    store.write([write(4)])
    disk.damage(Slot(damaged))
    recovered = disk.open(is_journaled=True, clock=lambda: 0.0).recover()
    assert "of the journal is corrupt" in recovered.damaged_reason
    assert [record.slot for record in recovered.accepted] == list(range(1, damaged))
    assert "of the journal is corrupt" in opened(disk).recover().damaged_reason


def test_a_damaged_promise_is_reported_before_and_after_a_checkpoint() -> None:
    """A promise is damaged in the journal before a checkpoint and in the log after it. Recovery reports both."""
    for is_waiting in (True, False):
        disk = disk_of(0)
        store = opened(disk)
        store.write([LogWrite(BALLOT, (), None)])
        if not is_waiting:
            store.checkpoint()
        disk.damage_promise()
        assert disk.file.times_damaged == is_waiting
        assert disk.open(is_journaled=True, clock=lambda: 0.0).recover().damaged_reason


def test_a_full_disk_rejects_new_slots_but_allows_a_promise() -> None:
    """A full disk rejects a new slot without a partial write, but still allows a checkpoint and a promise.

    Compaction makes room for new slots.
    """
    disk = disk_of(0)
    store = opened(disk)
    store.write([write(1, 2, chosen_through=2)])
    disk.log.slots_free = 0
    with pytest.raises(StorageFull):
        store.write([write(3)])
    assert sorted(disk.slots) == [1, 2]
    store.checkpoint()
    store.write([LogWrite(Ballot(2, NodeId(2)), (), None)])
    assert disk.promise == Ballot(2, NodeId(2))
    store.compact(Slot(1), slots_max=5)
    store.write([write(3)])
    assert sorted(disk.slots) == [2, 3]
    assert opened(disk).lack == ""


def test_the_store_opens_without_a_journal_on_a_full_disk() -> None:
    """If there is no space for the journal, the store opens without one and reports why."""
    disk = disk_of(0)
    disk.log.slots_free = 0
    assert "the disk is full" in opened(disk).lack
