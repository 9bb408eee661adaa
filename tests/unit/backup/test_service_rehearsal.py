"""``replog upgrade rehearse`` on a typed service: decoded differences, and the activation of a new version."""

import os
from collections.abc import Callable
from datetime import date, timedelta
from decimal import Decimal
from typing import Any

import pytest

import replog as library
from replog.apply.deploys.versions import FULL_PREPARATIONS, LOGGED_RESULTS, NEWEST_CLUSTER_VERSION
from replog.apply.submission_format import ActivateMachine, MigrateStep
from tests.unit.apply.accounts import Accounts
from tests.unit.cli.conftest import CommandResult, Replog, replog

from . import billing
from .billing import Billing, BillingV2, InCents, Invoice, Log, call, in_cents

__all__ = ["replog"]


class Unique(library.Service, version=2, previous=Billing):
    invoices = library.Table[int, InCents]()
    invoices.migrate(to=2, old=Invoice, up=in_cents)
    by_customer = invoices.index(lambda row: row.customer, unique=True, since=2)


class UniqueAmounts(Billing, version=2):
    by_amount = Billing.invoices.index(lambda row: row.amount, unique=True, since=2)
    by_nothing = Billing.invoices.index(lambda row: None, unique=True, since=2)
    by_letter = Billing.invoices.index_each(lambda row: set(row.customer) - {"b", "o"}, since=2)


class UniqueLetters(Billing, version=2):
    by_letter = Billing.invoices.index_each(lambda row: set(row.customer), unique=True, since=2)


class Crashing(library.Service, version=2, previous=Billing):
    invoices = library.Table[int, InCents]()
    invoices.migrate(to=2, old=Invoice, up=lambda old: InCents(old.customer, {"ann": 1, "Ann": 2}[old.customer]))


class Negating(library.Service, version=2, previous=Billing):
    invoices = library.Table[int, InCents]()
    invoices.migrate(to=2, old=Invoice, up=lambda old: InCents(old.customer, -int(old.amount)))

    @library.invariant
    def positive(self) -> bool:
        return all(invoice.cents >= 0 for invoice in self.invoices.values())


class Endless(Accounts, version=2):
    def migrate_step(self, state: Any, migration: library.Migration) -> bytes:
        return b"again"


class NeedsNewest(Accounts, version=2):
    def migrate_step(self, state: Any, migration: library.Migration) -> None:
        assert state.versions.cluster == NEWEST_CLUSTER_VERSION


@pytest.fixture
def log(new_log: Callable[..., Log]) -> Log:
    log = new_log(BillingV2())
    log.submit(call(Billing.create, 1, "ann", Decimal("10.50")), call(Billing.create, 2, "bob", Decimal(7)))
    log.save()
    log.submit(call(Billing.create, 3, "Ann", Decimal(1)), call(Billing.add, 1, Decimal("0.25")))
    log.close_segment()
    return log


def rehearse(replog: Replog, log: Log, machine: type, *more: object) -> CommandResult:
    name = f"{machine.__module__}:{machine.__name__}"
    return replog("upgrade", "rehearse", log.backup, "--archive", log.archive, "--state-machine", name, *more)


@pytest.mark.slow
def test_the_activation_runs_the_migration_and_shows_rows(replog: Replog, log: Log) -> None:
    assert "add --activate" in rehearse(replog, log, BillingV2).err
    done = rehearse(replog, log, BillingV2, "--activate", "--json")
    activation = done.fields["activation"]
    assert (done.code, activation["problems"], activation["version"]) == (0, [], 2)
    ((name, rows, samples),) = [table.values() for table in activation["tables"]]
    assert (name, rows, samples[0]["key"]) == ("invoices", 3, 1)
    assert (samples[0]["before"]["amount"], samples[0]["after"]["cents"]) == ("10.75", 1075)
    assert "PASSED" in rehearse(replog, log, UniqueAmounts, "--activate").out


