"""Startup recovery: what a node learns from its state, and how it aligns the log and the state."""

from pathlib import Path

import crc32c

from replog.node.driver.startup_reconciliation import reconcile
from replog.paxos.ballot import BEFORE_LOG, Ballot, NodeId, Slot
from replog.paxos.effects import LogWrite
from replog.paxos.membership import Membership
from replog.paxos.messages import AcceptedSlot
from replog.paxos.values import NO_OP, Batch, encode_value
from replog.storage.state.lmdb_store import LmdbStateStore
from tests.simulator.disk import SimLogStore

N1 = NodeId(1)
MEMBERS = Membership(1, (N1, NodeId(2), NodeId(3)))
BALLOT = Ballot(1, N1)


def log_of(*values: bytes, chosen_through: int) -> SimLogStore:
    log = SimLogStore(b"test", N1, b"1", Membership(1, (N1,)))
    records = tuple(
        AcceptedSlot(Slot(number), BALLOT, crc32c.crc32c(value), value) for number, value in enumerate(values, start=1)
    )
    log.write([LogWrite(BALLOT, records, Slot(chosen_through))])
    return log


def stamped(time_ms: int) -> bytes:
    return encode_value(Batch(time_ms, [b"x"]))


def test_log_time_is_the_newest_timestamp_of_the_unapplied_chosen_slots() -> None:
    """``log_time_ms`` is the newest timestamp among the slots that are chosen but not applied (P11).

    The state already knows the timestamps of the applied slots.
    """
    log = log_of(stamped(100), stamped(300), stamped(200), NO_OP, stamped(900), chosen_through=4)
    assert reconcile(log, BEFORE_LOG, BEFORE_LOG).log_time_ms == 300
    assert reconcile(log, Slot(2), BEFORE_LOG).log_time_ms == 200
    assert reconcile(log, Slot(4), BEFORE_LOG).log_time_ms == 0


def test_recovery_skips_only_the_timestamp_of_a_corrupt_slot() -> None:
    """Recovery can skip a corrupt slot's timestamp, because the slot is repaired before it is applied."""
    log = log_of(stamped(100), stamped(300), stamped(200), chosen_through=3)
    log.damage(Slot(2))
    assert reconcile(log, BEFORE_LOG, BEFORE_LOG).log_time_ms == 200


def accepted(slot: int) -> AcceptedSlot:
    return AcceptedSlot(Slot(slot), BALLOT, crc32c.crc32c(b"v"), b"v")


def log_through(last: int, *, chosen_through: int) -> SimLogStore:
    """A log with acceptances up to ``last``."""
    log = SimLogStore(b"c", NodeId(1), b"1", MEMBERS)
    log.write([LogWrite(BALLOT, tuple(map(accepted, range(1, last + 1))), Slot(chosen_through))])
    return log


def test_recovery_marks_locally_applied_slots_as_chosen() -> None:
    """Slots that the node applied from its own log must have been chosen, so recovery raises ``chosen_through``."""
    recovered = reconcile(log_through(15, chosen_through=10), Slot(13), BEFORE_LOG)
    assert (recovered.chosen_through, recovered.compacted_through) == (13, 0)
    assert [record.slot for record in recovered.accepted] == [14, 15]


def test_a_missing_applied_slot_is_marked_for_repair_and_others_are_kept() -> None:
    """Recovery marks a missing applied slot for repair, and does not compact past it (W1).

    A lagging state may still need the neighbouring slots, also from a witness's log.
    """
    log = log_through(15, chosen_through=10)
    del log.slots[Slot(12)]
    recovered = reconcile(log, Slot(13), BEFORE_LOG)
    assert (recovered.chosen_through, recovered.compacted_through, recovered.damaged_chosen) == (13, 0, (12,))
    assert len(log.slots) == 14


