"""The effect of each corrupt log record. Corrupt, absent and empty are different (P10).

The tests change records through LMDB, in transactions with the right number. The structure therefore stays valid, and
only the records' own checksums can detect the change.
"""

import struct
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import msgspec
import pytest
from crc32c import crc32c

import replog.storage.log.scan
from replog.errors import Damaged
from replog.paxos.ballot import Ballot, NodeId, Slot
from replog.paxos.effects import LogWrite
from replog.paxos.messages import AcceptedSlot
from replog.paxos.recovered_state import RecoveredState
from replog.storage.datadir.layout import LOG_FOLDER, open_directory
from replog.storage.lmdb.environment import open_environment
from replog.storage.log.journal.store import JournaledLogStore
from replog.storage.log.lmdb_store import LmdbLogStore
from replog.storage.log.records import (
    IDENTITY_KEY,
    MEMBERSHIP_KEY,
    POSITION_KEY,
    PROMISE_KEY,
    SLOTS_NAME,
    Promised,
    decode_position,
    encode_position,
    encode_promise,
    seal_slots,
    slot_key,
)
from tests.system.faults.acknowledged import LIMITS, record_of
from tests.system.faults.directories import formatted

PROMISE = Ballot(9, NodeId(3))
Tamper = Callable[[Any, Any], None]


@contextmanager
def opened(directory: Path) -> Iterator[JournaledLogStore]:
    held = open_directory(directory)
    store = held.open_log(LIMITS)
    try:
        yield store
    finally:
        store.close()
        held.close()


@pytest.fixture
def directory(quick_path: Path) -> Path:
    """Provide a log with twelve accepted slots, eight of them chosen, and a promise above their ballots."""
    path = formatted(quick_path / "node")
    with opened(path) as store:
        store.recover()
        store.write([LogWrite(PROMISE, tuple(record_of(slot) for slot in range(1, 13)), Slot(8))])
    return path


def tamper(directory: Path, change: Tamper) -> None:
    """Apply ``change`` in one LMDB transaction, and store that transaction's number in the position record."""
    path = directory / LOG_FOLDER
    env = open_environment(path, 2 * (path / "data.mdb").stat().st_size)
    slots = env.open_db(SLOTS_NAME, create=False)
    with env.begin(write=True) as transaction:
        change(transaction, slots)
        position = decode_position(transaction.get(POSITION_KEY))
        transaction.put(POSITION_KEY, encode_position(msgspec.structs.replace(position, transaction=transaction.id())))
    env.close()


def recover(directory: Path) -> RecoveredState:
    with opened(directory) as store:
        return store.recover()


def peek_recovery(directory: Path) -> RecoveredState:
    """Return what a starting node would recover, without storing a reason to abstain."""
    with closing(LmdbLogStore.open(directory / LOG_FOLDER, None, LIMITS)) as log:
        return log.recover()


def flip(key: bytes) -> Tamper:
    """Flip the last bit of a record of the main tree."""

    def change(transaction: Any, _slots: Any) -> None:
        data = bytearray(transaction.get(key))
        data[-1] ^= 1
        transaction.put(key, bytes(data))

    return change


def test_the_tamper_helper_alone_causes_no_corruption(directory: Path) -> None:
    """``tamper`` itself causes no corruption, so the other tests detect only their own changes."""
    before = recover(directory)
    tamper(directory, lambda _transaction, _slots: None)
    assert recover(directory) == before
    assert before.damaged_reason == ""


@pytest.mark.parametrize(("key", "word"), [(PROMISE_KEY, "promise"), (MEMBERSHIP_KEY, "membership")])
def test_a_corrupt_promise_or_membership_makes_the_node_abstain(directory: Path, key: bytes, word: str) -> None:
    """The node abstains, gives the reason, and still recovers its acceptances."""
    tamper(directory, flip(key))
    recovered = recover(directory)
    assert recovered.damaged_reason == f"the {word} record fails its checksum"
    assert [record.slot for record in recovered.accepted] == [9, 10, 11, 12]


def test_a_corrupt_identity_record_is_fatal_only_if_the_file_is_corrupt_too(directory: Path) -> None:
    """One intact copy of the identity is enough to start.

    With both copies corrupt, the directory's owner is unknown.
    """
    tamper(directory, flip(IDENTITY_KEY))
    assert "the identity record fails its checksum" in recover(directory).damaged_reason
    path = directory / "identity"
    path.write_bytes(path.read_bytes()[:-1])
    with pytest.raises(Damaged, match="the identity file is corrupt too"):
        recover(directory)


def test_a_missing_acceptance_makes_the_node_abstain(directory: Path) -> None:
    """A missing record has no checksum that could fail, so the unchosen count and sum must reveal it."""
    tamper(directory, lambda transaction, slots: transaction.delete(slot_key(11), db=slots))
    assert "the 3 accepted values above slot 8 are not the 4" in recover(directory).damaged_reason


def test_a_rolled_back_acceptance_makes_the_node_abstain(directory: Path) -> None:
    """The older record has a valid checksum, but it does not match the unchosen sum."""
    newer = record_of(11)
    older = AcceptedSlot(newer.slot, Ballot(1, NodeId(2)), newer.crc, newer.value)
    _checksums, [(_key, data)] = seal_slots([older])
    tamper(directory, lambda transaction, slots: transaction.put(slot_key(11), data, db=slots))
    assert "are not the 4 that were stored last" in recover(directory).damaged_reason