class Dated(BillingV2):
    by_day = BillingV2.invoices.index(lambda _: date.today(), since=2)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("machine", "problem"),
    [
        (Unique, "invoices[1]: the unique index by_customer has the same value for invoices[3]"),
        (Crashing, 'version 2 cannot use invoices[2] = {"customer": "bob", "amount": "7"}: KeyError'),
        (UniqueLetters, "invoices[1]: the unique index by_letter has the same value for invoices[3]"),
        (Dated, "calls date.today()"),
        (Negating, "the invariant positive is false"),
    ],
)
def test_a_broken_migration_fails_the_rehearsal(replog: Replog, log: Log, machine: type, problem: str) -> None:
    assert rehearse(replog, log, machine).code == 0
    done = rehearse(replog, log, machine, "--activate")
    assert (done.code, "FAILED" in done.out, problem in done.out) == (1, True, True), done.out


@pytest.mark.slow
def test_a_backup_of_an_older_cluster_is_raised_before_its_activation(
    replog: Replog, new_log: Callable[..., Log]
) -> None:
    """The preparation of cluster version 11 would accept the duplicates."""
    log = new_log(BillingV2(), cluster_version=FULL_PREPARATIONS - 1)
    log.save()
    log.submit(call(Billing.create, 1, "ann", Decimal(1)), call(Billing.create, 2, "Ann", Decimal(2)))
    log.close_segment()
    done = rehearse(replog, log, Unique, "--activate", "--json")
    (problem,) = done.fields["activation"]["problems"]
    assert (done.code, "by_customer has the same value for invoices[2]" in problem) == (1, True)


def test_a_duplicate_fails_the_rehearsal_where_the_cluster_would_accept_it(
    replog: Replog, new_log: Callable[..., Log]
) -> None:
    """Cluster version 11 has prepared a unique index over duplicates, so only the rehearsal finds them."""
    log = new_log(Unique(), cluster_version=FULL_PREPARATIONS - 1)
    log.save()
    log.submit(call(Billing.create, 1, "ann", Decimal(1)), call(Billing.create, 2, "Ann", Decimal(2)))
    log.life.slot(ActivateMachine(2, 1))
    while (versions := log.life.applier.versions).is_preparing:
        log.life.slot(MigrateStep(2, versions.migration.steps))
    log.close_segment()
    done = rehearse(replog, log, Unique, "--activate", "--json")
    (problem,) = done.fields["activation"]["problems"]
    assert done.code == 1
    assert "by_customer has the value 'ann' twice, for invoices[1] and invoices[2]" in problem


def test_an_activation_that_would_break_a_pending_timer_fails(replog: Replog, log: Log) -> None:
    log.submit(call(Billing.add_later, 1, Decimal(1)))
    log.close_segment()
    done = rehearse(replog, log, BillingV2, "--activate")
    assert (done.code, "would refuse the activation" in done.out) == (1, True), done.out


def test_a_backup_is_enough_and_an_unfinished_migration_is_finished(replog: Replog, log: Log) -> None:
    log.life.slot(ActivateMachine(2, 1))
    log.save()
    words = ("upgrade", "rehearse", log.backup, "--state-machine", f"{billing.__name__}:BillingV2")
    assert replog(*words).code == 2
    done = replog(*words, "--activate", "--json")
    assert (done.code, done.fields["activation"]["tables"][0]["rows"]) == (0, 3)


def test_the_activation_runs_under_the_newest_cluster_version(replog: Replog, new_log: Callable[..., Log]) -> None:
    log = new_log(Accounts(), cluster_version=NEWEST_CLUSTER_VERSION - 1)
    log.submit(b"a")
    log.save()
    done = replog("upgrade", "rehearse", log.backup, "--state-machine", f"{__name__}:NeedsNewest", "--activate")
    assert done.code == 0, done.out


