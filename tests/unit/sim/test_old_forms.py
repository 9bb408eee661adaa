"""The simulator runs atomic blocks and a method's old form under faults, before and after an activation."""

from contextlib import suppress
from datetime import timedelta

import pytest

import replog
from tests.simulator import run_seed, sandbox_checks
from tests.unit.seeds import known_first

ACCOUNTS = 3
seen = set()


class First(replog.Service):
    cents = replog.Table[int, int]()
    by_cents = cents.index(lambda cents: cents)

    def move(self, payer, payee, cents):
        """Credit the payee and set the refund's timer before the payer is checked, so that a refusal must undo both."""
        payer, payee, cents = payer % ACCOUNTS, payee % ACCOUNTS, cents % 10
        with suppress(replog.Rejected), self.atomic():
            self.cents[payee] = self.cents.get(payee, 0) + cents
            self.after(timedelta(milliseconds=300), self.mark, cents >= 5)
            if cents >= 5:
                seen.add("undone")
                raise replog.Rejected("too much")
            self.cents[payer] = self.cents.get(payer, 0) - cents

    @replog.command
    def pay(self, payer: int, payee: int, cents: int) -> None:
        self.move(payer, payee, cents)

    @replog.command(internal=True)
    def mark(self, was_undone: bool) -> None:
        self.cents[ACCOUNTS] = self.cents.get(ACCOUNTS, 0) + was_undone

    @replog.invariant
    def money_is_conserved(self):
        if sum(self.cents.values()):
            yield f"the accounts have {dict(self.cents)}"
        if sorted(self.by_cents.scan()) != list(self.cents.items()):
            yield "the index differs from its table"


class Second(First, version=2):
    @replog.command
    def pay(self, payer: int, payees: dict[int, int]) -> None:
        seen.add(("new form", self.version))
        for payee, cents in sorted(payees.items()):
            self.move(payer, payee, cents)

    @replog.command(name="pay", until=2)
    def pay_v1(self, payer: int, payee: int, cents: int) -> None:
        seen.add(("old form", self.version))
        self.move(payer, payee, cents)


@pytest.mark.slow
def test_atomic_blocks_and_an_old_form_hold_through_an_activation(monkeypatch):
    monkeypatch.setattr(sandbox_checks, "EXTRA_STEPS", 0)  # only the cluster counts here
    wanted = {"undone", ("old form", 1), ("old form", 2), ("new form", 2)}
    for seed in known_first([6], range(40)):
        seen.clear()
        assert run_seed(seed, state_machine=f"{__name__}:Second", steps=5000).violation is None, seed
        if seen >= wanted:
            break
    assert seen == wanted
