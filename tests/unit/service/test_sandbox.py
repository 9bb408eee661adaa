"""The sandbox enforces a cluster's size limit, checks invariants after each timer, and stops endless timers."""

from __future__ import annotations

from datetime import timedelta
from decimal import ROUND_HALF_UP, Decimal, localcontext
from typing import Any

import pytest

import replog
from replog.node.clients.queries import ANSWER_BYTES_MAX
from replog.testing import InvariantViolated, Sandbox, TimerLoop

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


class Chains(replog.Service):
    done = replog.Table[int, bool]()

    @replog.command
    def count_down(self, left: int, chain: int = 0, delay: timedelta = NOW) -> None:
        if left:
            self.after(delay, self.count_down, left - 1, chain, delay)
        else:
            self.done[chain] = True

    @replog.command
    def fan_out(self, chains: int, length: int, delay: timedelta = NOW) -> None:
        for chain in range(chains):
            self.after(delay, self.count_down, length, chain)

    @replog.command
    def fan_out_later(self, chains: int) -> None:
        self.after(SECOND, self.fan_out, chains, 0)

    @replog.command
    def split(self, number: int) -> None:
        self.after(NOW, self.split, 2 * number)
        self.after(NOW, self.split, 2 * number + 1)

    @replog.query
    def finished(self) -> int:
        return len(self.done)


@pytest.mark.slow
@pytest.mark.parametrize(("method", "argument"), [(Chains.count_down, -1), (Chains.split, 1)])
def test_timers_that_never_stop_setting_timers_without_a_delay_are_an_error(method: Any, argument: int) -> None:
    sandbox = Sandbox(Chains(), timer_chain_max=100)
    sandbox.call(method, argument)
    with pytest.raises(TimerLoop, match=method.__name__):
        sandbox.advance(SECOND)


@pytest.mark.slow
def test_the_limit_on_chains_allows_many_timers_at_once_and_any_number_with_a_delay() -> None:
    sandbox = Sandbox(Chains(), timer_chain_max=100)
    sandbox.call(Chains.fan_out, 2500, 1, SECOND)
    sandbox.advance(SECOND)
    sandbox.call(Chains.fan_out_later, 2500)
    sandbox.advance(SECOND)
    sandbox.call(Chains.count_down, 300, -1, SECOND)
    sandbox.advance(300 * SECOND)
    assert sandbox.call(Chains.finished) == 2501


@pytest.mark.slow
def test_a_long_chain_of_timers_runs_to_its_end() -> None:
    sandbox = Sandbox(Chains())
    sandbox.call(Chains.count_down, 12_000)
    sandbox.advance(NOW)
    assert sandbox.call(Chains.finished) == 1


def test_queries_and_checks_do_not_see_the_decimal_context_of_their_caller() -> None:
    def cents(amount: Decimal) -> Decimal:
        return amount.quantize(Decimal("0.01"))

    class Prices(replog.Service):
        prices = replog.Table[int, Decimal]()
        by_cents = prices.index(cents)

        @replog.command
        def put(self, price: Decimal) -> Decimal:
            self.prices[1] = price
            return cents(price)

        @replog.query
        def rounded(self) -> Decimal:
            return cents(self.prices[1])

        @replog.invariant
        def is_indexed(self) -> bool:
            return all(any(self.by_cents.find(cents(price))) for price in self.prices.values())

    prices = Prices()
    with localcontext(rounding=ROUND_HALF_UP):
        sandbox = Sandbox(prices)
        assert sandbox.call(Prices.put, Decimal("0.125")) == sandbox.call(Prices.rounded) == Decimal("0.12")
        sandbox.restart()


@pytest.mark.slow
def test_the_reply_to_a_query_has_the_limit_of_a_node() -> None:
    class Export(replog.Service):
        @replog.query
        def everything(self) -> bytes:
            return bytes(ANSWER_BYTES_MAX)

    with pytest.raises(replog.CommandFailed, match="at most"):
        Sandbox(Export()).call(Export.everything)
