"""``replog history`` and ``replog bisect`` on a backup and an archive."""

from collections.abc import Callable, Iterator
from decimal import Decimal
from typing import Any

import msgspec
import pytest

import replog as library
from replog.apply.ahead.run_ahead import RunAhead
from replog.apply.deploys.versions import LOGGED_RESULTS
from replog.apply.repairs import RowRepair, etag_of
from replog.apply.submission_format import ActivateMachine, Repairs
from replog.paxos.values import Batch
from tests.unit.apply.accounts import Accounts, AccountsV2
from tests.unit.cli.conftest import CommandResult, Replog, replog

from .billing import Billing, BillingV2, InCents, Invoice, Log, Rounding, call, in_cents

__all__ = ["replog"]

NewLog = Callable[..., Log]
WITHOUT_DELTAS = LOGGED_RESULTS - 1


class Checked(Billing):
    """The cluster's code with invariants that were written later."""

    @library.invariant
    def not_negative(self) -> Iterator[str]:
        return (f"invoice {number} is negative" for number, row in self.invoices.items() if row.amount < 0)

    @library.invariant
    def has_invoices(self) -> bool:
        return bool(self.invoices)


class CheckedV2(BillingV2):
    @library.invariant
    def not_negative(self) -> bool:
        return all(row.cents >= 0 for row in self.invoices.values())


class CheckedBoth(library.Service, version=2, previous=Checked):
    invoices = library.Table[int, InCents]()
    invoices.migrate(to=2, old=Invoice, up=in_cents)
    not_negative = CheckedV2.not_negative


class Mistyped(Billing):
    @library.invariant
    def not_negative(self) -> bool:
        return all(row.cents >= 0 for row in self.invoices.values())


class Counted(library.Service):
    count = library.Table[None, int]()

    @library.command
    def set(self, count: int) -> None:
        self.count[None] = count


class CheckedAccounts(Accounts):
    def violations(self, view: library.StateView) -> list[str]:
        return ["c exists"] if view.get(b"row/c") else []


def run(replog: Replog, log: Log, machine: type, *words: object) -> CommandResult:
    backup = ("--backup", log.backup) if log.backup.exists() else ()
    return replog(
        *words, *backup, "--archive", log.archive, "--state-machine", f"{machine.__module__}:{machine.__name__}"
    )


def create(number: int, amount: int = 10, customer: str = "ann") -> bytes:
    return call(Billing.create, number, customer, Decimal(amount))


def add(number: int, amount: Any) -> bytes:
    return call(Billing.add, number, Decimal(amount))


def summary(done: CommandResult) -> list[tuple[Any, ...]]:
    return [
        (
            one["kind"],
            one["method"],
            *(row and row.get("amount", row.get("cents")) for row in (one["before"], one["after"])),
        )
        for one in done.fields["writes"]
    ]


@pytest.mark.slow
def test_history_has_each_write_of_the_row_and_no_undone_one(replog: Replog, new_log: NewLog) -> None:
    log = new_log(BillingV2())
    log.submit(create(1), create(11), add(1, 1), add(1, 5000), call(Billing.void, 1, True), add(1, 2))
    log.submit(call(Billing.add_later, 1, Decimal(4)))
    log.submit(add(11, 1))
    log.activate(2)
    log.submit(call(BillingV2.charge, 1, 5))
    log.close_segment()
    done = run(replog, log, BillingV2, "history", "invoices", 1, "--json")
    assert (done.code, done.fields["began_after"], done.fields["verified_through"]) == (0, 0, log.last)
    assert summary(done) == [
        ("call", "create", None, "10"),
        ("call", "add", "10", "11"),
        ("call", "add", "11", "13"),
        ("timer", "add", "13", "17"),
        ("migration", "migrate_step", "17", 1700),
        ("call", "charge", 1700, 1705),
    ]
    assert [(one["slot"], one["offset"]) for one in done.fields["writes"][:3]] == [(3, 0), (3, 2), (3, 5)]


