"""Which results an applier treats as verified, and how it finds the command on which two appliers differ."""

from __future__ import annotations

import msgspec
import pytest

from replog.apply.applier import Applier
from replog.apply.deploys import command_history, verified_results
from replog.apply.deploys.command_history import describe_difference
from replog.apply.deploys.revealed_record import RevealedRecord
from replog.apply.deploys.verified_results import Basis
from replog.apply.deploys.versions import founding_entry
from replog.apply.limits import OFFSET_BITS
from replog.apply.offline_replay import replay
from replog.apply.submission_format import Certificate, CodeInForce, Commands, Guard, OpenSession, Submission
from replog.errors import Refused
from replog.paxos.ballot import Slot
from replog.paxos.values import NO_OP, Batch, encode_value
from replog.state_machine import Command, State, StateMachine, StateView
from replog.storage.state.memory_store import MemoryStateStore

KEY = b"k" * 16
SESSION = 1 << OFFSET_BITS


class Machine(StateMachine):
    """Stores each command. The changed machine treats the commands below differently."""

    def __init__(self, *, is_changed: bool) -> None:
        self._is_changed = is_changed

    def apply(self, state: State, command: Command) -> bytes:
        change = command.payload if self._is_changed else b""
        if change == b"fail":
            raise ValueError
        state.put(b"last", b"other" if change == b"value" else command.payload)
        if change == b"key":
            state.put(b"extra", b"")
        if change == b"delete":
            state.delete(b"last")
        return b"other" if change == b"reply" else b"ok"

    def query(self, view: StateView, request: bytes) -> bytes:
        return view.get(b"last") or b""


class Log:
    """A log that the appliers ``old`` and ``new`` follow. After slot 2, "old" is in force and replies are unguarded."""

    def __init__(self) -> None:
        self.values: list[bytes] = []
        self.stores = {"old": MemoryStateStore(), "new": MemoryStateStore()}
        self.old, self.new = self.open("old"), self.open("new")
        self._sequence = 1
        self.append([founding_entry(Machine(is_changed=False)), msgspec.msgpack.encode(OpenSession(KEY))])
        self.add(self.certificate(self.old), CodeInForce("old", is_guarded=False))

    def open(self, store: str, code: str = "", record: RevealedRecord | None = None) -> Applier:
        machine = Machine(is_changed=(code or store) == "new")
        return Applier(machine, self.stores[store], code=code or store, record=record)

    def add(self, *entries: Submission | bytes) -> Slot:
        """Append a slot. Bytes stand for a command."""
        submissions = []
        for entry in entries:
            is_command = isinstance(entry, bytes)
            submissions.append(Commands(SESSION, self._sequence, 1, [entry], KEY) if is_command else entry)
            self._sequence += is_command
        return self.append([msgspec.msgpack.encode(one) for one in submissions])

    def append(self, submissions: list[bytes]) -> Slot:
        self.values.append(encode_value(Batch(1_000, submissions)) if submissions else NO_OP)
        for applier in (self.old, self.new):
            self.catch_up(applier)
        return Slot(len(self.values))

    def catch_up(self, applier: Applier) -> None:
        for slot in range(applier.applied_through + 1, len(self.values) + 1):
            applier.apply(Slot(slot), self.values[slot - 1])

    @staticmethod
    def certificate(applier: Applier, basis: Basis = Basis.QUORUM, code: str = "") -> Certificate:
        chain = applier.digest_chain(())
        return Certificate(chain.base, *max(chain.digests.items()), code or applier.code, basis)


def flush(applier: Applier) -> None:
    assert applier.begin_flush()
    applier.flush()
    applier.end_flush()


def test_only_code_other_than_the_active_code_needs_a_certificate() -> None:
    log = Log()
    slot = log.add(b"same")
    assert (log.old.committed_through, log.new.committed_through) == (slot, slot - 1)
    assert log.new.digest_chain(()).trusted_through < slot == log.old.digest_chain(()).trusted_through
    last = log.add(log.certificate(log.old))
    assert log.new.committed_through == last
    assert log.new.digest_chain(()).trusted_through == slot


def test_a_guard_covers_its_own_slot_and_ends_with_the_next() -> None:
    log = Log()
    first = log.add(b"same", Guard())
    assert log.old.committed_through == first - 1
    second = log.add(log.certificate(log.old), CodeInForce("old", is_guarded=False), b"same")
    assert log.old.committed_through == second - 1
    assert log.old.committed_through == second - 1 == log.add(b"same") - 2, "later results wait for earlier ones"
    assert log.add(log.certificate(log.old)) == log.old.committed_through


def test_slots_without_results_need_no_certificate() -> None:
    log = Log()
    log.add(Guard())
    last = log.add()
    assert log.old.committed_through == log.new.committed_through == last


def test_a_certificate_is_void_unless_it_extends_the_newest() -> None:
    log = Log()
    log.add(Guard(), b"reply")
    of_old = log.certificate(log.old)
    log.add(b"same")
    of_new = log.certificate(log.new)
    log.add(of_old)
    log.add(of_new)
    assert log.old.code_state == log.new.code_state
    assert log.old.code_state.certified_digest == of_old.digest
    assert (log.old.is_refuted, log.new.is_refuted) == (False, True)


def test_a_certificate_for_a_later_slot_is_void() -> None:
    log = Log()
    before = log.old.code_state
    log.add(Certificate(before.certified_digest, 99, b"digest", "old", Basis.QUORUM))
    assert log.old.code_state == before
    assert not log.old.is_refuted


