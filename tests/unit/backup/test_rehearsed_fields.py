"""``replog upgrade rehearse`` on builds that drop or rename a field, or change its default."""

from collections.abc import Callable
from datetime import timedelta
from typing import Annotated, Any

import attrs
import pytest

import replog as library
from replog.apply.submission_format import Tick
from replog.operations.backup.upgrade_rehearsal import Rehearsal, rehearse
from replog.recipes import KV, Queue
from replog.recipes import Log as RecordLog
from tests.unit.cli.conftest import Replog, replog

from .billing import Log, call

__all__ = ["replog"]


@attrs.frozen
class Account:
    cents: int
    note: str = ""
    fax: str = attrs.field(kw_only=True)
    retries: int = 3


@library.dropped("note", fax="none")
@attrs.frozen
class Dropped:
    cents: int
    retries: int = 3


@attrs.frozen
class Renamed:
    balance: Annotated[int, library.Stored("cents")]
    remark: Annotated[str, library.Stored("note")] = ""
    fax: str = attrs.field(kw_only=True)
    retries: int = 3


@library.dropped("note", fax="none")
@attrs.frozen
class Defaulted:
    cents: int
    retries: Annotated[int, library.Stored(default=3)] = 5


@attrs.frozen
class Undeclared:
    cents: int
    fax: str = attrs.field(kw_only=True)
    retries: int = 3


def opened(cents: int, note: str = "n") -> Account:
    return Account(cents, note, fax="f")


def bank(row: Any, make: Callable[[int], Any], delay_ms: int = 1, *, cancels: bool = True) -> Any:
    """Return a service class whose records have the class ``row``, and come from ``make``."""

    class Bank(library.Service):
        accounts = library.Table[int, row]()
        groups = library.Table[int, dict[str, frozenset[row]]]()
        values = KV[row]()
        jobs = Queue[row]()
        events = RecordLog[row]()

        @library.command
        def store(self, cents: int) -> None:
            self.accounts[1] = make(cents)

        @library.command
        def nest(self, cents: int) -> None:
            self.groups[1] = {"all": frozenset({make(cents), make(cents + 1)})}

        @library.command
        def reply(self, cents: int) -> list[row | None]:
            return [make(cents), None]

        @library.command
        def recipes(self, cents: int) -> None:
            self.values.put("a", make(cents))
            self.jobs.push(make(cents))
            self.events.append(make(cents))

        @library.command
        def remind(self, cents: int) -> None:
            self.after(timedelta(milliseconds=delay_ms), self.keep, make(cents))

        @library.command
        def postpone(self, cents: int) -> None:
            self.after(timedelta(hours=1), self.keep, make(cents))

        @library.command
        def forget(self, cents: int) -> None:
            if cancels:
                self.cancel(self.keep, make(cents))

        @library.command
        def keep(self, account: row) -> None:
            self.accounts[2] = account

    return Bank


Old = bank(Account, opened)
Miscounting = bank(Dropped, lambda cents: Dropped(cents + 1))
METHODS = ["store", "nest", "reply", "recipes", "remind"]
type NewLog = Callable[..., Log]


def logged(new_log: NewLog, *methods: str, old: Any = Old) -> Log:
    log = new_log(old())
    log.save()
    for method in methods:
        log.submit(call(getattr(old, method), 7))
    log.life.slot(Tick())
    log.close_segment()
    return log


def rehearsed(log: Log, new: Any) -> Rehearsal:
    return rehearse(log.backup, log.archive, new())


@pytest.mark.parametrize("method", METHODS)
def test_a_dropped_or_renamed_field_is_no_difference(new_log: NewLog, method: str) -> None:
    log = logged(new_log, method)
    for new in bank(Dropped, Dropped), bank(Renamed, lambda cents: Renamed(cents, "n", fax="f")):
        result = rehearsed(log, new)
        assert (result.verdict, result.difference, result.varying.get(method, [])) == ("SAME", None, [])


@pytest.mark.parametrize("method", METHODS)
def test_a_wrong_field_beside_a_declared_change_is_named(new_log: NewLog, method: str) -> None:
    log = logged(new_log, method)
    builds = [
        (Miscounting, "cents"),
        (bank(Dropped, lambda cents: Dropped(cents, retries=4)), "retries"),
        (bank(Defaulted, lambda cents: Defaulted(cents + 1)), "cents"),
        (bank(Defaulted, lambda cents: Defaulted(cents, retries=4)), "retries"),
    ]
    for new, field in builds:
        difference = rehearsed(log, new).difference
        assert difference is not None
        assert {name.rpartition(".")[2] for name in difference.fields} == {field}


@pytest.mark.parametrize("method", METHODS)
def test_a_new_default_in_place_of_the_old_one_is_passed_over(new_log: NewLog, method: str) -> None:
    result = rehearsed(logged(new_log, method), bank(Defaulted, Defaulted))
    [passed_over] = result.passed_over.values()
    assert result.verdict == "INCONCLUSIVE"
    assert all(name.endswith(".retries") for name in passed_over.fields)


def test_a_field_that_is_removed_without_a_declaration_differs(new_log: NewLog) -> None:
    result = rehearsed(logged(new_log, "reply"), bank(Undeclared, lambda cents: Undeclared(cents, fax="f")))
    assert result.difference is not None
    assert result.difference.fields == ("result.note",)


@pytest.mark.parametrize("is_plain", [True, False], ids=["job", "grant"])
def test_a_taken_job_is_compared_without_its_dropped_field(new_log: NewLog, is_plain: bool) -> None:
    log = logged(new_log, "recipes")
    log.submit(call(Old.jobs.take, "taker") if is_plain else call(Old.jobs._next, "taker", "worker"))
    log.close_segment()
    result = rehearsed(log, bank(Dropped, Dropped))
    assert (result.verdict, result.not_run) == ("SAME", 0)


@pytest.mark.parametrize("note", ["n", "a name that is too long for a timer" * 10], ids=["short", "long"])
def test_a_timer_with_a_dropped_value_may_be_moved_and_cancelled(new_log: NewLog, note: str) -> None:
    old = bank(Account, lambda cents: opened(cents, note))
    log = logged(new_log, "postpone", "postpone", "forget", old=old)
    assert rehearsed(log, bank(Dropped, Dropped)).verdict == "SAME"


def test_other_timers_still_differ(new_log: NewLog) -> None:
    log = logged(new_log, "remind", "postpone", "forget", old=bank(Dropped, Dropped))
    assert rehearsed(log, bank(Dropped, Dropped, delay_ms=2)).verdict == "DIFFERENT"
    assert rehearsed(log, bank(Dropped, Dropped, cancels=False)).verdict == "DIFFERENT"


def test_the_report_leaves_out_a_timer_that_has_only_another_name(new_log: NewLog) -> None:
    log = logged(new_log)
    log.submit(call(Old.remind, 7), call(Old.postpone, 8))
    log.close_segment()
    difference = rehearsed(log, bank(Dropped, Dropped, delay_ms=2)).difference
    assert difference is not None
    assert (difference.methods, len(difference.timers)) == (("remind",), 2)


def test_both_sides_are_printed_as_the_new_code_reads_them(replog: Replog, new_log: NewLog) -> None:
    log = logged(new_log, "store")
    machine = f"{__name__}:Miscounting"
    done = replog("upgrade", "rehearse", log.backup, "--archive", log.archive, "--state-machine", machine)
    assert done.out.splitlines()[-2:] == [
        '  old        {"cents": 7, "retries": 3, "fax": "none"}',
        '  new        {"cents": 8, "retries": 3, "fax": "none"}',
    ]