@pytest.mark.slow
def test_history_has_a_repair_but_not_a_refused_one(replog: Replog, new_log: NewLog) -> None:
    log, key = new_log(Billing()), Billing.invoices.only(1).watch_prefix
    log.submit(create(1))
    repair = msgspec.msgpack.encode(RowRepair("invoices", key, None, etag_of(log.life.store.get(key)), 1, "a test"))
    log.submit(repair, repair, kind=Repairs)
    log.close_segment()
    done = run(replog, log, Billing, "history", "invoices", 1, "--json")
    assert summary(done) == [("call", "create", None, "10"), ("repair", "table delete", "10", None)]
    assert done.fields["writes"][1]["arguments"] == {"reason": "a test"}


@pytest.mark.slow
def test_history_says_where_it_begins_and_keeps_text_harmless(replog: Replog, new_log: NewLog) -> None:
    log = new_log(Billing())
    log.submit(create(1))
    log.save()
    log.submit(create(1, 5, "Zoë\x1b[2J\n\x9b"), call(Billing.void, 1))
    log.close_segment()
    row = r'{"customer": "Zoë\u001b[2J\n\u009b", "amount": "5"}'
    assert run(replog, log, Billing, "history", "invoices", 1).out.splitlines() == [
        "row          invoices[1]",
        'begins at    the backup, after slot 3 (2023-11-14 22:13:22 UTC): {"customer": "ann", "amount": "10"}',
        r'2023-11-14T22:13:23.000+00:00  slot 4  call create(number=1, customer="Zoë\u001b[2J\n\u009b", amount="5")',
        '  before     {"customer": "ann", "amount": "10"}',
        f"  after      {row}",
        "  changed    customer, amount",
        "2023-11-14T22:13:23.000+00:00  slot 4  call void(number=1)",
        f"  before     {row}",
        "  after      no row",
        "ends at      slot 4; writes: 2",
    ]


def test_a_single_value_needs_no_key(replog: Replog, new_log: NewLog) -> None:
    log = new_log(Counted())
    log.submit(call(Counted.set, 3))
    log.close_segment()
    assert [one["after"] for one in run(replog, log, Counted, "history", "count", "--json").fields["writes"]] == [3]


@pytest.mark.parametrize("key", [["row/b"], ["row/", "b"], ["0x726f772f62"]])
def test_a_plain_state_machine_has_a_history_of_keys_and_bytes(replog: Replog, new_log: NewLog, key: list[str]) -> None:
    log = new_log(Accounts())
    log.submit(b"a", b"b")
    log.close_segment()
    (write,) = run(replog, log, Accounts, "history", *key, "--json").fields["writes"]
    assert (write["arguments"], write["existed"], write["after"]) == ({"payload": "b"}, False, "v1")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["history", "invoice", "1"], "did you mean invoices"),
        (["history", "invoices", "one"], "the key of invoices must be"),
        (["history", "invoices"], "name the row's key"),
        (["bisect", "--invariant", "not_negativ"], "did you mean not_negative"),
        (["bisect", "--bad", "99"], "from slot 0 to 2"),
    ],
)
def test_a_wrong_name_is_a_usage_error(replog: Replog, new_log: NewLog, words: list[str], message: str) -> None:
    log = new_log(Billing())
    log.close_segment()
    done = run(replog, log, Checked, *words)
    assert (done.code, message in done.err) == (2, True), done.err


@pytest.mark.parametrize("words", [["history", "invoices", "1"], ["bisect"]])
def test_the_wrong_code_gives_no_answer_for_old_slots(replog: Replog, new_log: NewLog, words: list[str]) -> None:
    log = new_log(Rounding(), cluster_version=WITHOUT_DELTAS)
    log.submit(create(1), add(1, "-10.4"))
    log.close_segment()
    done = run(replog, log, Checked, *words)
    assert (done.code, done.out, "computes another state" in done.err) == (4, "", True)


