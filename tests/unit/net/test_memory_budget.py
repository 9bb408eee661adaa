"""The shared memory budget of connections evicts the largest user first, and stalled users when others wait."""

from replog.net.memory_budget import MemoryBudget


class FakeConnection:
    """A fake connection with only the attributes that ``MemoryBudget`` uses."""

    def __init__(self, budget: MemoryBudget) -> None:
        self.budget = budget
        self.bytes_sent = self.bytes_received = 0
        self.is_closed = False

    def hold(self, held_bytes: int) -> None:
        self.budget.hold(self, held_bytes)

    def close(self) -> None:
        self.is_closed = True
        self.budget.forget(self)


def test_an_exceeded_budget_closes_the_largest_connection() -> None:
    """An exceeded budget closes the largest connection, not the newest, and frees its bytes."""
    budget = MemoryBudget(100)
    small, large, newest = (FakeConnection(budget) for _ in range(3))
    small.hold(20)
    large.hold(70)
    newest.hold(30)
    assert (small.is_closed, large.is_closed, newest.is_closed) == (False, True, False)
    assert (budget.held_bytes, budget.links_closed) == (50, 1)


def test_only_the_growing_connection_is_closed_if_it_is_the_largest() -> None:
    """If the growing connection is the largest, the budget closes only that one."""
    budget = MemoryBudget(100)
    first, second = FakeConnection(budget), FakeConnection(budget)
    first.hold(40)
    second.hold(61)
    assert (first.is_closed, second.is_closed, budget.held_bytes) == (False, True, 40)


def test_a_single_connection_may_exceed_the_budget() -> None:
    """A single connection may exceed the budget, because its large reply harms no other connection."""
    budget = MemoryBudget(100)
    only = FakeConnection(budget)
    only.hold(500)
    assert not only.is_closed
    only.hold(0)
    assert budget.held_bytes == 0
    assert not budget._shares


def test_a_stalled_connection_is_closed_only_under_memory_pressure() -> None:
    """The budget closes a stalled connection only when memory is tight. A slow one that makes progress stays open."""
    budget = MemoryBudget(100)
    standing, taking = FakeConnection(budget), FakeConnection(budget)
    standing.hold(30)
    taking.hold(20)
    budget.enforce()
    budget.enforce()
    assert not standing.is_closed
    taking.hold(25)
    budget.enforce()
    taking.bytes_sent += 1
    budget.enforce()
    assert (standing.is_closed, taking.is_closed) == (True, False)
