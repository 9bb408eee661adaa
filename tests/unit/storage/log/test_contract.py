"""The LMDB log and the simulator's in-memory log meet the same ``LogStore`` contract.

``recover_again`` closes the store and reopens its durable contents, as a new process would.
"""

import random
from collections.abc import Iterator
from pathlib import Path

import pytest
from crc32c import crc32c

from replog.errors import Damaged
from replog.paxos.ballot import BALLOT_ZERO, Ballot, NodeId, Slot
from replog.paxos.effects import LogWrite
from replog.paxos.membership import Membership
from replog.paxos.messages import AcceptedSlot
from replog.paxos.recovered_state import RecoveredState
from replog.storage.datadir.layout import DataDirectory, format_directory, open_directory
from replog.storage.log.interface import LogStore
from replog.storage.log.journal import format
from replog.storage.log.journal.store import JournaledLogStore
from replog.storage.log.records import Promised, encode_promise
from replog.storage.log.space import MIB, LogLimits
from tests.simulator.disk import SimDisk, SimLogStore

CLUSTER = b"cluster of tests"
NODE = NodeId(2)
FOUNDERS = Membership(1, (NodeId(1), NodeId(2), NodeId(3)))
LATER = Membership(2, (NodeId(1), NodeId(2), NodeId(4)), (NodeId(3),))
BALLOT = Ballot(5, NodeId(1))
LIMITS = LogLimits(map_step_bytes=MIB, reserve_bytes=0, journal=False)
RING_BYTES = 256 * 1024
CHECKSUM_BYTES = 4


class MemoryDisk:
    """The simulator's in-memory log, in which a write is durable as soon as ``write`` returns."""

    def __init__(self, _path: Path) -> None:
        self._store = SimLogStore(CLUSTER, NODE, b"incarnation 0001", FOUNDERS)

    def open(self) -> LogStore:
        return self._store

    def damage(self, slot: int) -> None:
        self._store.damage(Slot(slot))

    def damage_promise(self, _promise: Ballot) -> None:
        self._store.damage_promise()

    def close(self) -> None:
        self._store.close()


class SimulatedDisk:
    """The simulator's log with its journal. Each reopening simulates a restart after a kill."""

    def __init__(self, _path: Path) -> None:
        self._disk = SimDisk(CLUSTER, NODE, b"incarnation 0001", FOUNDERS, random=random.Random(1))
        self._store: JournaledLogStore | None = None

    def open(self) -> LogStore:
        self._store = self._disk.open(is_journaled=True, clock=lambda: 0.0)
        return self._store

    def damage(self, slot: int) -> None:
        assert self._store is not None
        self._store.checkpoint()
        self._disk.damage(Slot(slot))

    def damage_promise(self, _promise: Ballot) -> None:
        assert self._store is not None
        self._store.checkpoint()
        self._disk.damage_promise()

    def close(self) -> None:
        """Do nothing, because the simulated disk holds no resources."""


class LmdbDisk:
    """A real data directory without a journal, so that every write goes directly to LMDB."""

    limits = LIMITS

    def __init__(self, path: Path) -> None:
        self._path = path / "node"
        format_directory(self._path, node=NODE, cluster=CLUSTER, membership=FOUNDERS)
        self._held: DataDirectory | None = None
        self._store: JournaledLogStore | None = None

    def open(self) -> LogStore:
        self.close()
        self._held = open_directory(self._path)
        self._store = self._held.open_log(self.limits)
        return self._store

    def damage(self, slot: int) -> None:
        """Flip a bit of the record's value."""
        self._flip(value_of(slot))

    def damage_promise(self, promise: Ballot) -> None:
        """Flip a bit of the record that stores ``promise``."""
        self._flip(encode_promise(Promised(promise))[CHECKSUM_BYTES:])

    def _flip(self, needle: bytes) -> None:
        """Flip a bit in every occurrence of ``needle`` in the log file, while the store is open."""
        if self._store is not None:
            self._store.checkpoint()
        path = self._path / "log" / "data.mdb"
        with path.open("r+b") as file:
            content = file.read()
            place = content.find(needle)
            assert place >= 0
            while place >= 0:
                file.seek(place)
                file.write(bytes([needle[0] ^ 1]))
                place = content.find(needle, place + 1)

    def close(self) -> None:
        if self._store is not None:
            self._store.close()
            self._store = None
        if self._held is not None:
            self._held.close()
            self._held = None


