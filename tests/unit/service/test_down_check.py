"""Before an activation, whatever is stored through ``down`` reads back, or fails without effect."""

from contextlib import suppress
from dataclasses import dataclass, field
from datetime import timedelta
from decimal import Decimal

import pytest

import replog
from replog.recipes import KV, Job, Log, Queue
from replog.testing import Sandbox

from .billing import operator
from .cluster_versions import unfinalized


@dataclass(frozen=True)
class Cents:
    cents: int


@dataclass(frozen=True)
class Account:
    euros: Decimal
    held: int = field(compare=False)


MIGRATION = {
    "to": 2,
    "old": Cents,
    "up": lambda old: Account(Decimal(abs(old.cents)).scaleb(-2), 0),
    "down": lambda new: Cents(int(new.euros * 100)),
}


class Old(replog.Service):
    accounts = replog.Table[int, Cents]()
    values = KV[Cents]()
    jobs = Queue[Cents]()

    @jobs.on_done
    def done(self, job: Job[Cents]) -> None:
        self.accounts[0] = job.value


class New(replog.Service, version=2):
    accounts = replog.Table[int, Account]()
    accounts.migrate(**MIGRATION)
    values = KV[Account]()
    values.migrate(**MIGRATION)
    jobs = Queue[Account]()
    jobs.migrate(**MIGRATION)
    log = Log[Account]()
    log.migrate(**MIGRATION)

    @jobs.on_done
    def done(self, job: Job[Account]) -> None:
        with suppress(TypeError):
            self.accounts[0] = Account(job.value.euros, int(job.value.euros))

    @replog.command
    def put(self, account: Account) -> None:
        self.accounts[0] = account

    @replog.command
    def store(self, way: str, held: int) -> None:
        account = Account(Decimal("1.5"), held)
        match way:
            case "table":
                self.put(account)
            case "caught":
                with suppress(TypeError):
                    self.put(account)
            case "value":
                self.values.put("a", account)
            case "record":
                self.log.append(account)
            case "job":
                self.jobs.push(account)
            case "argument":
                self.after(timedelta(1), self.put, account)
            case "later":
                self.after(timedelta(0), self.store, "table", held)


def deployed(cluster_version=13):
    sandbox = unfinalized(Old(), cluster_version)
    sandbox.restart(New())
    return sandbox


@pytest.mark.slow
@pytest.mark.parametrize("way", ["table", "caught", "value", "record", "job", "argument"])
def test_a_command_cannot_set_a_new_field_until_the_activation(way):
    sandbox = deployed()
    with pytest.raises(replog.CommandFailed, match="version 1 cannot store"):
        sandbox.call(New.store, way, 3)
    assert (sandbox.rows(b""), sandbox._applier.summary().timers_pending) == ({}, 0)
    sandbox.call(New.store, way, 0)  # 1.5 reads back as 1.50
    sandbox.upgrade()
    sandbox.call(New.store, way, 3)
    deployed(12).call(New.store, way, 3)


def test_a_timer_that_sets_a_new_field_waits_for_the_activation():
    (sandbox := deployed()).call(New.store, "later", 3)
    sandbox.advance(timedelta(minutes=2))
    assert not sandbox.rows(New.accounts)
    sandbox.upgrade()
    sandbox.advance(timedelta(minutes=1))
    assert sandbox.rows(New.accounts)[0].held == 3


async def test_an_operator_cannot_set_a_new_field():
    with pytest.raises(replog.Refused, match="version 1 cannot store"):
        await operator(deployed())[1].plan_row("accounts", "0", '{"euros": "1", "held": 3}')


@pytest.mark.parametrize("cents", [300, -5], ids=["a new field", "a job that does not survive"])
def test_a_refused_write_fails_the_handler_and_not_the_finished_job(cents):
    sandbox = unfinalized(Old(), 13)
    job = sandbox.call(Old.jobs.push, Cents(cents))
    sandbox.call(Old.jobs.take)
    sandbox.restart(New())
    assert sandbox.call(Old.jobs.ack, job, 1)
    sandbox.restart(Old())
    assert sandbox.call(Old.jobs.get, job).failed_handler == "on_done"
    assert sandbox.call(Old.jobs.requeue, job)
    assert sandbox.rows(Old.accounts) == {0: Cents(cents)}


def test_a_job_that_does_not_survive_waits_and_blocks_no_other():
    sandbox = unfinalized(Old(), 13)
    lossy, plain = (sandbox.call(Old.jobs.push, Cents(cents)) for cents in (-5, 5))
    sandbox.restart(New())
    assert sandbox.call(Old.jobs.take).id == plain
    sandbox.restart(Old())
    assert sandbox.call(Old.jobs.get, lossy).value == Cents(-5)


@pytest.mark.parametrize("is_in_place", [False, True])
def test_a_value_that_equality_ignores_is_not_lost_in_a_list(is_in_place):
    class Lists(replog.Service, version=2):
        rows = replog.Table[int, list[Account]]()
        rows.migrate(to=2, old=int, up=lambda count: [Account(Decimal(0), 0)] * count, down=len)

        @replog.command
        def hold(self) -> None:
            self.rows[0] = [Account(Decimal(0), 0 if is_in_place else 3)]
            self.rows[0][0] = Account(Decimal(0), 3)

    with pytest.raises(replog.CommandFailed, match="in place" if is_in_place else "cannot store"):
        Sandbox(Lists(), version=1).call(Lists.hold)
