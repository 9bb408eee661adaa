"""The sandbox enforces a cluster's size limit, checks invariants after each timer, and stops endless timers."""

from __future__ import annotations

from datetime import timedelta

import pytest

import replog
from replog.testing import InvariantViolated, Sandbox

NOW = timedelta(0)
SECOND = timedelta(seconds=1)


class Timed(replog.Service):
    total = replog.Table[None, int]()

    @replog.command
    def add(self, amount: int, padding: bytes = b"") -> None:
        self.total[None] = self.get() + amount

    @replog.query
    def get(self, padding: bytes = b"") -> int:
        return self.total.get(None, 0)

    @replog.command
    def borrow(self, delay: timedelta) -> None:
        self.after(delay, self.add, -1)
        self.after(delay, self.repay)

    @replog.command
    def repay(self) -> None:
        self.add(1)

    @replog.invariant
    def is_covered(self) -> bool:
        return self.get() >= 0


def test_a_request_above_the_default_size_limit_is_refused() -> None:
    sandbox, large = Sandbox(Timed()), bytes(2**20)
    with pytest.raises(replog.CommandTooLarge):
        sandbox.call(Timed.add, 1, large)
    with pytest.raises(replog.CommandTooLarge):
        sandbox.call(Timed.get, large)
    assert sandbox.call(Timed.get, bytes(900_000)) == 0


def test_the_size_limit_can_be_raised_as_on_a_cluster() -> None:
    sandbox, large = Sandbox(Timed(), command_bytes_max=2**21), bytes(2**20)
    sandbox.call(Timed.add, 1, large)
    assert sandbox.call(Timed.get, large) == 1


def test_invariants_are_checked_between_timers_that_are_due_together() -> None:
    sandbox = Sandbox(Timed())
    sandbox.call(Timed.borrow, SECOND)
    with pytest.raises(InvariantViolated):
        sandbox.advance(SECOND)
    assert sandbox.call(Timed.get) == 0


def test_invariants_are_checked_after_timers_that_run_before_a_command() -> None:
    sandbox = Sandbox(Timed())
    sandbox.call(Timed.borrow, NOW)
    with pytest.raises(InvariantViolated):
        sandbox.call(Timed.add, 5)