class JournaledDisk(LmdbDisk):
    """A journaled log that is closed as if by a kill, so that the latest writes are only in the journal."""

    limits = LogLimits(map_step_bytes=MIB, reserve_bytes=0, journal=True)


class StoppedDisk(JournaledDisk):
    """A journaled log that is stopped cleanly before each reopening."""

    def close(self) -> None:
        if self._store is not None:
            self._store.finish()
        super().close()


class TurnedOffDisk(JournaledDisk):
    """A log whose journal is alternately disabled and enabled. Each reopening simulates a restart after a kill."""

    def open(self) -> LogStore:
        self.limits = LIMITS if self.limits.journal else JournaledDisk.limits
        return super().open()


Disk = MemoryDisk | SimulatedDisk | LmdbDisk
DISKS = {
    "memory": MemoryDisk,
    "simulator": SimulatedDisk,
    "lmdb": LmdbDisk,
    "journal": JournaledDisk,
    "stopped": StoppedDisk,
    "turned off": TurnedOffDisk,
}


@pytest.fixture(params=DISKS.values(), ids=DISKS)
def disk(request: pytest.FixtureRequest, quick_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Disk]:
    monkeypatch.setattr(format, "JOURNAL_BYTES", RING_BYTES)
    made: Disk = request.param(quick_path)
    yield made
    made.close()


def value_of(slot: int, text: str = "") -> bytes:
    return f"value of slot {slot:06d} {text}".encode()


def record(slot: int, ballot: Ballot = BALLOT, text: str = "") -> AcceptedSlot:
    value = value_of(slot, text)
    return AcceptedSlot(Slot(slot), ballot, crc32c(value), value)


def sized(slot: int, size: int, ballot: Ballot = BALLOT) -> AcceptedSlot:
    value = random.Random(slot).randbytes(size)
    return AcceptedSlot(Slot(slot), ballot, crc32c(value), value)


def accept(*slots: int, chosen_through: int | None = None) -> LogWrite:
    chosen = None if chosen_through is None else Slot(chosen_through)
    return LogWrite(None, tuple(record(slot) for slot in slots), chosen)


def opened(disk: Disk) -> tuple[LogStore, RecoveredState]:
    store = disk.open()
    return store, store.recover()


def recover_again(disk: Disk) -> RecoveredState:
    return opened(disk)[1]


def read(store: LogStore, first: int, last: int, *, slots_max: int = 1000, bytes_max: int = 10**6) -> list[int]:
    found = store.read(Slot(first), Slot(last), slots_max=slots_max, bytes_max=bytes_max)
    assert all(item == record(item.slot) for item in found)
    return [item.slot for item in found]


# --- a new store, and what survives a restart ---


@pytest.mark.slow
def test_a_new_store_contains_only_the_founding_membership(disk: Disk) -> None:
    """Formatting gives ballot zero, no slots, and the membership the cluster was founded with."""
    store, recovered = opened(disk)
    assert recovered == RecoveredState(BALLOT_ZERO, Slot(0), Slot(0), (), (), "", FOUNDERS)
    assert (store.identity.cluster, store.identity.node) == (CLUSTER, NODE)
    assert len(store.identity.incarnation) == 16


def test_recovery_returns_the_last_promise(disk: Disk) -> None:
    """Recovery returns the last promise that was written."""
    store, _recovered = opened(disk)
    store.write([LogWrite(Ballot(3, NodeId(1)), (), None), LogWrite(BALLOT, (), None)])
    assert recover_again(disk).promise == BALLOT


def test_recovery_returns_unchosen_acceptances_in_slot_order(disk: Disk) -> None:
    """Recovery returns the acceptances above ``chosen_through`` in slot order, with ballot, checksum and value."""
    store, _recovered = opened(disk)
    store.write([LogWrite(BALLOT, (), None), accept(1, 2, 3, 4, chosen_through=2)])
    recovered = recover_again(disk)
    assert recovered.accepted == (record(3), record(4))
    assert recovered.chosen_through == 2


