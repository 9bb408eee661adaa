"""Applying a slot in several steps gives the same results as applying it at once."""

import decimal
import itertools
import sys
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from pathlib import Path
from unittest import mock

import msgspec
import pytest

from replog.apply.applier import Applier
from replog.apply.execution.command_loop import CommandLoop
from replog.apply.limits import OFFSET_BITS
from replog.apply.outcomes import SessionOpened
from replog.apply.submission_format import CloseSession, Commands, OpenSession
from replog.paxos.ballot import Slot
from replog.paxos.values import Batch, encode_value
from replog.state_machine import Command, State, StateView

from .harness import KEY, Machine, Run, new_store
from .replica_pair import Replicas


class Counter(Machine):
    """Counts each payload. The payload ``fail`` writes a row and then raises."""

    def __init__(self) -> None:
        super().__init__(self._count)
        self.kept: list[State] = []

    def _count(self, state: State, command: Command) -> bytes:
        self.kept.append(state)
        if command.payload == b"fail":
            state.put(b"gone", b"1")
            raise ValueError("as asked")
        count = int(state.get(command.payload, b"0")) + 1
        state.put(command.payload, b"%d" % count)
        return b"%d" % count

    def query(self, view: StateView, request: bytes) -> bytes:
        return view.get(request, b"")


Submitted = Commands | OpenSession | CloseSession | bytes


def encoded(submissions: Sequence[Submitted]) -> bytes:
    return encode_value(
        Batch(0, [one if isinstance(one, bytes) else msgspec.msgpack.encode(one) for one in submissions])
    )


PAYLOADS = [b"fail" if number % 7 == 0 else b"%d" % (number % 5) for number in range(100)]


def begin_slot(applier: Applier) -> None:
    """Begin a slot with 100 commands of one session, without running any of them."""
    applier._time_slice.step_max = 8
    ((_, opened, _),) = applier.apply(Slot(1), encoded([OpenSession(KEY)]))
    assert isinstance(opened, SessionOpened)
    halves: list[Commands | OpenSession] = [
        Commands(opened.session, 1, 1, PAYLOADS[:50], KEY),
        Commands(opened.session, 51, 1, PAYLOADS[50:], KEY),
    ]
    applier.begin(Slot(2), encoded(halves))


def run_in_steps(applier: Applier, is_over: Callable[[], bool], between: Callable[[], None]) -> tuple[int, object]:
    steps = 1
    while (outcomes := applier.run(is_over)) is None:
        steps += 1
        between()
    return steps, outcomes


@pytest.mark.parametrize("kind", ["memory", "lmdb"])
def test_a_slot_applied_in_steps_matches_one_applied_at_once(kind: str, tmp_path: Path) -> None:
    """A slot run in steps has the same outcomes, digest and state as one run at once. No flush starts between steps."""
    whole, pieces = (Applier(Counter(), new_store(kind, tmp_path / name)) for name in ("whole", "pieces"))
    for applier in (whole, pieces):
        begin_slot(applier)
    at_once = run_in_steps(whole, lambda: False, lambda: None)

    def between() -> None:
        assert pieces.is_inside_slot
        assert pieces.applied_through == 1
        assert pieces.begin_flush() is False
        with pytest.raises(AssertionError):
            pieces.query(b"1")

    in_steps = run_in_steps(pieces, lambda: True, between)
    assert at_once[0] == 1
    assert in_steps[0] > 10
    assert in_steps[1] == at_once[1]
    assert pieces.digest == whole.digest
    assert (pieces.applied_through, pieces.counters.commands_failed) == (2, whole.counters.commands_failed)
    assert pieces.query(b"1") == whole.query(b"1")
    assert pieces.begin_flush()


VARIABLE = ContextVar("VARIABLE", default="unset")
LEFT_BEHIND: dict[bytes, Callable[[], object]] = {
    b"precision": lambda: setattr(decimal.getcontext(), "prec", 4),
    b"rounded": lambda: decimal.Decimal(1) / 3,
    b"variable": lambda: VARIABLE.set("set"),
    b"deeper": lambda: sys.setrecursionlimit(20_000),
    b"less deep": lambda: sys.setrecursionlimit(300),
    b"hardly any depth": lambda: set_lowest_recursion_limit(),
    b"long numbers": lambda: sys.set_int_max_str_digits(0),
    b"long numbers, and fails": lambda: int(f"{sys.set_int_max_str_digits(0)}"),
    b"hardly any depth, and fails": lambda: int(f"{set_lowest_recursion_limit()}"),
}


def deepest(level: int = 0) -> int:
    try:
        return deepest(level + 1)
    except RecursionError:
        return level


def set_lowest_recursion_limit(limit: int = 1) -> None:
    """Set the lowest recursion limit that Python accepts here, which leaves no room for nested calls."""
    while True:
        try:
            return sys.setrecursionlimit(limit)
        except RecursionError:
            limit += 1


def change_or_report_settings(state: State, command: Command) -> bytes:
    """Change an interpreter setting if the payload names one. Otherwise reply with the settings that are visible."""
    next(state.scan(), None)
    if command.payload in LEFT_BEHIND:
        LEFT_BEHIND[command.payload]()
        return b""
    context = decimal.getcontext()
    was_rounded = context.flags[decimal.Inexact]
    digits = sys.get_int_max_str_digits()
    return f"{deepest()} {decimal.Decimal(1) / 3} {was_rounded} {VARIABLE.get()} {digits}".encode()


