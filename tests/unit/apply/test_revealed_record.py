"""The record of revealed results: what survives a restart, and what an applier does with it."""

from __future__ import annotations

import errno
import os

import msgspec
import pytest

from replog.apply.applier import Applier
from replog.apply.deploys.revealed_record import EVERY_SLOT, RECORD_BYTES, RevealedRecord
from replog.apply.submission_format import Guard
from replog.paxos.ballot import BALLOT_ZERO
from replog.paxos.membership import Member, Membership
from replog.paxos.messages import AcceptedSlot, Revealed
from replog.paxos.recovered_state import RecoveredState
from replog.paxos.values import encode_value
from replog.process import boot
from replog.storage.datadir.revealed_file import REVEALED_FILE, mapped_revealed_file
from replog.storage.state.memory_store import MemoryStateStore

from .test_verified_results import Log, Machine

FIRST, SECOND = b"1" * 16, b"2" * 16
LOG = RecoveredState(BALLOT_ZERO, 8, 0, (AcceptedSlot(9, BALLOT_ZERO, b"", 0),), (), "", Membership(1, (1,)))
PART_BYTES = RECORD_BYTES // 2
UNKNOWN = Revealed(0, bytes(16), 9, 0)


def reopened(memory, owner=b"boot", log=LOG):
    RevealedRecord(memory, owner, log, 3)
    return RevealedRecord(memory, owner, log, 3).hold(0, 0)


def stored(*digests):
    memory = bytearray(RECORD_BYTES)
    record = RevealedRecord(memory, b"boot")
    for slot, digest in enumerate(digests, 5):
        record.store(slot, digest)
    return memory


def test_a_record_is_valid_only_for_its_boot_and_directory():
    assert reopened(stored(FIRST)) == Revealed(5, FIRST, 0, 0)
    assert reopened(stored(FIRST), b"another boot") == UNKNOWN
    assert reopened(bytearray(RECORD_BYTES)) == UNKNOWN


def test_a_write_that_is_interrupted_at_any_byte_leaves_the_old_or_the_new_record():
    before, after = stored(FIRST), stored(FIRST, SECOND)
    found = [reopened(after[:count] + before[count:]).digest for count in range(RECORD_BYTES + 1)]
    assert found == sorted(found)
    assert set(found) == {FIRST, SECOND}