def test_writes_in_one_transaction_are_applied_in_order(disk: Disk) -> None:
    """A later acceptance of a slot replaces an earlier one of the same transaction."""
    store, _recovered = opened(disk)
    newer = Ballot(6, NodeId(3))
    store.write([LogWrite(BALLOT, (record(1),), None), LogWrite(newer, (record(1, newer, "newer"),), None)])
    recovered = recover_again(disk)
    assert recovered.promise == newer
    assert recovered.accepted == (record(1, newer, "newer"),)


def test_a_later_transaction_replaces_an_acceptance(disk: Disk) -> None:
    """A slot keeps only its latest acceptance."""
    store, _recovered = opened(disk)
    newer = Ballot(6, NodeId(3))
    store.write([LogWrite(BALLOT, (record(1), record(2), record(3)), None)])
    store.write([LogWrite(newer, (record(2, newer, "newer"),), None)])
    assert recover_again(disk).accepted == (record(1), record(2, newer, "newer"), record(3))


@pytest.mark.slow
@pytest.mark.parametrize("size", [0, 2003, 2004, 2005, 4024, 4025, 1_000_000])
def test_values_of_any_size_round_trip(disk: Disk, size: int) -> None:
    """A value of any size can be read, recovered and compacted without affecting its small neighbours."""
    store, _recovered = opened(disk)
    large = sized(2, size)
    store.write([LogWrite(BALLOT, (record(1), large, record(3)), None)])
    assert store.read(Slot(2), Slot(3), slots_max=2, bytes_max=2**21) == [large, record(3)]
    assert recover_again(disk).accepted == (record(1), large, record(3))
    store, _recovered = opened(disk)
    store.write([LogWrite(None, (), Slot(3))])
    assert store.compact(Slot(2), slots_max=100) == 2
    assert read(store, 3, 3) == [3]


@pytest.mark.parametrize(("before", "after"), [(9_000, 3_000), (3_000, 9_000), (9_000, 10)])
def test_a_new_acceptance_fully_replaces_a_larger_or_smaller_one(disk: Disk, before: int, after: int) -> None:
    """The new value fully replaces the old one, whether it is larger or smaller."""
    store, _recovered = opened(disk)
    newer = Ballot(6, NodeId(3))
    store.write([LogWrite(BALLOT, (record(1), sized(2, before), record(3)), None)])
    replacement = sized(2, after, newer)
    store.write([LogWrite(newer, (replacement,), None)])
    assert recover_again(disk).accepted == (record(1), replacement, record(3))
    assert recover_again(disk).damaged_reason == ""


def test_chosen_through_never_decreases(disk: Disk) -> None:
    """The store ignores a ``chosen_through`` that is lower than the stored one."""
    store, _recovered = opened(disk)
    store.write([accept(1, 2, 3, chosen_through=3), LogWrite(BALLOT, (), Slot(1))])
    assert recover_again(disk).chosen_through == 3


def test_recovery_returns_no_record_for_a_slot_that_was_never_accepted(disk: Disk) -> None:
    """Recovery returns no record for a slot that was never accepted."""
    store, _recovered = opened(disk)
    store.write([LogWrite(BALLOT, (record(2), record(7)), None)])
    assert [item.slot for item in recover_again(disk).accepted] == [2, 7]


def test_recovery_returns_the_chosen_membership(disk: Disk) -> None:
    """Recovery returns the chosen membership instead of the founding one, also after writes without a membership."""
    store, _recovered = opened(disk)
    store.write([LogWrite(None, (record(1),), Slot(1), LATER), accept(2)])
    store.write([LogWrite(None, (), Slot(2))])
    recovered = recover_again(disk)
    assert (recovered.membership, recovered.chosen_through) == (LATER, 2)