def test_an_empty_log_starts_at_the_slot_of_the_state() -> None:
    """An empty log starts at the state's slot, as in a restored cluster, whose first slot is far above 1."""
    recovered = reconcile(SimLogStore(b"c", NodeId(1), b"1", MEMBERS), Slot(5_000), BEFORE_LOG)
    assert (recovered.chosen_through, recovered.compacted_through, recovered.damaged_chosen) == (5_000, 5_000, ())


def test_recovery_adopts_the_membership_of_a_locally_applied_slot() -> None:
    """Recovery adopts a membership from an applied slot, even if the write that marked the slot as chosen was lost.

    This also holds if an earlier slot is missing.
    """
    later = Membership(2, (N1, NodeId(2)))
    value = encode_value(later)
    for lost in (False, True):
        log = log_through(9, chosen_through=4)
        log.write([LogWrite(None, (AcceptedSlot(Slot(7), BALLOT, crc32c.crc32c(value), value),), None)])
        if lost:
            del log.slots[Slot(6)]
        assert reconcile(log, Slot(6), BEFORE_LOG).membership == MEMBERS
        assert reconcile(log, Slot(7), BEFORE_LOG).membership == later
        assert log.recover().membership == later


def test_acceptances_covered_by_an_installed_snapshot_are_not_marked_chosen() -> None:
    """The node crashed after it installed a snapshot, but before it raised the log's compaction point.

    Recovery drops the acceptances that the snapshot covers, because other values may have been chosen (P6).
    """
    log = log_through(15, chosen_through=10)
    recovered = reconcile(log, Slot(13), Slot(13))
    assert (recovered.chosen_through, recovered.compacted_through) == (13, 13)
    assert [record.slot for record in recovered.accepted] == [14, 15]
    assert set(log.slots) == {14, 15}


def test_slots_applied_after_a_completed_install_stay_in_the_log() -> None:
    """Slots applied after a completed install stay in the log, because lagging peers may need them."""
    log = log_through(20, chosen_through=10)
    log.install_floor(Slot(13), MEMBERS)
    recovered = reconcile(log, Slot(18), Slot(13))
    assert (recovered.chosen_through, recovered.compacted_through) == (18, 13)


def test_installed_through_survives_flushes_and_restarts(tmp_path: Path) -> None:
    """An install sets ``installed_through``, which survives flushes and restarts.

    A state that was never installed from a snapshot has ``BEFORE_LOG``.
    """
    sender = LmdbStateStore.open(tmp_path / "sender")
    sender.write({b"k": b"v"})
    sender.begin_flush(Slot(7))
    sender.flush()
    sender.end_flush()
    assert sender.installed_through == BEFORE_LOG
    snapshot = sender.open_snapshot()
    receiver = LmdbStateStore.open(tmp_path / "receiver")
    receiver.begin_install(snapshot.name)
    data, is_last = snapshot.read(0, 2**20)
    assert is_last
    receiver.install_chunk(0, data)
    receiver.finish_install(Slot(7))
    assert receiver.installed_through == 7
    receiver.write({b"k": b"w"})
    receiver.begin_flush(Slot(9))
    receiver.flush()
    receiver.end_flush()
    receiver.close()
    again = LmdbStateStore.open(tmp_path / "receiver")
    assert (again.durable_through, again.installed_through) == (9, 7)
    again.close()
    snapshot.close()
    sender.close()


def test_recovery_takes_the_membership_from_an_installed_snapshot() -> None:
    """Recovery takes the membership from the state if the node crashed before it updated the log (M12).

    The snapshot covers the slot of that change, so the log will never receive it.
    """
    later = Membership(2, (N1, NodeId(2)))
    log = log_through(15, chosen_through=10)
    assert reconcile(log, Slot(13), Slot(13), later).membership == later
    assert (log.recover().membership, log.recover().compacted_through) == (later, 13)
    assert reconcile(log_through(15, chosen_through=10), Slot(13), BEFORE_LOG, later).membership == later