@pytest.mark.slow
@pytest.mark.parametrize("left", LEFT_BEHIND)
def test_interpreter_state_does_not_leak_between_commands(left: bytes) -> None:
    """Otherwise a reply would depend on where the clock interrupted the slot, and replicas would diverge."""
    clean, *_ = Run(change_or_report_settings)(b"look")
    for count in (0, 1, 40):
        together = Run(change_or_report_settings)(*[b"look"] * count, left, b"look", left, left, b"look")
        assert {reply for reply in together if isinstance(reply, bytes) and reply} == {clean}


class Unsettling(Counter):
    def apply(self, state: State, command: Command) -> bytes:
        return change_or_report_settings(state, command)


@pytest.mark.parametrize("left", LEFT_BEHIND)
def test_interpreter_state_does_not_leak_between_a_leaders_commands(left: bytes) -> None:
    replicas = Replicas(Unsettling())
    messages = replicas.run(replicas.commands(b"look", left, b"look"))
    before, _, after = (reply for message in messages for reply in message.replies)
    assert after == before


def test_a_decimal_does_not_end_a_leaders_step() -> None:
    """Each step costs about a third of a small command's time."""

    def step_count(payload: bytes) -> int:
        replicas = Replicas(Unsettling())
        with mock.patch.object(CommandLoop, "enter", autospec=True, side_effect=CommandLoop.enter) as enter:
            replicas.run(replicas.commands(*[payload] * 10))
        return enter.call_count

    assert step_count(b"rounded") == 2  # the leader's new loop enters a context too
    assert step_count(b"deeper") > 10


def test_a_leaked_state_is_unusable_between_steps() -> None:
    """A leaked ``State`` fails between steps as it does between slots, because such an access is not in the log."""
    machine = Counter()
    applier = Applier(machine, new_store("memory", Path()))
    begin_slot(applier)

    def between() -> None:
        with pytest.raises(RuntimeError, match="do not keep it"):
            machine.kept[0].put(b"k", b"v")

    assert run_in_steps(applier, lambda: True, between)[0] > 10


ONE_BY_ONE = [Commands(1 << OFFSET_BITS, number, 1, [b"%d" % (number % 5)], KEY) for number in range(1, 65)]


@pytest.mark.parametrize(
    ("what", "count"),
    [
        (ONE_BY_ONE[:1] * 64, 64),
        ([Commands(1 << OFFSET_BITS, 1, 1, [b""] * 64, KEY)], 64),
        ([Commands(1 << OFFSET_BITS, 99, 1, [b""], KEY)] * 64, 64),
        ([OpenSession(KEY), CloseSession(1 << OFFSET_BITS, KEY)] * 32, 64),
        ([b"?"] * 64, 0),
    ],
    ids=["has run", "all of it at once", "too early", "opened and closed", "no submissions"],
)
def test_a_slot_that_runs_no_command_is_still_interruptible(what: list[Submitted], count: int) -> None:
    """One client can fill a slot with submissions that run no command. Such a slot must not block every replica."""
    whole, pieces = (Applier(Counter(), new_store("memory", Path())) for _ in range(2))
    for applier in (whole, pieces):
        applier.apply(Slot(1), encoded([OpenSession(KEY)]))
        applier.apply(Slot(2), encoded(ONE_BY_ONE))
        applier.begin(Slot(3), encoded(what))
    _, told_at_once = run_in_steps(whole, lambda: False, lambda: None)
    steps, told = run_in_steps(pieces, lambda: True, lambda: None)
    assert steps >= 30
    assert told == told_at_once
    assert isinstance(told, list)
    assert len(told) == count
    assert pieces.digest == whole.digest


def test_the_clock_is_checked_more_often_after_slow_commands() -> None:
    """The applier checks the clock after every command while time is short, and otherwise doubles the step.

    So a slot with many slow commands blocks the node for only one of them at a time.
    """
    machine = Counter()
    applier = Applier(machine, new_store("memory", Path()))
    begin_slot(applier)
    applier._time_slice.step_max = 32
    looked_at: list[int] = []

    def is_over() -> bool:
        looked_at.append(len(machine.kept))
        return len(looked_at) < 4

    run_in_steps(applier, is_over, lambda: None)
    steps = [second - first for first, second in itertools.pairwise(looked_at)]
    assert steps[:3] == [1, 1, 1]
    assert steps[3:6] == [2, 4, 8]
    assert max(steps) <= 32


def test_at_most_eight_commands_run_between_two_clock_checks() -> None:
    """Slow commands may follow any number of quick ones, and eight of 0.02 s stay below the election timeout."""
    machine = Counter()
    applier = Applier(machine, new_store("memory", Path()))
    applier.apply(Slot(1), encoded([OpenSession(KEY)]))
    applier.begin(Slot(2), encoded([Commands(1 << OFFSET_BITS, 1, 1, [b"a"] * 200, KEY)]))
    looked_at = [0]
    applier.run(lambda: bool(looked_at.append(len(machine.kept))))
    assert max(second - first for first, second in itertools.pairwise([*looked_at, 200])) == 8


def test_the_counters_show_progress_within_a_slot_and_never_go_down() -> None:
    applier = Applier(Counter(), new_store("memory", Path()))
    begin_slot(applier)
    seen = [applier.counters.counts()]
    run_in_steps(applier, lambda: True, lambda: seen.append(applier.counters.counts()))
    for before, after in itertools.pairwise([*seen, applier.counters.counts()]):
        assert before != after
        assert all(before[name] <= after[name] for name in before)
