"""A plain state machine has long queries only if its own class opts in."""

import pytest

import replog
from replog.apply.machine_wrapper import MachineWrapper
from replog.node.clients.queries import answer_query, resume_query
from tests.unit.node.drivers import DrivenNode, Drivers

from .long_query_kit import ROWS, make_every_slice_short


class Sums(replog.StateMachine):
    long_queries = True

    def apply(self, state: replog.State, command: replog.Command) -> bytes:
        for number in range(ROWS):
            state.put(b"%d" % number, command.payload)
        return b""

    def query(self, view: replog.StateView, request: bytes) -> bytes:
        return b"%d %r" % (sum(int(value) for _, value in view.scan()), getattr(view, "long_queries", False))


class Delegating(replog.StateMachine):
    apply, query = Sums().apply, Sums().query

    def __getattr__(self, name: str) -> object:
        return getattr(Sums, name)


def subclass(**attributes: object) -> Sums:
    return type("Subclass", (Sums,), attributes)()


def fill(node: DrivenNode, value: bytes) -> None:
    node.submit(value)
    node.turn()
    while node.driver.is_due:
        node.turn()


@pytest.fixture
def node(machine: replog.StateMachine, monkeypatch: pytest.MonkeyPatch) -> DrivenNode:
    make_every_slice_short(monkeypatch)
    leader = Drivers(1, lambda _clock: machine).leader()
    fill(leader, b"1")
    return leader


@pytest.mark.parametrize("machine", [Sums(), subclass(long_queries=True), MachineWrapper(Sums())])
def test_a_class_that_opts_in_is_paused_and_reads_a_snapshot(node: DrivenNode) -> None:
    applier = node.driver.applier
    assert answer_query(applier, b"sum") is None
    applier.queries.long.begin(1, b"sum")
    assert resume_query(applier, 1, b"") is None
    fill(node, b"2")
    while (answered := resume_query(applier, 1, b"")) is None:
        pass
    assert answered == (b"%d True" % ROWS, False)
    assert applier.query(b"sum") == b"%d True" % (2 * ROWS)


@pytest.mark.parametrize(
    "machine",
    [subclass(), MachineWrapper(subclass()), Delegating(), subclass(long_queries=1), subclass(long_queries=Sums.query)],
    ids=["subclass", "wrapped subclass", "delegating class", "counter", "method"],
)
def test_any_other_class_is_never_interrupted(node: DrivenNode) -> None:
    assert answer_query(node.driver.applier, b"sum") == (b"%d False" % ROWS, False)
