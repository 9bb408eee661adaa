"""Applying one slot: sessions are isolated from each other, and every limit holds."""

import msgspec
import pytest

from replog.apply.applier import Applier
from replog.apply.execution import command_loop
from replog.apply.limits import (
    FAILURE_BYTES_MAX,
    OFFSET_BITS,
    REPLIES_KEPT_BYTES_MAX,
    REPLIES_PIECE_BYTES,
    REPLY_BYTES_MAX,
)
from replog.apply.metadata import write_settings
from replog.apply.outcomes import Replies, SequenceGap, SessionGone, SessionOpened, SubmissionRefused
from replog.apply.sessions import session_handler
from replog.apply.sessions.session_table import SessionOptions
from replog.apply.submission_format import CloseSession, Commands, OpenSession, SessionSettings, Submission
from replog.paxos.ballot import Slot
from replog.paxos.values import Batch, encode_value
from replog.state_machine import Command, State, StateMachine, StateView
from replog.storage.state.memory_store import MemoryStateStore

from .harness import Machine

MINE, THEIRS = b"m" * 16, b"t" * 16


class SizedReplyMachine(StateMachine):
    """Replies with the requested number of bytes. ``!`` and a number raises with the excuse repeated that often."""

    def __init__(self, excuse: str = "x") -> None:
        self._excuse = excuse

    def apply(self, state: State, command: Command) -> bytes:
        state.put(b"last", command.payload)
        if command.payload.startswith(b"!"):
            raise ValueError(self._excuse * int(command.payload[1:]))
        return bytes(int(command.payload or b"0"))

    def query(self, view: StateView, request: bytes) -> bytes:
        return view.get(b"last", b"")


class Log:
    """An applier that gets a new slot for each call."""

    def __init__(self, machine: StateMachine | None = None, options: SessionOptions | None = None) -> None:
        self.store = MemoryStateStore()
        if options is not None:
            write_settings(self.store, SessionSettings.of(options))
        self.applier = Applier(machine or SizedReplyMachine(), self.store, options)
        self.slot = 0

    def put(self, *submissions: Submission | bytes) -> list[tuple[bytes, object]]:
        """Apply the submissions as one slot, and return each resulting message with its recipient's session key."""
        encoded = [one if isinstance(one, bytes) else msgspec.msgpack.encode(one) for one in submissions]
        return self.put_value(encode_value(Batch(0, encoded)))

    def put_value(self, value: bytes) -> list[tuple[bytes, object]]:
        self.slot += 1
        return [(key, message) for key, message, _ in self.applier.apply(Slot(self.slot), value)]

    def open(self, key: bytes) -> int:
        ((told, message),) = self.put(OpenSession(key))
        assert told == key
        assert isinstance(message, SessionOpened)
        return message.session


def replies_in(told: list[tuple[bytes, object]]) -> list[Replies]:
    return [message for _, message in told if isinstance(message, Replies)]


# --- submissions with another client's key ---


def test_a_command_with_the_wrong_key_consumes_no_sequence_number() -> None:
    """A command with the wrong key gets ``SessionGone``, and does not use up the owner's sequence number."""
    log = Log()
    session = log.open(MINE)
    log.put(Commands(session, 1, 1, [b"1"], MINE))
    assert log.put(Commands(session, 2, 1, [b"2"], THEIRS)) == [(THEIRS, SessionGone(session))]
    assert log.applier.query(b"") == b"1"
    ((key, message),) = log.put(Commands(session, 2, 2, [b"3"], MINE))
    assert key == MINE
    assert isinstance(message, Replies)
    assert message.replies == [bytes(3)]


def test_a_resend_with_the_wrong_key_gets_no_cached_reply() -> None:
    """A resent command with the wrong key gets no cached reply, and acknowledges none."""
    log = Log()
    session = log.open(MINE)
    first = log.put(Commands(session, 1, 1, [b"1"], MINE))
    log.put(Commands(session, 1, 2, [b"1"], THEIRS))
    assert log.put(Commands(session, 1, 1, [b"1"], MINE)) == first


def test_closing_a_session_requires_its_key() -> None:
    """Closing a session requires its key."""
    log = Log()
    session = log.open(MINE)
    log.put(CloseSession(session, THEIRS))
    assert log.applier.summary().sessions_open == 1
    log.put(CloseSession(session, MINE))
    assert log.applier.summary().sessions_open == 0


def test_open_session_is_idempotent_per_key() -> None:
    """A repeated ``OpenSession`` returns the same session. Another key gets another session."""
    log = Log()
    session = log.open(MINE)
    assert log.open(MINE) == session
    assert log.open(THEIRS) != session


# --- what a slot can hold ---


