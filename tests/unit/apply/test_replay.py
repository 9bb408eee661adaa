"""Offline replay of a log through a state machine."""

import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import msgspec
import pytest

from replog.apply.applier import Applier
from replog.apply.execution.interrupts import defer_interrupts, repeat_interrupts
from replog.apply.limits import OFFSET_BITS
from replog.apply.metadata import Meta, begin_new_timeline, write_meta
from replog.apply.offline_replay import replay
from replog.apply.outcomes import SessionGone
from replog.apply.sessions.session_table import SessionOptions
from replog.apply.submission_format import Commands, OpenSession, Submission
from replog.errors import Refused
from replog.paxos.ballot import Slot
from replog.paxos.values import NO_OP, Batch, encode_value
from replog.state_machine import Command, State
from replog.storage.state.memory_store import MemoryStateStore
from replog.wire.client_messages import SubmissionRefused, Submit, admit

from .harness import KEY, Machine, Run


def slot_of(submission: Submission) -> bytes:
    return encode_value(Batch(0, [msgspec.msgpack.encode(submission)]))


def run_under(options: SessionOptions, values: list[bytes]) -> Applier:
    applier = Applier(
        Machine(lambda state, command: state.put(command.payload, b"") or b""), MemoryStateStore(), options
    )
    for slot, value in enumerate(values, 1):
        applier.apply(Slot(slot), value)
    return applier


def test_a_replay_uses_the_session_settings_in_the_log() -> None:
    """A replay uses the session settings in the log, not the configured ones.

    The settings decide which sessions exist, and so which commands ran. Other settings would silently produce another
    state.
    """
    first, second = KEY, b"s" * len(KEY)
    told = run_under(SessionOptions(sessions_max=1), []).settings_to_propose()
    values = [encode_value(Batch(0, [told])), slot_of(OpenSession(first)), slot_of(OpenSession(second))]
    values.append(slot_of(Commands(2 << OFFSET_BITS, 1, 1, [b"a"], first)))  # this session has been evicted
    runs = [run_under(SessionOptions(sessions_max=most), values) for most in (1, 10_000)]
    assert [run.counters.commands_applied for run in runs] == [0, 0]
    assert len({run.digest for run in runs}) == 1
    assert [bool(run.settings_to_propose()) for run in runs] == [False, True]


def test_non_default_settings_of_an_older_state_are_logged_once() -> None:
    """A state from an older release stores no session settings, so non-default ones are logged once.

    Otherwise a replay would always use the defaults.
    """
    changed, usual = SessionOptions(sessions_max=1), SessionOptions()
    store = MemoryStateStore()
    write_meta(store, Meta(Slot(1)))
    store.begin_flush(Slot(1))
    store.flush()
    store.end_flush()
    machine = Machine(lambda _state, _command: b"")
    assert not Applier(machine, store, usual).settings_to_propose()
    applier = Applier(machine, store, changed)
    for slot in (2, 3):  # the entry stays pending across restarts
        applier.apply(Slot(slot), NO_OP)
        assert applier.begin_flush()
        applier.flush()
        applier.end_flush()
        applier = Applier(machine, store, changed)
        assert applier.settings_to_propose()
    applier.apply(Slot(4), encode_value(Batch(0, [applier.settings_to_propose()])))
    assert not applier.settings_to_propose()


def test_a_client_cannot_submit_session_settings() -> None:
    told = run_under(SessionOptions(sessions_max=1), []).settings_to_propose()
    assert isinstance(admit(Submit(0, told, bytes(16))), SubmissionRefused)


def test_a_replay_counts_and_reports_failed_commands() -> None:
    """The failure count is the only sign that the operator named the wrong version of the state machine."""

    def apply(_state: State, command: Command) -> bytes:
        if command.payload != b"a":
            raise ValueError("no such command")
        return b""

    session = 1 << OFFSET_BITS
    values = [slot_of(OpenSession(KEY)), slot_of(Commands(session, 1, 1, [b"a"], KEY))]
    values += [slot_of(Commands(session, 2, 1, [b"a", b"b", b"c"], KEY))]
    slots = [(Slot(slot), value) for slot, value in enumerate(values, 1)]
    replayed = replay(Applier(Machine(apply), MemoryStateStore()), slots)
    assert str(replayed) == (
        "2 of 4 commands failed in the state machine, the first in slot 3: ValueError: no such command"
    )
    assert replayed.is_doubtful
    assert not replay(Applier(Machine(apply), MemoryStateStore()), slots[:2]).is_doubtful