def test_a_migration_that_makes_no_progress_is_reported(replog: Replog, new_log: Callable[..., Log]) -> None:
    log = new_log(Accounts())
    log.save()
    done = replog("upgrade", "rehearse", log.backup, "--state-machine", f"{__name__}:Endless", "--activate")
    assert (done.code, "never ends" in done.out) == (1, True)


class Delaying(Billing):
    def add_later(self, number: int, amount: Decimal) -> None:
        self.after(timedelta(hours=1), self.add, number, amount)


def test_a_difference_names_the_method_and_shows_decoded_values(replog: Replog, log: Log) -> None:
    done = rehearse(replog, log, billing.Rounding)
    assert (done.code, done.out.splitlines()[1:]) == (
        1,
        [
            "DIFFERENT: add, in slot 4 at offset 1",
            'call         add(number=1, amount="0.25")',
            "differs in   invoices[].amount, result",
            'old result   "10.75"',
            'new result   "10.50"',
            "key          invoices[1]",
            '  old        {"customer": "ann", "amount": "10.75"}',
            '  new        {"customer": "ann", "amount": "10.50"}',
        ],
    )


class Configured(Billing):
    def rounded(self, amount: Decimal) -> Decimal:
        return amount + int(os.environ.get("REHEARSED_FEE", "1"))


def test_a_call_that_is_passed_over_is_shown_and_is_not_the_same(replog: Replog, log: Log) -> None:
    done = rehearse(replog, log, Configured)
    assert (done.code, "SAME" in done.out) == (0, False)
    lines = {"INCONCLUSIVE: 1 call could not be compared", 'old result   "10.75"', 'new result   "11.75"'}
    assert lines <= set(done.out.splitlines())
    fields = rehearse(replog, log, Configured, "--json").fields
    assert (fields["verdict"], fields["passed_over"].keys()) == ("INCONCLUSIVE", fields["inconclusive"].keys())


def test_a_difference_in_slots_without_results_names_their_methods(replog: Replog, new_log: Callable[..., Log]) -> None:
    log = new_log(Billing(), cluster_version=LOGGED_RESULTS - 1)
    log.save()
    log.submit(call(Billing.create, 1, "Ann", Decimal(1)), call(Billing.add, 1, Decimal("0.25")))
    log.close_segment()
    done = rehearse(replog, log, billing.Rounding)
    assert (done.code, "methods      add, create" in done.out) == (1, True)


def test_a_timer_with_another_time_is_shown_with_its_call(replog: Replog, log: Log) -> None:
    log.submit(call(Billing.add_later, 1, Decimal(2)))
    log.close_segment()
    done = rehearse(replog, log, Delaying)
    assert (done.code, "DIFFERENT: add_later" in done.out) == (1, True)
    assert '  new        add(number=1, amount="2") at 2023-11-14 23:13:24 UTC' in done.out


class OnlyV2(library.Service, version=2, min_version=2):
    invoices = library.Table[int, InCents](row_version=2)
    charge = BillingV2.charge


def test_code_must_have_only_the_version_in_force_at_the_end(replog: Replog, log: Log) -> None:
    assert rehearse(replog, log, OnlyV2).code != 0
    log.activate(2)
    log.submit(call(BillingV2.charge, 1, 5))
    log.close_segment()
    done = rehearse(replog, log, OnlyV2, "--json")
    assert (done.code, sum(done.fields["inconclusive"].values())) == (0, 2)
    assert 'call         create(amount="1", customer="Ann", number=3)' in rehearse(replog, log, OnlyV2).out
    assert rehearse(replog, log, Billing).code != 0


class Yearly(BillingV2):
    by_year = BillingV2.invoices.index(lambda _: min(2000, date.today().year), since=2)


@pytest.mark.slow
def test_the_warning_of_the_trial_is_reported(replog: Replog, log: Log) -> None:
    done = rehearse(replog, log, Yearly, "--activate", "--json")
    (warning,) = done.fields["activation"]["warnings"]
    assert (done.code, "date.today()" in warning, "date.today()" in done.err) == (0, True, True)