@pytest.mark.parametrize(
    "value", [b"", b"\xc1", b"\x94\x01\x00\x90" + b"\x91" * 100_000 + b"\xc0", b"\x93\x01\xff\x90"]
)
def test_a_malformed_value_is_skipped(value: bytes) -> None:
    """Every replica has the malformed value, so each counts it and continues with the same digest."""
    log, other = Log(), Log()
    for one in (log, other):
        assert one.put_value(value) == []
        one.open(MINE)
    assert log.applier.counters.slots_malformed == 1
    assert log.applier.applied_through == 2
    assert log.applier.digest == other.applier.digest


def test_a_malformed_submission_is_skipped() -> None:
    """A malformed submission is skipped, and the other submissions of its slot still run."""
    log = Log()
    session = log.open(MINE)
    poison = b"\x97" + msgspec.msgpack.encode(Commands(session, 1, 1, [b"9"], MINE))[1:] + b"\x91" * 100_000 + b"\xc0"
    told = log.put(poison, Commands(session, 1, 1, [b"1"], MINE))
    assert [message.replies for message in replies_in(told)] == [[bytes(1)]]
    assert log.applier.counters.counts()["submissions_malformed"] == 1


def test_submissions_beyond_the_slots_offset_limit_are_not_run(monkeypatch: pytest.MonkeyPatch) -> None:
    """A slot has a limited number of offsets. A submission that gets none is not run, and must be resent."""
    for module in (session_handler, command_loop):
        monkeypatch.setattr(module, "SLOT_COMMANDS_MAX", 8)
    log = Log()
    session = log.open(MINE)
    told = log.put(
        Commands(session, 1, 1, [b"0"] * 5, MINE), Commands(session, 6, 1, [b"0"] * 5, MINE), *map(OpenSession, KEYS)
    )
    assert told[1] == (MINE, SequenceGap(session, 6, 1))
    opened = [message.session for _, message in told if isinstance(message, SessionOpened)]
    assert opened == [2 << 20 | 5, 2 << 20 | 6, 2 << 20 | 7]
    assert [message.code for _, message in told if isinstance(message, SubmissionRefused)] == ["overloaded"] * 2
    assert log.applier.counters.commands_applied == 5


KEYS = [bytes([number]) * 16 for number in range(5)]

# --- replies ---


def test_an_oversized_reply_fails_only_its_command() -> None:
    """A reply above ``REPLY_BYTES_MAX`` fails only its own command. The next command still runs."""
    log = Log()
    session = log.open(MINE)
    told = log.put(Commands(session, 1, 1, [b"7", b"%d" % (REPLY_BYTES_MAX + 1), b"%d" % REPLY_BYTES_MAX], MINE))
    (message,) = replies_in(told)
    assert message.failed == [1]
    assert b"8,388,608" in message.replies[1]
    assert [len(reply) for position, reply in enumerate(message.replies) if position != 1] == [7, REPLY_BYTES_MAX]


def test_replies_are_split_into_bounded_messages() -> None:
    """A ``Replies`` message ends once it reaches 1 MiB. Together the messages hold every reply once, in order."""
    log = Log()
    session = log.open(MINE)
    told = replies_in(log.put(Commands(session, 1, 1, [b"300000"] * 10 + [b"!5"] + [b"300000"] * 10, MINE)))
    assert [message.first_sequence for message in told] == [1, 5, 9, 14, 18]
    assert [message.first_offset for message in told] == [0, 4, 8, 13, 17]
    assert [message.failed for message in told] == [[], [], [2], [], []]
    assert all(sum(map(len, message.replies)) < REPLIES_PIECE_BYTES + 300_000 for message in told)
    again = replies_in(log.put(Commands(session, 1, 1, [b"300000"] * 21, MINE)))
    assert again == told


def test_commands_beyond_the_unacknowledged_reply_limit_must_be_resent() -> None:
    """Unacknowledged replies are limited in bytes. The other commands run when the client acknowledges and resends."""
    log = Log()
    session = log.open(MINE)
    wanted, first, slots = 40, 1, 0
    while first <= wanted:
        told = log.put(Commands(session, first, first, [b"%d" % 2**20] * (wanted - first + 1), MINE))
        replies = replies_in(told)
        assert sum(len(reply) for message in replies for reply in message.replies) <= REPLIES_KEPT_BYTES_MAX
        first = replies[-1].first_sequence + len(replies[-1].replies)
        assert [message for _, message in told if isinstance(message, SequenceGap)] == (
            [SequenceGap(session, first, replies[0].first_sequence)] if first <= wanted else []
        )
        slots += 1
    assert slots == 3
    assert log.applier.counters.commands_applied == wanted


