"""A state machine computes with the ``decimal`` settings in which it was created."""

import decimal
from datetime import timedelta
from decimal import ROUND_DOWN, ROUND_HALF_UP, Decimal, localcontext

import pytest

import replog
from replog.apply.deploys.versions import OWN_DECIMAL_SETTINGS
from replog.service.calls.method_lookup import method_of
from replog.testing import Sandbox
from tests.unit.apply.replica_pair import Replicas
from tests.unit.service.cluster_versions import finalize, unfinalized

PRICE = Decimal("0.125")
HALF_UP = Decimal("0.13")
HALF_EVEN = Decimal("0.12")


def cents(amount):
    return amount.quantize(Decimal("0.01"))


class Till(replog.Service):
    prices = replog.Table[str, Decimal]()
    by_cents = prices.index(cents)

    @replog.command
    def charge(self, name: str) -> Decimal:
        self.prices[name] = charged = cents(PRICE)
        decimal.getcontext().rounding = ROUND_DOWN  # the next command must not see this
        return charged

    @replog.command
    def offer(self) -> None:
        self.prices["exact"] = PRICE
        self.after(timedelta(seconds=1), self.charge, "timer")

    @replog.query
    def quote(self) -> Decimal:
        return cents(PRICE)

    @replog.invariant
    def is_indexed(self) -> bool:
        return all(any(self.by_cents.find(cents(price))) for price in self.prices.values())


class RoundedTill(Till, version=2, previous=Till):
    prices = replog.Table[str, Decimal]()
    prices.migrate(to=2, old=Decimal, up=cents)
    by_cents = prices.index(cents)


class PlainTill(replog.StateMachine):
    def apply(self, state, command):
        return str(cents(PRICE)).encode()

    def query(self, view, request):
        return str(cents(PRICE)).encode()


def rounding_half_up(cls):
    with localcontext(rounding=ROUND_HALF_UP):
        return cls()


def test_commands_timers_indexes_and_migrations_round_alike():
    sandbox = Sandbox(rounding_half_up(Till))
    assert [sandbox.call(Till.charge, name) for name in ("first", "second")] == [HALF_UP, HALF_UP]
    sandbox.call(Till.offer)
    sandbox.advance(timedelta(seconds=1))
    sandbox.restart()  # compares the index with its rows
    assert sandbox.call(Till.quote) == HALF_UP
    sandbox.upgrade(rounding_half_up(RoundedTill))
    assert sandbox.rows(RoundedTill.prices) == dict.fromkeys(("exact", "first", "second", "timer"), HALF_UP)


def test_a_long_query_has_the_settings():
    sandbox = Sandbox(rounding_half_up(Till))
    request = method_of(Till.quote).encode_call((), {})
    queries = sandbox._applier.queries.long
    queries.begin(1, request)
    assert b"0.13" in queries.resume(1)


def test_each_plain_machine_has_its_own_settings():
    for machine, expected in ((rounding_half_up(PlainTill), b"0.13"), (PlainTill(), b"0.12")):
        sandbox = Sandbox(machine)
        assert sandbox.submit(b"x").reply == sandbox.query(b"x") == expected


def test_a_trap_fails_the_command():
    with localcontext(traps=[decimal.Inexact]):
        sandbox = Sandbox(Till())
    with pytest.raises(replog.CommandFailed, match="Inexact"):
        sandbox.call(Till.charge, "first")


def test_the_default_context_applies_if_the_creator_has_changed_nothing(monkeypatch):
    assert cents(PRICE) == HALF_EVEN  # creates this thread's context, which later changes of the default miss
    monkeypatch.setattr(decimal.DefaultContext, "rounding", ROUND_HALF_UP)
    assert Sandbox(Till()).call(Till.charge, "first") == HALF_UP


def test_older_slots_keep_their_results():
    sandbox = unfinalized(rounding_half_up(Till), OWN_DECIMAL_SETTINGS - 1)
    assert sandbox.call(Till.charge, "before") == sandbox.call(Till.quote) == HALF_EVEN
    finalize(sandbox, OWN_DECIMAL_SETTINGS)
    assert sandbox.call(Till.charge, "after") == sandbox.call(Till.quote) == HALF_UP


def test_a_leaders_commands_have_the_settings():
    """A sandbox runs its slots as every replica would, and not ahead of the log."""
    replicas = Replicas(rounding_half_up(Till))
    assert [Decimal(replicas.call(Till.charge, name)) for name in ("first", "second")] == [HALF_UP, HALF_UP]