def test_an_older_membership_does_not_replace_a_newer_one(disk: Disk) -> None:
    """Neither ``write`` nor ``install_floor`` replaces the stored membership with an older one.

    The caller of ``install_floor`` may not know the newest membership. A value learned from a peer is also written
    before it is released to the state machine.
    """
    store, _recovered = opened(disk)
    store.write([LogWrite(None, (), None, LATER), LogWrite(None, (), Slot(1), FOUNDERS)])
    store.install_floor(Slot(3), FOUNDERS)
    assert recover_again(disk).membership == LATER
    store, _recovered = opened(disk)
    store.write([LogWrite(None, (), None, FOUNDERS)])
    assert recover_again(disk).membership == LATER


def test_recover_on_an_open_store_returns_what_a_restart_would_find(disk: Disk) -> None:
    """Calling ``recover`` on an open store after writes returns what a restart would find."""
    store, _recovered = opened(disk)
    store.write([LogWrite(BALLOT, (record(1), record(2)), Slot(1))])
    assert store.recover() == recover_again(disk)


# --- reading ---


def test_slots_are_read_in_order_up_to_the_limits(disk: Disk) -> None:
    """A read stops at the last requested slot, ``slots_max`` or ``bytes_max``.

    It returns the first record even if that exceeds ``bytes_max``.
    """
    store, _recovered = opened(disk)
    store.write([LogWrite(BALLOT, (), None), accept(*range(1, 21), chosen_through=20)])
    size = len(value_of(1))
    assert read(store, 3, 6) == [3, 4, 5, 6]
    assert read(store, 3, 100) == list(range(3, 21))
    assert read(store, 3, 20, slots_max=2) == [3, 4]
    assert read(store, 3, 20, bytes_max=3 * size) == [3, 4, 5]
    assert read(store, 3, 20, bytes_max=1) == [3]


def test_reading_stops_before_a_slot_that_is_absent(disk: Disk) -> None:
    """A read stops at a gap, and a read that starts in a gap returns nothing."""
    store, _recovered = opened(disk)
    store.write([LogWrite(BALLOT, (record(1), record(2), record(4)), None)])
    assert read(store, 1, 10) == [1, 2]
    assert read(store, 3, 10) == []
    assert read(store, 5, 10) == []


def test_a_read_raises_at_a_corrupt_first_slot_and_stops_before_a_later_one(disk: Disk) -> None:
    """A read that starts at a corrupt slot raises ``Damaged``. A read that starts earlier stops before that slot."""
    store, _recovered = opened(disk)
    store.write([LogWrite(BALLOT, (), None), accept(1, 2, 3, 4, chosen_through=4)])
    disk.damage(3)
    assert read(store, 1, 4) == [1, 2]
    with pytest.raises(Damaged):
        read(store, 3, 4)
    assert read(store, 4, 4) == [4]


# --- damage found by recovery ---


def test_a_corrupt_chosen_slot_is_reported_and_repaired_by_rewriting_it(disk: Disk) -> None:
    """A corrupt chosen slot does not make the node abstain, and rewriting the slot repairs it."""
    store, _recovered = opened(disk)
    store.write([LogWrite(BALLOT, (), None), accept(1, 2, 3, 4, chosen_through=3)])
    disk.damage(2)
    store, recovered = opened(disk)
    assert recovered.damaged_chosen == (2,)
    assert recovered.damaged_reason == ""
    store.write([accept(2)])
    assert recover_again(disk).damaged_chosen == ()


def test_a_corrupt_acceptance_makes_the_node_abstain_permanently(disk: Disk) -> None:
    """An unchosen record may have been a vote: the node abstains, also after the slot was written again."""
    store, _recovered = opened(disk)
    store.write([LogWrite(BALLOT, (), None), accept(1, 2, 3, chosen_through=1)])
    disk.damage(3)
    store, recovered = opened(disk)
    assert "slot 3" in recovered.damaged_reason
    assert [item.slot for item in recovered.accepted] == [2]
    store.write([accept(3, chosen_through=3)])
    assert "slot 3" in recover_again(disk).damaged_reason