@pytest.mark.slow
def test_other_code_shows_what_really_happened(replog: Replog, new_log: NewLog) -> None:
    log = new_log(Rounding())
    log.life.applier.part_bytes = 50
    log.submit(create(1), add(1, "0.4"), add(1, "-10.6"))
    log.deploy(BillingV2())
    log.activate(2)
    log.close_segment(has_digest=False)
    done = run(replog, log, Billing, "history", "invoices", 1, "--json")
    assert (done.code, [write[-1] for write in summary(done)]) == (0, ["10", "10", "-1", -100])
    found = run(replog, log, CheckedBoth, "bisect", "--json").fields["found"]
    assert (found["arguments"]["amount"], found["rows"][0]["after"]["amount"]) == ("-10.6", "-1")
    assert "cannot be checked" in run(replog, log, Checked, "bisect").err


def test_a_change_of_the_version_ends_its_batch(new_log: NewLog) -> None:
    log = new_log(AccountsV2())
    applier = log.life.applier
    submissions = [msgspec.msgpack.encode(one) for one in (ActivateMachine(2, 1), log.life.commands(1, b"a"))]
    proposal, _ = RunAhead(applier, applier.last_batch.ballot).commit(Batch(applier.log_time_ms, submissions.copy()))
    assert proposal.rest == submissions[1:]


def test_code_without_a_version_of_old_slots_gives_no_answer(replog: Replog, new_log: NewLog) -> None:
    log = new_log(BillingV2(), cluster_version=WITHOUT_DELTAS)
    log.activate(2)
    log.close_segment()
    done = run(replog, log, Billing, "history", "invoices", 1)
    assert (done.code, done.out, "needs another version" in done.err) == (4, "", True)


@pytest.mark.slow
def test_old_slots_that_no_digest_verifies_are_left_out(replog: Replog, new_log: NewLog) -> None:
    log = new_log(Rounding(), cluster_version=WITHOUT_DELTAS)
    log.submit(create(1))
    log.close_segment()
    log.submit(add(1, "-10.4"))
    log.close_segment(has_digest=False)
    done = run(replog, log, Billing, "history", "invoices", 1, "--json")
    assert (done.code, summary(done), "slots 4 to 4" in done.err) == (4, [("call", "create", None, "10")], True)
    done = run(replog, log, Checked, "bisect", "--json")
    assert (done.code, done.fields["found"]) == (4, None)
    assert run(replog, log, Checked, "bisect", "--bad", 4).out == ""
    log.save()
    log.submit(add(1, 1))
    log.close_segment(has_digest=False)
    done = run(replog, log, Billing, "history", "invoices", 1)
    assert (done.code, done.out, "no digest" in done.err) == (4, "", True)


@pytest.mark.slow
def test_a_gap_is_reported(replog: Replog, new_log: NewLog) -> None:
    log, segments = new_log(Billing()), []
    for payload in (create(1), add(1, 1), add(1, 2)):
        log.submit(payload)
        segments.append(log.close_segment())
    log.skip()
    log.submit(add(1, 3))
    log.close_segment()
    assert len(run(replog, log, Billing, "history", "invoices", 1, "--json").fields["writes"]) == 4
    log.submit(add(1, 4))
    log.skip()
    log.submit(add(1, 5))
    log.close_segment()
    done = run(replog, log, Billing, "history", "invoices", 1, "--json")
    assert (done.code, len(done.fields["writes"]), "lacks slots 7 to 7" in done.err) == (4, 4, True)
    segments[1].unlink()
    done = run(replog, log, Billing, "history", "invoices", 1)
    assert (done.code, done.out) == (5, "")
    segments[0].unlink()
    done = run(replog, log, Billing, "history", "invoices", 1)
    assert (done.code, done.out, "add --backup" in done.err) == (4, "", True)