def test_a_keyboard_interrupt_is_deferred_and_fails_no_command() -> None:
    """Ctrl-C during a command is deferred. If it failed the command, the restore would lose an acknowledged write."""
    is_struck = False

    def apply(state: State, command: Command) -> bytes:
        nonlocal is_struck
        if command.payload == b"b" and not is_struck:
            is_struck = True
            signal.raise_signal(signal.SIGINT)
        state.put(command.payload, b"done")
        return b""

    session = 1 << OFFSET_BITS
    values = [slot_of(OpenSession(KEY))]
    values += [slot_of(Commands(session, number, 1, [payload], KEY)) for number, payload in enumerate((b"a", b"b"), 1)]
    applier = Applier(Machine(apply), store := MemoryStateStore())
    before = signal.getsignal(signal.SIGINT)
    with pytest.raises(KeyboardInterrupt):
        replay(applier, [(Slot(slot), value) for slot, value in enumerate(values, 1)])
    assert signal.getsignal(signal.SIGINT) is before
    assert [key for key, _ in store.scan(b"", None)] == [b"a", b"b"]
    assert applier.counters.commands_failed == 0


def test_a_swallowed_keyboard_interrupt_is_raised_again() -> None:
    """``repeat_interrupts`` raises a swallowed ``KeyboardInterrupt`` again, and raises nothing if there was none."""
    with repeat_interrupts():
        pass
    with pytest.raises(KeyboardInterrupt), repeat_interrupts(), suppress(KeyboardInterrupt):
        signal.raise_signal(signal.SIGINT)


def test_a_non_main_thread_does_not_change_the_signal_handler() -> None:
    """Only the main thread can set a signal handler or receive an interrupt, so other threads change nothing."""
    with ThreadPoolExecutor(1) as pool:
        inside = pool.submit(defer_interrupts()(signal.getsignal), signal.SIGINT).result()
    assert inside is signal.getsignal(signal.SIGINT)


def three_puts() -> list[tuple[Slot, bytes]]:
    """Return a slot that opens a session and three slots with one command each. Slot n is stamped n seconds."""
    puts = [Commands(1 << OFFSET_BITS, number, 1, [b"%d" % number], KEY) for number in (1, 2, 3)]
    numbered = enumerate([OpenSession(KEY), *puts], 1)
    return [(Slot(slot), encode_value(Batch(1000 * slot, [msgspec.msgpack.encode(one)]))) for slot, one in numbered]


@pytest.mark.parametrize(("through", "until_ms", "last"), [(2, None, 2), (None, 3000, 3), (None, 2999, 2)])
def test_a_replay_stops_at_the_target_slot_or_time(through: Slot | None, until_ms: int | None, last: int) -> None:
    """Both limits are inclusive, and the replayed slots are durable."""
    applier = run_under(SessionOptions(), [])
    replay(applier, three_puts(), through=through, until_ms=until_ms)
    assert applier.durable_through == last


def test_a_replay_stops_at_the_first_digest_mismatch(monkeypatch: pytest.MonkeyPatch) -> None:
    """A replay stops at the first digest that differs. Until then, it flushes whenever too many keys are unflushed."""
    monkeypatch.setattr("replog.apply.offline_replay.UNFLUSHED_KEYS_MAX", 1)
    theirs = run_under(SessionOptions(), [value for _, value in three_puts()[:3]]).digest.hex()
    assert replay(run_under(SessionOptions(), []), three_puts(), digests={Slot(3): theirs}).compared_through == 3
    applier = run_under(SessionOptions(), [])
    with pytest.raises(Refused, match="after slot 4 the replayed state differs"):
        replay(applier, three_puts(), digests={Slot(4): theirs})
    assert applier.durable_through == 3


def test_restoring_an_empty_state_is_refused() -> None:
    """Restoring an empty state is refused, because the result would look like a restored cluster but have no data."""
    with pytest.raises(Refused, match="nothing to restore"):
        begin_new_timeline(MemoryStateStore(), bytes(16))


def test_a_restored_session_answers_retries_but_runs_no_new_commands() -> None:
    """A restored cluster answers an old session's retry from the cache, but runs none of its later commands.

    The old cluster may have run those commands after the backup.
    """
    run = Run(lambda _state, command: command.payload)
    run(b"a")
    run.flush()
    begin_new_timeline(run.store, bytes(16))
    run.applier, run.sequence = Applier(Machine(lambda _state, _command: b"again"), run.store), 1
    assert run(b"a") == [b"a"]
    assert run.slot(msgspec.msgpack.encode(Commands(run.session, 2, 2, [b"b"], KEY))) == [SessionGone(run.session)]