def test_a_corrupt_promise_makes_the_node_abstain_permanently(disk: Disk) -> None:
    """Recovery uses the highest accepted ballot in place of the corrupt promise.

    The node keeps abstaining after later writes.
    """
    store, _recovered = opened(disk)
    store.write([LogWrite(BALLOT, (), None), accept(1, 2, 3, chosen_through=1)])
    promise = Ballot(9, NodeId(3))
    store.write([LogWrite(promise, (), None)])
    disk.damage_promise(promise)
    store, recovered = opened(disk)
    assert "promise" in recovered.damaged_reason
    assert recovered.promise == BALLOT
    assert recovered.accepted == (record(2), record(3))
    store.write([accept(2, 3, chosen_through=3)])
    recovered = recover_again(disk)
    assert "promise" in recovered.damaged_reason
    assert (recovered.promise, recovered.chosen_through, recovered.accepted) == (BALLOT, 3, ())


def test_a_corrupt_promise_without_acceptances_recovers_as_ballot_zero(disk: Disk) -> None:
    """With a corrupt promise and no acceptances, recovery returns ballot zero."""
    store, _recovered = opened(disk)
    store.write([LogWrite(BALLOT, (), None)])
    disk.damage_promise(BALLOT)
    recovered = recover_again(disk)
    assert "promise" in recovered.damaged_reason
    assert recovered.promise == BALLOT_ZERO


def test_damaged_reason_names_the_lowest_corrupt_acceptance(disk: Disk) -> None:
    """``damaged_reason`` names the lowest corrupt acceptance, and recovery omits every corrupt acceptance.

    The node still abstains when the promise is corrupted too.
    """
    store, _recovered = opened(disk)
    promise = Ballot(9, NodeId(3))
    store.write([LogWrite(promise, (), None), accept(1, 2, 3, 4, chosen_through=1)])
    for slot in (4, 3):
        disk.damage(slot)
    assert "slot 3" in recover_again(disk).damaged_reason
    store, _recovered = opened(disk)
    store.write([LogWrite(promise, (), None)])
    disk.damage_promise(promise)
    recovered = recover_again(disk)
    assert recovered.damaged_reason  # the first reason, if the store keeps it outside the promise record
    assert recovered.accepted == (record(2),)


def test_an_acceptance_above_the_promise_makes_the_node_abstain(disk: Disk) -> None:
    """A correct node never stores an acceptance above its promise, so the promise must have been rolled back.

    Recovery raises the promise to the accepted ballot.
    """
    store, _recovered = opened(disk)
    store.write([accept(1)])
    recovered = recover_again(disk)
    assert "above the promise" in recovered.damaged_reason
    assert (recovered.promise, recovered.accepted) == (BALLOT, (record(1),))


def test_a_missing_chosen_slot_is_reported_as_corrupt(disk: Disk) -> None:
    """Recovery reports a missing chosen slot as corrupt, and a read that starts at it raises ``Damaged``.

    A read that starts earlier stops before the slot. A read that starts later succeeds.
    """
    store, _recovered = opened(disk)
    store.write([LogWrite(BALLOT, (), None), accept(1, 2, 4, 5, chosen_through=4)])
    store, recovered = opened(disk)
    assert recovered.damaged_chosen == (3,)
    assert recovered.damaged_reason == ""
    assert read(store, 1, 5) == [1, 2]
    with pytest.raises(Damaged):
        read(store, 3, 5)
    assert read(store, 4, 5) == [4, 5]


def test_slots_next_to_a_corrupt_acceptance_stay_readable(disk: Disk) -> None:
    """Above ``chosen_through`` too, only a read that starts at the corrupt slot raises ``Damaged``."""
    store, _recovered = opened(disk)
    store.write([LogWrite(BALLOT, (), None), accept(1, 2, 3, 4, chosen_through=1)])
    disk.damage(3)
    store, recovered = opened(disk)
    assert recovered.accepted == (record(2), record(4))
    assert read(store, 1, 4) == [1, 2]
    with pytest.raises(Damaged):
        read(store, 3, 4)
    assert read(store, 4, 4) == [4]