def test_a_rolled_back_promise_makes_the_node_abstain(directory: Path) -> None:
    """A rolled-back promise has a valid checksum, but it is lower than the ballots that were accepted since."""
    stale = encode_promise(Promised(Ballot(1, NodeId(1))))
    tamper(directory, lambda transaction, _slots: transaction.put(PROMISE_KEY, stale))
    recovered = recover(directory)
    assert "is above the promise 1.n1" in recovered.damaged_reason
    assert recovered.promise == max(record.ballot for record in recovered.accepted)


def test_a_missing_chosen_slot_is_reported_without_abstaining(directory: Path) -> None:
    """Recovery reports a missing chosen slot as corrupt, so that the node fetches it from a peer and keeps its vote."""
    tamper(directory, lambda transaction, slots: transaction.delete(slot_key(4), db=slots))
    recovered = recover(directory)
    assert recovered.damaged_chosen == (4,)
    assert recovered.damaged_reason == ""


def test_repeated_recovery_does_not_recheck_intact_chosen_slots(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A repeated ``recover`` does not verify the chosen slots that it has already found intact.

    A starting node calls ``recover`` again after it replays the journal and after it reconciles the log with the state.
    """
    tamper(directory, lambda transaction, slots: [transaction.delete(slot_key(slot), db=slots) for slot in (2, 4, 6)])
    verified: list[int] = []
    with opened(directory) as store:
        assert store.recover().damaged_chosen == (2, 4, 6)
        monkeypatch.setattr(replog.storage.log.scan, "check_slot", lambda slot, _data: verified.append(slot))
        store.write([LogWrite(None, (record_of(4),), Slot(14))])
        store.compact(Slot(2), slots_max=10)
        assert store.recover().damaged_chosen == (6, 13, 14)
    assert sorted(verified) == [4, 9, 10, 11, 12]


def test_recovery_reports_a_missing_slot_without_reading_the_next_record(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Recovery reports a missing slot without reading the record after it.

    Otherwise, a start with thousands of missing slots before a large one would take minutes.
    """
    tamper(directory, lambda transaction, slots: [transaction.delete(slot_key(slot), db=slots) for slot in (2, 3, 4)])
    with opened(directory) as store:
        store.recover()
        monkeypatch.delattr(replog.storage.log.scan, "slots_from")
        assert store.recover().damaged_chosen == (2, 3, 4)


@pytest.mark.parametrize("piece", range(5))
@pytest.mark.parametrize("slot", [4, 11])
def test_a_missing_or_misplaced_piece_of_a_large_record_is_corruption(directory: Path, slot: int, piece: int) -> None:
    """A large record is stored in pieces, and its checksum goes over all of them, in order."""
    value = bytes(range(256)) * 40
    _checksums, pieces = seal_slots([AcceptedSlot(Slot(slot), Ballot(9, NodeId(3)), crc32c(value), value)])
    with opened(directory) as store:
        store.recover()
        store.write([LogWrite(None, (AcceptedSlot(Slot(slot), Ballot(9, NodeId(3)), crc32c(value), value),), None)])
    assert recover(directory).damaged_reason == ""
    assert [key for key, _data in pieces] == [struct.pack(">QH", slot, number) for number in range(6)]
    key = pieces[piece][0]
    tamper(directory, lambda transaction, slots: transaction.delete(key, db=slots))
    assert _is_damaged(peek_recovery(directory), slot)
    tamper(directory, lambda transaction, slots: transaction.put(key, pieces[piece + 1][1], db=slots))
    assert _is_damaged(peek_recovery(directory), slot)
    tamper(directory, lambda transaction, slots: transaction.put(key, pieces[piece][1], db=slots))
    assert not _is_damaged(peek_recovery(directory), slot)


def _is_damaged(recovered: RecoveredState, slot: int) -> bool:
    return slot in recovered.damaged_chosen if slot <= recovered.chosen_through else bool(recovered.damaged_reason)


def test_abstention_persists_after_the_corrupt_record_is_overwritten(directory: Path) -> None:
    """The store persists the reason for abstaining, because overwriting a corrupt record does not restore the vote."""
    tamper(directory, flip(PROMISE_KEY))
    with opened(directory) as store:
        reason = store.recover().damaged_reason
        store.write([LogWrite(Ballot(20, NodeId(1)), (), Slot(12))])
    recovered = recover(directory)
    assert recovered.damaged_reason == reason
    assert recovered.promise == Ballot(20, NodeId(1))


def test_the_scrub_finds_corrupt_chosen_slots_incrementally(directory: Path) -> None:
    """The scrub resumes where it stopped, starts over at the end, and checks only chosen slots."""

    def damage(transaction: Any, slots: Any) -> None:
        transaction.delete(slot_key(3), db=slots)
        data = bytearray(transaction.get(slot_key(6), db=slots))
        data[-1] ^= 1
        transaction.put(slot_key(6), bytes(data), db=slots)

    tamper(directory, damage)
    with opened(directory) as store:
        store.recover()
        assert store.scrub(Slot(1), slots_max=4) == (5, [3])
        assert store.scrub(Slot(5), slots_max=4) == (9, [6])
        assert store.scrub(Slot(9), slots_max=4) == (1, [])