def test_unacknowledged_replies_stay_cached() -> None:
    """Even with a small reply cache, a resent submission gets the same replies as the first time."""
    log = Log(options=SessionOptions(replies_kept_max=2))
    session = log.open(MINE)
    submission = Commands(session, 1, 1, [b"1", b"2", b"3"], MINE)
    first = log.put(submission)
    assert [message.replies for message in replies_in(first)] == [[bytes(1), bytes(2)]]
    assert first[-1] == (MINE, SequenceGap(session, 3, 1))
    assert log.put(submission) == first
    assert [message.replies for message in replies_in(log.put(Commands(session, 3, 3, [b"3"], MINE)))] == [[bytes(3)]]


def test_commands_beyond_the_slots_reply_limit_must_be_resent(monkeypatch: pytest.MonkeyPatch) -> None:
    """A slot's reply limit is shared by all sessions. Commands beyond it must be resent, even already applied ones."""
    monkeypatch.setattr(command_loop, "SLOT_REPLIES_BYTES_MAX", 5 * 2**20)
    log = Log()
    mine, theirs = log.open(MINE), log.open(THEIRS)
    many = [b"%d" % 2**20] * 4
    told = log.put(
        Commands(mine, 1, 1, many, MINE), Commands(theirs, 1, 1, many, THEIRS), Commands(mine, 1, 1, many, MINE)
    )
    assert len(replies_in(told)) == 5
    assert told[-2:] == [(THEIRS, SequenceGap(theirs, 2, 1)), (MINE, SequenceGap(mine, 1, 1))]


def test_commands_beyond_the_slots_write_limit_must_be_resent(monkeypatch: pytest.MonkeyPatch) -> None:
    """A slot's writes stay in memory until it ends, so commands beyond its write limit must be resent.

    The limit does not depend on the size of the pieces in which the digest hashes the writes.
    """
    monkeypatch.setattr(command_loop, "SLOT_WRITES_BYTES_MAX", 5 * 2**20)

    def document(state: State, command: Command) -> bytes:
        state.put(b"document", bytes(2 * 2**20))
        return b"done"

    log = Log(Machine(document))
    session = log.open(MINE)
    told = log.put(Commands(session, 1, 1, [b"1", b"2", b"3", b"4", b"5"], MINE))
    assert [len(message.replies) for message in replies_in(told)] == [3]
    assert told[-1] == (MINE, SequenceGap(session, 4, 1))
    assert log.applier.buffer.keys > 3 * 2 * 1024
    assert log.applier.begin_flush()
    assert log.applier.buffer.keys == 0


@pytest.mark.slow
def test_error_text_affects_no_digest_splitting_or_reply_cache() -> None:
    """Error texts can differ between replicas, so they must not affect the digest, the splitting or the reply cache."""
    logs = [Log(SizedReplyMachine("x")), Log(SizedReplyMachine("a long excuse "))]
    for log in logs:
        session = log.open(MINE)
        told = log.put(Commands(session, 1, 1, [b"!100", b"5", b"!200000"] * 6_000, MINE))
        assert all(len(reply) <= FAILURE_BYTES_MAX for message in replies_in(told) for reply in message.replies)
        log.put(Commands(session, 1, 1, [b"!100"], MINE))
    first, second = logs
    assert first.applier.digest == second.applier.digest
    assert first.applier.counters.commands_applied == second.applier.counters.commands_applied


def test_the_reply_cache_size_survives_a_restart() -> None:
    """The stored session includes its cached replies' size, so a restarted replica hits the limit with the others."""
    log, other = Log(), Log()
    for one in (log, other):
        session = one.open(MINE)
        one.put(Commands(session, 1, 1, [b"%d" % 2**20] * 10 + [b"!5"], MINE))
    log.applier.begin_flush()
    log.applier.flush()
    log.applier.end_flush()
    log.applier = Applier(SizedReplyMachine(), log.store)
    more = Commands(session, 12, 1, [b"%d" % 2**20] * 10, MINE)
    assert log.put(more) == other.put(more)
    assert log.applier.digest == other.applier.digest


def test_a_commands_time_is_that_of_its_slot() -> None:
    """A command's time is its slot's timestamp, not its session's last activity, and it never decreases."""
    times: list[int] = []

    def apply(state: State, command: Command) -> bytes:
        times.append(command.time_ms)
        return b""

    applier = Applier(Machine(apply), MemoryStateStore())
    submissions = [OpenSession(MINE), *(Commands(1 << OFFSET_BITS, number, 1, [b""], MINE) for number in (1, 2, 3))]
    for slot, (submission, time_ms) in enumerate(zip(submissions, (5, 7, 9, 8), strict=True), 1):
        applier.apply(Slot(slot), encode_value(Batch(time_ms, [msgspec.msgpack.encode(submission)])))
    assert times == [7, 9, 9]