def test_a_corrupt_slot_is_not_reported_after_it_is_deleted(disk: Disk) -> None:
    """Recovery does not report a corrupt slot that compaction or ``install_floor`` has deleted."""
    store, _recovered = opened(disk)
    store.write([LogWrite(BALLOT, (), None), accept(*range(1, 9), chosen_through=8)])
    disk.damage(2)
    disk.damage(6)
    store, _recovered = opened(disk)
    assert store.compact(Slot(3), slots_max=10) == 3
    assert recover_again(disk).damaged_chosen == (6,)
    store, _recovered = opened(disk)
    store.install_floor(Slot(7), LATER)
    recovered = recover_again(disk)
    assert (recovered.damaged_chosen, recovered.damaged_reason) == ((), "")


# --- compaction ---


def test_compaction_deletes_at_most_slots_max_slots_per_call(disk: Disk) -> None:
    """Each call deletes at most ``slots_max`` slots. The compaction point is durable and never moves back."""
    store, _recovered = opened(disk)
    store.write([LogWrite(BALLOT, (), None), accept(*range(1, 11), chosen_through=10)])
    assert store.compact(Slot(7), slots_max=3) == 3
    assert store.compact(Slot(7), slots_max=100) == 7
    assert store.compact(Slot(5), slots_max=100) == 7
    assert read(store, 8, 10) == [8, 9, 10]
    recovered = recover_again(disk)
    assert (recovered.compacted_through, recovered.chosen_through) == (7, 10)
    assert recovered.damaged_chosen == ()


def test_a_write_to_a_compacted_slot_is_ignored(disk: Disk) -> None:
    """The store ignores a late acceptance for a compacted slot."""
    store, _recovered = opened(disk)
    store.write([LogWrite(BALLOT, (), None), accept(1, 2, 3, chosen_through=3)])
    store.compact(Slot(2), slots_max=10)
    store.write([accept(1, 2, 3)])
    assert read(store, 3, 3) == [3]
    assert recover_again(disk).compacted_through == 2
    assert read(opened(disk)[0], 1, 3) == []


def test_install_floor_deletes_covered_slots_and_keeps_later_ones(disk: Disk) -> None:
    """``install_floor`` deletes the slots up to the snapshot, keeps later ones, and stores the given membership."""
    store, _recovered = opened(disk)
    store.write([LogWrite(BALLOT, (), None), accept(1, 2, 5, 9, 12, chosen_through=2)])
    store.install_floor(Slot(10), LATER)
    recovered = recover_again(disk)
    assert (recovered.compacted_through, recovered.chosen_through) == (10, 10)
    assert recovered.accepted == (record(12),)
    assert recovered.membership == LATER
    assert recovered.promise == BALLOT
    assert recovered.damaged_reason == ""


def test_install_floor_never_lowers_the_compaction_point(disk: Disk) -> None:
    """Installing a snapshot from below the compaction point does not lower the compaction point."""
    store, _recovered = opened(disk)
    store.write([LogWrite(BALLOT, (), None), accept(*range(1, 9), chosen_through=8)])
    store.compact(Slot(6), slots_max=10)
    store.install_floor(Slot(4), LATER)
    recovered = recover_again(disk)
    assert (recovered.compacted_through, recovered.chosen_through) == (6, 8)
    assert read(opened(disk)[0], 7, 8) == [7, 8]


# --- scrub and size ---


def test_the_scrub_finds_corrupt_slots_in_bounded_steps_and_wraps_around(disk: Disk) -> None:
    """The scrub checks only chosen slots above the compaction point, and starts over after the last one."""
    store, _recovered = opened(disk)
    store.write([LogWrite(BALLOT, (), None), accept(*range(1, 10), chosen_through=8)])
    store.compact(Slot(1), slots_max=10)
    assert store.scrub(Slot(1), slots_max=4) == (6, [])
    disk.damage(4)
    disk.damage(9)
    assert store.scrub(Slot(1), slots_max=4) == (6, [4])
    assert store.scrub(Slot(6), slots_max=4) == (9, [])
    assert store.scrub(Slot(9), slots_max=4) == (1, [])


def test_a_small_log_is_not_full_and_reports_its_size(disk: Disk) -> None:
    """The node uses these values to refuse new commands and to report its status."""
    store, _recovered = opened(disk)
    store.write([accept(1)])
    assert not store.is_nearly_full()
    assert not store.is_short()
    assert store.file_bytes >= len(value_of(1))
