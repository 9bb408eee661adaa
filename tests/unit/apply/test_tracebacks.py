"""A failed command or query is logged with its location, without its data, and at a limited rate."""

import sys
import weakref
from typing import Any

import pytest

from replog.apply.applier import Applier
from replog.apply.execution.traceback_log import (
    TRACEBACK_LINES_MAX,
    TRACEBACK_WINDOW_S,
    TRACEBACKS_PER_WINDOW_MAX,
    TracebackLog,
)
from replog.node.clients.queries import answer_query
from replog.paxos.ballot import Slot
from replog.state_machine import Command, State
from replog.storage.state.memory_store import MemoryStateStore
from tests.unit.node.clients.test_queries import ChangesInterpreterSettings

from .harness import Apply, Machine, Run


class Logged(Run):
    """Runs commands on a leader, and collects its log."""

    def __init__(self, apply: Apply) -> None:
        super().__init__(apply)
        self.events: list[dict[str, Any]] = []
        self.now_s = 0.0
        self.leader_since: Slot | None = Slot(1)
        self.tracebacks = TracebackLog(self, lambda: self.now_s, lambda: self.leader_since)
        self.applier = Applier(Machine(apply), self.store, tracebacks=self.tracebacks)

    def warning(self, event: str, **fields: Any) -> None:
        self.events.append({"event": event, **fields})


def look_up(key: bytes) -> bytes:
    return dict[bytes, bytes]()[key]


def withdraw(state: State, command: Command) -> bytes:
    if command.payload == b"ok":
        return b""
    try:
        return look_up(command.payload)
    except KeyError as error:
        raise ValueError(command.payload) from error


def frame(function: Any, line: int) -> str:
    code = function.__code__
    return f'  File "{code.co_filename}", line {code.co_firstlineno + line}, in {function.__name__}'


def test_the_event_has_every_frame_and_cause_and_no_payload() -> None:
    run = Logged(withdraw)
    assert run(b"ok", b"secret") == [b"", "ValueError: b'secret'"]
    stack = [
        "Traceback (most recent call last):",
        frame(withdraw, 4),
        frame(look_up, 1),
        "KeyError",
        "",
        "The above exception was the direct cause of the following exception:",
        "",
        "Traceback (most recent call last):",
        frame(Machine.apply, 1),
        frame(withdraw, 6),
        "ValueError",
    ]
    fields = {"slot": 2, "offset": 1, "error": "ValueError", "suppressed": 0, "stack": "\n".join(stack)}
    assert run.events == [{"event": "apply_failed", **fields}]


@pytest.mark.parametrize(("how", "is_shown"), [(b"context", True), (b"group", True), (b"from None", False)])
def test_a_context_and_a_group_member_are_shown_unless_suppressed(how: bytes, is_shown: bool) -> None:
    def apply(state: State, command: Command) -> bytes:
        try:
            return look_up(b"")
        except KeyError as error:
            if how == b"context":
                raise ValueError  # noqa: B904
            if how == b"group":
                raise ExceptionGroup("", [error]) from None
            raise ValueError from None

    run = Logged(apply)
    run(b"")
    assert (frame(look_up, 1) in run.events[0]["stack"]) == is_shown


@pytest.mark.parametrize("leader_since", [None, Slot(3)], ids=["follower", "replay"])
def test_only_the_proposing_leader_logs_and_the_outcome_is_the_same(leader_since: Slot | None) -> None:
    leader, other = Logged(withdraw), Logged(withdraw)
    other.leader_since = leader_since
    assert leader(b"a", b"ok") == other(b"a", b"ok")
    assert leader.applier.digest == other.applier.digest
    assert (len(leader.events), other.events) == (1, [])


def test_a_repeated_traceback_is_counted_and_logged_again_in_the_next_window() -> None:
    run = Logged(withdraw)
    run(*[b"%d" % number for number in range(100)])
    run.now_s = TRACEBACK_WINDOW_S - 1
    run(b"a")
    run.now_s = TRACEBACK_WINDOW_S
    run(b"a")
    assert [event["suppressed"] for event in run.events] == [0, 100]


def test_distinct_tracebacks_are_limited_too() -> None:
    def apply(state: State, command: Command) -> bytes:
        raise type(command.payload.decode(), (Exception,), {})

    run = Logged(apply)
    run(*[b"Error%d" % number for number in range(50)])
    assert [event["error"] for event in run.events] == [f"Error{n}" for n in range(TRACEBACKS_PER_WINDOW_MAX)]


def test_endless_recursion_is_logged_once_and_briefly() -> None:
    """The applier runs a command twice after a ``RecursionError``, but logs only one shortened traceback."""

    def ping(state: State, command: Command) -> bytes:
        return pong(state, command)

    def pong(state: State, command: Command) -> bytes:
        return ping(state, command)

    run = Logged(ping)
    run(b"")
    run.now_s = TRACEBACK_WINDOW_S
    run(b"")
    assert [(event["error"], event["suppressed"]) for event in run.events] == [("RecursionError", 0)] * 2
    assert len(run.events[0]["stack"].splitlines()) == TRACEBACK_LINES_MAX + 3


def test_a_frame_that_repeats_is_shown_once_with_its_count() -> None:
    def descend(depth: int) -> bytes:
        return descend(depth - 1) if depth else look_up(b"")

    run = Logged(lambda _state, _command: descend(9))
    run(b"")
    assert f"{frame(descend, 1)}\n  [Previous line repeated 9 more times]\n" in run.events[0]["stack"]


def test_capturing_runs_no_user_code_and_keeps_no_frame() -> None:
    """Only the leader captures tracebacks, so running user code or keeping a frame could make its state diverge."""
    accessed: list[str] = []
    references: list[weakref.ref[Any]] = []

    class Watching(Exception):
        def __getattribute__(self, name: str) -> Any:
            accessed.append(name)
            return super().__getattribute__(name)

    def apply(state: State, command: Command) -> bytes:
        if references:
            return b"kept" if references[0]() else b"released"
        local = Watching()
        references.append(weakref.ref(local))
        raise Watching

    run = Logged(apply)
    assert run(b"", b"")[1] == b"released"
    assert (len(run.events), accessed) == (1, [])


def test_an_exception_that_is_its_own_cause_is_logged_once() -> None:
    def apply(state: State, command: Command) -> bytes:
        error = ValueError()
        raise error from error

    run = Logged(apply)
    run(b"")
    assert run.events[0]["stack"].count("ValueError") == 1


def test_a_follower_logs_its_failed_query_even_with_no_stack_left() -> None:
    run = Logged(withdraw)
    run.leader_since = None
    applier = Applier(ChangesInterpreterSettings(), MemoryStateStore(), tracebacks=run.tracebacks)
    limit = sys.getrecursionlimit()
    try:
        for _ in range(2):
            assert answer_query(applier, b"fail") == (b"ValueError: as asked", True)
    finally:
        sys.setrecursionlimit(limit)
    (event,) = run.events
    assert event["event"] == "query_failed"
    assert event["stack"].splitlines()[1].endswith(", in query")
    assert "as asked" not in str(event)