@pytest.mark.parametrize(
    ("is_guarded", "code", "basis", "is_explained"),
    [
        (True, "old", Basis.QUORUM, True),
        (True, "new", Basis.QUORUM, False),
        (True, "new", Basis.FEWER, True),
        (False, "new", Basis.QUORUM, True),
    ],
)
def test_only_a_quorum_with_the_same_code_proves_a_divergence(
    is_guarded: bool, code: str, basis: Basis, is_explained: bool
) -> None:
    log = Log()
    slot = log.add(*[Guard()] * is_guarded, b"reply")
    log.add(log.certificate(log.old, basis, code))
    refutation = log.new.refutation
    assert (refutation.first_slot, refutation.last_slot, refutation.is_explained) == (slot, slot, is_explained)
    assert log.new.committed_through == slot - 1


def test_flushed_results_stay_trusted_under_other_code() -> None:
    log = Log()
    log.add(b"reply")
    early = log.certificate(log.old)
    slot = log.add(b"reply")
    flush(log.old)
    log.old = log.open("old", code="new")
    assert log.old.digest_chain(()).trusted_through == log.old.committed_through == slot
    log.add(early)
    assert not log.old.is_refuted


def test_a_certificate_for_unverifiable_slots_refutes_flushed_results() -> None:
    log = Log()
    log.add(b"reply")
    flush(log.old)
    log.old = log.open("old")
    log.add(Guard(), log.certificate(log.new, Basis.UNVERIFIED))
    assert (log.old.is_refuted, log.new.is_refuted) == (True, False)


@pytest.mark.parametrize("basis", Basis)
def test_flushed_guarded_results_survive_the_certificates_that_verified_them(basis: Basis) -> None:
    """The state is frozen before the certificates arrive, so a restart applies them again without the older digest."""
    log = Log()
    log.add(b"reply")
    early = log.certificate(log.new, basis)
    log.add(Guard(), b"same")
    assert log.new.begin_flush()
    log.add(early)
    last = log.add(log.certificate(log.new))
    assert log.new.committed_through == last
    log.new.flush()
    log.new.end_flush()
    log.new = log.open("new")
    assert log.new.applied_through == last - 2
    log.catch_up(log.new)
    assert (log.new.is_refuted, log.new.committed_through) == (False, last)


def test_a_certificate_for_unverifiable_slots_refutes_later_unguarded_results() -> None:
    log = Log()
    log.add(b"reply")
    early = log.certificate(log.new, Basis.UNVERIFIED)
    log.add(b"same")
    flush(log.old)
    log.old = log.open("old")
    log.add(Guard(), early)
    assert log.old.is_refuted


def test_an_applier_without_a_fingerprint_only_notices_a_contradiction() -> None:
    log = Log()
    slot = log.add(Guard(), b"reply")
    replay = Applier(Machine(is_changed=True), MemoryStateStore())
    log.catch_up(replay)
    assert replay.committed_through == slot
    log.add(log.certificate(log.old))
    log.catch_up(replay)
    assert replay.is_refuted


def test_memory_is_bounded_when_no_certificate_comes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(verified_results, "DIGESTS_MAX", 8)
    log = Log()
    for _ in range(20):
        slot = log.add(b"same")
    assert len(log.old.digest_chain(()).digests) <= 8
    assert (log.old.committed_through, log.old.is_refuted, log.new.is_refuted) == (slot, False, True)


@pytest.mark.parametrize(
    ("command", "description"),
    [
        (b"reply", "the reply differs"),
        (b"value", "key b'last' has another value"),
        (b"key", "key b'extra' is written here and not written there"),
        (b"delete", "key b'last' is deleted here and written there"),
        (b"fail", "it failed or was rejected here and succeeded there"),
    ],
)
def test_the_first_command_that_differs_is_found(command: bytes, description: str) -> None:
    log = Log()
    first = log.add(Guard())
    log.add(b"same")
    slot = log.add(b"same", b"same", command, b"reply")
    hashes = log.new.command_hashes(first, slot)
    assert log.old.first_difference(hashes) is None, "a node compares only verified results"
    log.add(log.certificate(log.old))
    theirs = log.old.first_difference(hashes)
    assert (theirs.slot, theirs.offset) == (slot, 2)
    assert describe_difference(log.new.command_result(slot, 2), theirs, log.new.key_name) == description


def test_the_history_is_bounded_and_empty_while_the_code_is_active(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(command_history, "HISTORY_BYTES_MAX", 8_000)
    log = Log()
    for _ in range(20):
        slot = log.add(b"same")
    assert log.old.command_hashes(Slot(1), slot) == {}
    assert slot - 10 < min(log.new.command_hashes(Slot(1), slot)) < slot


def test_a_replay_across_a_change_of_behaviour_is_refused_at_the_first_difference() -> None:
    """The log alone suffices, without digests from the archive."""
    log = Log()
    slot = log.add(b"reply")
    log.add(log.certificate(log.old))
    slots = [(Slot(number), value) for number, value in enumerate(log.values, 1)]
    with pytest.raises(Refused, match=f"slot {slot}.*code old.*kind of processor"):
        replay(Applier(Machine(is_changed=True), MemoryStateStore()), slots)
    assert replay(Applier(Machine(is_changed=False), MemoryStateStore()), slots).compared_through == slot