def test_damage_never_yields_an_older_or_a_wrong_record():
    for position in range(PART_BYTES):
        memory = stored(FIRST, SECOND)
        memory[position] ^= 1
        assert reopened(bytearray(memory)).digest == SECOND
        memory[(position + PART_BYTES // 2) % PART_BYTES] ^= 1
        assert reopened(memory) == UNKNOWN


def test_a_node_whose_log_is_damaged_cannot_bound_what_it_revealed():
    damaged = msgspec.structs.replace(LOG, damaged_reason="a record is corrupt")
    assert reopened(bytearray(RECORD_BYTES), log=damaged).unknown_through == EVERY_SLOT


def test_a_replay_does_not_move_the_record_back():
    record = RevealedRecord(stored(FIRST, SECOND), b"boot")
    record.store(5, FIRST)
    assert (record.slot, record.digest) == (6, SECOND)


def test_a_forked_child_leaves_the_record_of_its_parent_alone():
    record = RevealedRecord(memory := stored(FIRST), b"boot")
    record.detach()
    record.store(6, SECOND)
    assert reopened(memory).digest == FIRST


def restarted(log, record, code, *, is_changed):
    applier = Applier(Machine(is_changed=is_changed), MemoryStateStore(), code=code, record=record)
    log.catch_up(applier)
    return applier


def revealed_by_old_code(log):
    restarted(log, record := RevealedRecord(), "old", is_changed=False)
    return record


def test_new_code_is_trusted_exactly_as_far_as_it_reproduces_the_record():
    log = Log()
    revealed = log.add(b"reply")
    record = revealed_by_old_code(log)
    later = log.add(b"same")
    assert restarted(log, record, "new", is_changed=True).committed_through == revealed - 1
    harmless = restarted(log, record, "new", is_changed=False)
    assert harmless.committed_through == harmless.digest_chain(()).trusted_through == revealed < later


def test_only_verified_results_are_recorded():
    log = Log()
    unguarded = log.add(b"a")
    first = log.add(Guard(), b"b")
    assert revealed_by_old_code(log).slot == unguarded
    certificate = log.certificate(log.old)
    log.add(b"c", certificate)
    assert revealed_by_old_code(log).slot == first


def test_an_installed_snapshot_counts_as_revealed():
    log = Log()
    slot = log.add(b"a")
    assert log.old.begin_flush()
    log.old.flush()
    log.old.end_flush()
    assert log.open("old", record=RevealedRecord()).hold_results(0, 0).slot == slot


def test_a_held_result_needs_a_certificate_even_under_the_code_in_force():
    log = Log()
    RevealedRecord(memory := bytearray(RECORD_BYTES)).hold(slot := log.add(b"a"), slot)
    applier = restarted(log, RevealedRecord(memory), "old", is_changed=False)
    assert applier.committed_through == slot - 1
    assert applier.digest_chain(()).trusted_through == slot
    log.add(log.certificate(log.old))
    log.catch_up(applier)
    assert applier.committed_through == slot + 1


def test_a_new_member_holds_back_the_results_from_before_it_met_a_leader():
    log = Log()
    before = log.add(b"a")
    empty = msgspec.structs.replace(LOG, chosen_through=0, accepted=())
    applier = restarted(log, RevealedRecord(recovered=empty), "old", is_changed=False)
    assert applier.committed_through == before - 1
    applier.hold_results(0, before)
    log.add(log.certificate(log.old))
    after = log.add(b"b")
    log.catch_up(applier)
    assert applier.committed_through == after


def test_a_member_that_was_removed_after_an_untrusted_slot_is_remembered_until_a_certificate():
    log = Log()
    described = (Member(3, is_witness=True),)
    log.values.append(encode_value(Membership(2, (1, 2, 3), (4,), 6, described)))
    log.add(b"a")
    log.values.append(encode_value(Membership(3, (1, 2), (), 6)))
    log.add()
    assert (log.new.digest_chain(()).departed, log.old.digest_chain(()).departed) == ((4,), ())
    log.add(log.certificate(log.old))
    assert log.new.digest_chain(()).departed == ()


@pytest.mark.parametrize("content", [None, b"", b"short", bytes(range(256)) * 100])
def test_the_file_keeps_the_record_whatever_it_held_before(tmp_path, content):
    if content is not None:
        (tmp_path / REVEALED_FILE).write_bytes(content)
    with mapped_revealed_file(tmp_path, RECORD_BYTES) as memory:
        assert reopened(memory) == UNKNOWN
        RevealedRecord(memory, b"boot").store(5, FIRST)
    with mapped_revealed_file(tmp_path, RECORD_BYTES) as memory:
        assert reopened(memory).digest == FIRST


def test_a_file_that_cannot_be_written_is_removed_so_that_its_record_is_not_trusted_later(tmp_path, monkeypatch):
    def fail(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    (tmp_path / REVEALED_FILE).write_bytes(stored(FIRST))
    monkeypatch.setattr(os, "pwrite", fail)
    with mapped_revealed_file(tmp_path, RECORD_BYTES) as memory:
        assert reopened(memory) == UNKNOWN
    assert not (tmp_path / REVEALED_FILE).exists()


def test_a_directory_in_place_of_the_file_does_not_stop_a_node(tmp_path):
    (tmp_path / REVEALED_FILE).mkdir()
    with mapped_revealed_file(tmp_path, RECORD_BYTES) as memory:
        assert reopened(memory) == UNKNOWN


def test_an_unknown_boot_never_equals_another(monkeypatch, tmp_path):
    assert boot.boot_id() == boot.boot_id()
    monkeypatch.setattr("sys.platform", "linux")
    monkeypatch.setattr(boot, "_LINUX_BOOT_ID", tmp_path / "missing")
    assert boot.boot_id() != boot.boot_id()
