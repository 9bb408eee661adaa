"""A value or result of another version is converted, refused or kept. It is never taken as it is."""

from dataclasses import dataclass
from datetime import timedelta

import pytest

import replog
from replog.recipes import KV, Job, Log, Queue
from replog.testing import Sandbox

from .cluster_versions import finalize, unfinalized


class Cents(replog.Service):
    prices = KV[int]()
    charges = Queue[int]()

    @replog.command
    def put_later(self) -> None:
        self.after(timedelta(1), self.prices.put, "tea", 5)


def millicents(down=None):
    class Millicents(Cents, version=2, previous=None if down else Cents):
        prices = KV[int]()
        prices.migrate(to=2, old=int, up=lambda cents: cents * 1000, down=down)
        charges = Queue[int]()
        charges.migrate(to=2, old=int, up=lambda cents: cents * 1000, down=down)

    return Millicents


Millicents = millicents()


def assert_refuses_values(sandbox, client):
    for call in [
        (client.prices.put, "tea", 5),
        (client.prices.compare_and_set, "tea", None, 5),
        (client.prices.get, "tea"),
        (client.charges.push, 5),
        (client.charges.take,),
        (client.charges.schedule, "rent", "0 0 * * *", 5),
    ]:
        with pytest.raises(replog.CommandFailed, match="did not run"):
            sandbox.call(*call)
    assert not sandbox.call(client.prices.delete, "tea")


def test_a_migration_that_keeps_the_type_refuses_the_clients_of_the_other_version():
    (sandbox := Sandbox(Cents())).restart(Millicents())
    assert_refuses_values(sandbox, Millicents)
    sandbox.upgrade()
    assert_refuses_values(sandbox, Cents)


def test_cluster_version_12_still_accepts_them():
    (sandbox := unfinalized(Cents(), 12)).upgrade(Millicents())
    assert sandbox.call(Cents.prices.put, "tea", 5) == 1


def test_a_log_refuses_them_also_at_cluster_version_12():
    class Old(replog.Service):
        fees = Log[int]()

    class New(Old, version=2, previous=Old):
        fees = Log[int]()
        fees.migrate(to=2, old=int, up=lambda cents: cents * 1000)

    (sandbox := unfinalized(Old(), 12)).upgrade(New())
    with pytest.raises(replog.CommandFailed, match="did not run"):
        sandbox.call(Old.fees.append, 5)


@pytest.mark.slow
def test_a_timer_with_such_a_value_is_converted_or_holds_the_activation_back():
    (sandbox := Sandbox(Cents())).call(Cents.put_later)
    with pytest.raises(replog.CommandFailed, match=r"calls prices\.put"):
        sandbox.upgrade(Millicents())
    sandbox.upgrade((code := millicents(lambda amount: amount // 1000))())
    sandbox.advance(timedelta(2))
    assert sandbox.call(code.prices.get, "tea") == 5000


@dataclass(frozen=True)
class Text:
    fee: str


@dataclass(frozen=True)
class Number:
    fee: int


def charging(parse=None):
    receipt = Number if parse else Text

    class Charging(replog.Service, version=2 if parse else 1):
        charges = Queue[int, receipt]()
        receipts = replog.Table[int, receipt]()
        if parse:
            receipts.migrate(to=2, old=Text, up=lambda old: Number(parse(old.fee)), down=lambda new: Text(hex(new.fee)))

        @charges.on_done
        def charged(self, job: Job[int], result: receipt) -> None:
            self.receipts[job.id] = result

    return Charging


Charging, Faulty, Corrected = charging(), charging(int), charging(lambda text: int(text, 0))


@pytest.mark.parametrize(
    ("ship", "code", "stored"),
    [("restart", Charging, Text("0x10")), ("restart", Corrected, Number(16)), ("upgrade", Corrected, Number(16))],
)
def test_a_result_that_up_refuses_fails_the_handler_and_is_kept(ship, code, stored):
    (sandbox := Sandbox(Charging())).call(Charging.charges.push, 7)
    with next(iter(Charging.charges.jobs(sandbox, ahead=1))) as job:
        getattr(sandbox, ship)(Faulty())
        job.result = Text("0x10")
    assert sandbox.call(Charging.charges.get, 1).failed_handler == "on_done"
    sandbox.restart(code())
    assert sandbox.call(Charging.charges.requeue, 1)
    assert sandbox.rows(code.receipts) == {1: stored}


@pytest.mark.parametrize("ahead", [0, 1])
def test_an_older_worker_delivers_results_through_up_from_cluster_version_14(ahead):
    (sandbox := unfinalized(Corrected(), 13)).call(Charging.charges.push, 7)
    with pytest.raises(replog.CommandFailed, match="results have another type"):
        next(Charging.charges.jobs(sandbox))
    finalize(sandbox, 14)
    with sandbox.until_idle():
        for job in Charging.charges.jobs(sandbox, ahead=ahead):
            with job:
                job.result = Text("0x10")
    assert sandbox.rows(Corrected.receipts) == {1: Number(16)}


def test_requeue_does_not_store_a_kept_result_that_down_would_change():
    (sandbox := Sandbox(Charging())).call(Charging.charges.push, 7)
    with next(iter(Charging.charges.jobs(sandbox))) as job:
        sandbox.restart(Corrected())
        job.result = Text("16")
    assert not sandbox.call(Charging.charges.requeue, 1)
    sandbox.restart(Charging())
    assert sandbox.call(Charging.charges.requeue, 1)
    assert sandbox.rows(Charging.receipts) == {1: Text("16")}
