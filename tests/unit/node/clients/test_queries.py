"""A failing query becomes its own error reply, and leaves nothing behind in the node."""

import decimal
import sys
import threading

import pytest

from replog.apply.applier import Applier
from replog.apply.execution.fixed_stack import call_with_moved_limit
from replog.node.clients.queries import answer_query
from replog.state_machine import StateView
from replog.storage.state.memory_store import MemoryStateStore
from tests.unit.apply.harness import Machine


class ChangesInterpreterSettings(Machine):
    """A state machine whose query changes the interpreter's recursion limit and decimal precision."""

    def __init__(self) -> None:
        super().__init__(lambda state, command: b"")

    def query(self, view: StateView, request: bytes) -> bytes:
        decimal.getcontext().prec = 2
        for limit in range(1, 1_000):
            try:
                sys.setrecursionlimit(limit)
                break
            except RecursionError:
                pass
        if request == b"fail":
            raise ValueError("as asked")
        return b"done"


@pytest.mark.parametrize(("request_", "answer"), [(b"", b"done"), (b"fail", b"ValueError: as asked")])
def test_a_query_restores_the_recursion_limit(request_: bytes, answer: bytes) -> None:
    """The node restores the recursion limit after a query, because a tiny limit would crash the event loop."""
    applier = Applier(ChangesInterpreterSettings(), MemoryStateStore())
    before = sys.getrecursionlimit(), decimal.getcontext().prec
    try:
        assert answer_query(applier, request_) == (answer, request_ == b"fail")
        assert (sys.getrecursionlimit(), decimal.getcontext().prec) == before
    finally:
        sys.setrecursionlimit(before[0])


@pytest.mark.slow
def test_a_query_does_not_reset_the_recursion_limit_of_another_replicas_command() -> None:
    is_querying, is_applying, is_answered = threading.Event(), threading.Event(), threading.Event()

    class Slow(ChangesInterpreterSettings):
        def query(self, view: StateView, request: bytes) -> bytes:
            is_querying.set()
            is_applying.wait(0.2)  # the command may also wait for this query
            return b""

    def ask() -> None:
        answer_query(Applier(Slow(), MemoryStateStore()), b"")
        is_answered.set()

    def command() -> tuple[int, int]:
        before = sys.getrecursionlimit()
        is_applying.set()
        assert is_answered.wait(60)
        return before, sys.getrecursionlimit()

    threading.Thread(target=ask, daemon=True).start()
    assert is_querying.wait(60)
    before, after = call_with_moved_limit(command)
    assert after == before