@pytest.mark.slow
@pytest.mark.parametrize("guilty", range(6))
def test_bisect_names_the_call_within_its_slot(replog: Replog, new_log: NewLog, guilty: int) -> None:
    log = new_log(Billing())
    log.submit(create(1), create(2))
    calls = [add(2, -99) if number == guilty else add(1, 1) for number in range(6)]
    log.submit(*calls[:3])
    log.submit(*calls[3:])
    log.close_segment()
    done = run(replog, log, Checked, "bisect", "--json")
    found = done.fields["found"]
    assert (done.code, found["slot"] - 4, found["offset"]) == (1, *divmod(guilty, 3))
    assert (found["method"], found["arguments"]) == ("add", {"number": 2, "amount": "-99"})
    assert found["violations"] == ["not_negative: invoice 2 is negative"]
    assert [(row["key"], row["after"]["amount"]) for row in found["rows"]] == [(2, "-89")]


@pytest.mark.slow
def test_bisect_needs_a_good_start_and_a_bad_end(replog: Replog, new_log: NewLog) -> None:
    log = new_log(Billing())
    created = log.submit(create(1), call(Billing.add_later, 1, Decimal(-11)))
    broken = log.submit(create(2))
    log.submit(add(1, 20), call(Billing.void, 1), call(Billing.void, 2))
    log.close_segment()
    done = run(replog, log, Checked, "bisect", "--invariant", "not_negative")
    assert (done.code, "HOLDS" in done.out) == (0, True)
    done = run(replog, log, Checked, "bisect", "--bad", broken)
    assert (done.code, 'slot 4  timer add(number=1, amount="-11")' in done.out) == (1, True)
    done = run(replog, log, Checked, "bisect")
    assert (done.code, "on the empty state" in done.err, "older backup" in done.err) == (4, True, False)
    assert "call void(number=2)" in run(replog, log, Checked, "bisect", "--good", created).out
    assert run(replog, log, Billing, "bisect").code == 2


@pytest.mark.slow
def test_bisect_does_not_blame_an_activation_for_an_earlier_call(replog: Replog, new_log: NewLog) -> None:
    log = new_log(BillingV2())
    log.submit(create(1), add(1, -11), create(2))
    log.activate(2)
    log.close_segment()
    done = run(replog, log, CheckedV2, "bisect")
    assert (done.code, done.out, "as soon as version 2" in done.err) == (4, "", True)
    assert "call add(" in run(replog, log, CheckedBoth, "bisect").out


def test_bisect_uses_the_violations_of_a_plain_state_machine(replog: Replog, new_log: NewLog) -> None:
    log = new_log(Accounts())
    log.submit(b"a", b"b", b"c", b"d")
    log.close_segment()
    assert 'call apply(payload="c")' in run(replog, log, CheckedAccounts, "bisect").out


@pytest.mark.parametrize("is_activated", [False, True])
def test_bisect_never_says_that_an_unchecked_invariant_holds(
    replog: Replog, new_log: NewLog, is_activated: bool
) -> None:
    log = new_log(BillingV2())
    broken = log.submit(create(1), add(1, -11))
    if is_activated:
        log.activate(2)
    log.close_segment()
    done = run(replog, log, CheckedV2, "bisect", *(("--bad", broken) if is_activated else ()))
    assert (done.code, done.out, "cannot be checked" in done.err) == (4, "", True)


@pytest.mark.slow
def test_bisect_passes_over_an_invariant_that_a_later_version_has_dropped(replog: Replog, new_log: NewLog) -> None:
    log = new_log(BillingV2())
    log.submit(create(1))
    log.activate(2)
    log.close_segment()
    done = run(replog, log, CheckedBoth, "bisect")
    assert (done.code, "has_invoices" in done.out, "not_negative" in done.out) == (0, False, True)
    assert run(replog, log, CheckedBoth, "bisect", "--invariant", "has_invoices").code == 4


@pytest.mark.slow
def test_bisect_warns_that_an_exception_may_be_a_mistake_in_the_invariant(replog: Replog, new_log: NewLog) -> None:
    log = new_log(Billing())
    log.submit(create(1), add(1, -11))
    log.close_segment()
    done = run(replog, log, Mistyped, "bisect")
    assert ("raises an exception after it" in done.out, "mistake in the invariant" in done.err) == (True, True)
    found = [run(replog, log, machine, "bisect", "--json").fields["found"] for machine in (Mistyped, Checked)]
    assert [one["has_raised"] for one in found] == [True, False]
