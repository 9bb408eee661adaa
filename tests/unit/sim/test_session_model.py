"""The session model detects replies from an applier that no client should receive."""

import msgspec
import pytest

from replog.apply.execution.command_loop import Outcome
from replog.apply.outcomes import Replies, SequenceGap, SessionGone, SessionOpened
from replog.apply.submission_format import Commands, OpenSession, SessionSettings, Submission
from replog.paxos.ballot import Slot
from replog.paxos.values import Batch
from replog.state_machine import Command
from tests.simulator.checkers.session_model import Place, Ran, SessionModel

KEY = b"k" * 16
SESSION = 1 << 20
OPENED = SessionOpened(KEY, SESSION)


class Log:
    """Feeds the session model a slot for each second, together with the outcomes claimed for that slot."""

    def __init__(self) -> None:
        self.ran: dict[Place, Ran] = {}
        self.model = SessionModel(self.ran)
        self.slot = 0
        assert self.offends(OpenSession(KEY), OPENED) is False

    def run(self, *payloads: bytes, late_ms: int = 0) -> None:
        """Record that the state machine ran the commands of the next slot, and that the second one failed."""
        slot = Slot(self.slot + 1)
        for offset, payload in enumerate(payloads):
            command = Command(payload, slot, offset, SESSION, 1000 * slot - late_ms)
            self.ran[slot, offset] = Ran(command, b"" if offset == 1 else payload, offset == 1)

    def offends(self, submission: Submission, *told: Replies | SessionOpened | SessionGone | SequenceGap) -> bool:
        self.slot += 1
        outcomes: list[Outcome] = [(submission.key, message, 0) for message in told]
        batch = Batch(1000 * self.slot, [msgspec.msgpack.encode(submission)])
        return bool(list(self.model.check(Slot(self.slot), batch, outcomes)))


def answers(first: int, *replies: bytes, failed: int) -> Replies:
    """Return the replies to commands in slot 2."""
    return Replies(SESSION, first, Slot(2), first - 1, list(replies), [failed])


@pytest.mark.parametrize("late_ms", [0, 1000])
def test_a_command_gets_the_timestamp_of_its_own_slot(late_ms: int) -> None:
    """A command gets its own slot's timestamp, and not that of the slot in which its session was last used."""
    log = Log()
    log.run(b"a", b"b", late_ms=late_ms)
    commands = Commands(SESSION, 1, 1, [b"a", b"b"], KEY)
    assert log.offends(commands, answers(1, b"a", b"no", failed=1)) is bool(late_ms)


def test_a_resent_command_must_get_its_original_reply() -> None:
    """A resent command must get its original reply and failure flag.

    Replies that the client has acknowledged may be omitted.
    """
    log = Log()
    log.run(b"a", b"b", b"c")
    assert not log.offends(Commands(SESSION, 1, 1, [b"a", b"b", b"c"], KEY), answers(1, b"a", b"no", b"c", failed=1))
    again = Commands(SESSION, 2, 3, [b"b", b"c"], KEY)
    assert log.offends(again, answers(2, b"no", b"c", failed=1))
    assert not log.offends(again, answers(2, b"no", b"c", failed=0))
    assert not log.offends(again, Replies(SESSION, 3, Slot(2), 2, [b"c"]))
    assert log.offends(again)


def test_a_command_rejected_for_a_sequence_gap_may_run_later_in_its_slot() -> None:
    """A command that was rejected with ``SequenceGap`` may run from a later submission in the same slot."""
    log = Log()
    log.run(b"a", b"b")
    asked = [Commands(SESSION, 1, 1, [b"a", b"b"], KEY), Commands(SESSION, 2, 2, [b"b"], KEY)]
    told: list[Outcome] = [
        (KEY, Replies(SESSION, 1, Slot(2), 0, [b"a"]), 0),
        (KEY, SequenceGap(SESSION, 2, 1), 0),
        (KEY, answers(2, b"no", failed=0), 0),
    ]
    batch = Batch(2000, [msgspec.msgpack.encode(one) for one in asked])
    assert not list(log.model.check(Slot(2), batch, told))


def test_a_session_may_expire_only_after_the_replicated_idle_timeout() -> None:
    """A session may expire only after it has been idle for the time that the replicated settings allow."""
    commands = Commands(SESSION, 1, 1, [b"a"], KEY)
    assert Log().offends(commands, SessionGone(SESSION))
    log = Log()
    assert not log.offends(SessionSettings(10, 1, 10))
    assert not log.offends(commands, SessionGone(SESSION))


def test_the_least_recently_requested_unused_session_is_evicted() -> None:
    """Among the sessions that have run no command, the least recently requested one is evicted."""
    log, older, newer = Log(), b"o" * 16, b"n" * 16
    assert not log.offends(SessionSettings(2, 60, 10))
    assert not log.offends(OpenSession(older), SessionOpened(older, 3 << 20))
    assert not log.offends(OpenSession(KEY), OPENED)
    assert not log.offends(OpenSession(newer), SessionOpened(newer, 5 << 20))
    assert not log.offends(OpenSession(KEY), OPENED)
    assert log.offends(OpenSession(older), SessionOpened(older, 3 << 20))
