"""A trial without other members compares its conversions between processes. They import this module."""

import pytest

import replog
from replog.service.versions import process_comparison
from replog.testing import Sandbox

pytestmark = pytest.mark.slow
SETTINGS = {"separator": ""}


class First(replog.Service):
    tags = replog.Table[int, str]()
    prefixes = replog.Table[int, str]()

    @replog.command
    def fill(self) -> None:
        self.tags.update({1: "a", 2: "b", 3: "rare abcdefgh"})
        self.prefixes[0] = "#"


def join_sorted(text):
    print("a conversion may print")
    return SETTINGS["separator"].join(sorted(set(text))) + str(len(list(First.prefixes.scan())))


def join_rare_set(text):
    return First.prefixes[0] + "".join(set(text)) if text.startswith("rare") else text


class Sorted(First, version=2, previous=First):
    tags = replog.Table[int, str]()
    tags.migrate(to=2, old=str, up=join_sorted)


class Configured(First, version=2, previous=First):
    tags = replog.Table[int, str]()
    tags.migrate(to=2, old=str, up=lambda text: SETTINGS["separator"].join(sorted(set(text))))


class Unordered(First, version=2, previous=First):
    tags = replog.Table[int, str]()
    tags.migrate(to=2, old=str, up=join_rare_set)


class ByProcess(First, version=2, previous=First):
    tags = replog.Table[int, str]()
    by_hash = tags.index(hash, since=2)


def trial_of(cls, *, is_alone=True):
    sandbox = Sandbox(First())
    sandbox.call(First.fill)
    sandbox.restart(cls())
    upkeep = sandbox._applier.upkeep
    upkeep.may_start_processes = True
    while not (report := upkeep.resume_trial(0, 2, False, is_alone)).is_done:
        pass
    return report


@pytest.mark.parametrize("cls", [Unordered, ByProcess])
def test_a_result_that_depends_on_the_process_is_refused(cls):
    assert not trial_of(cls, is_alone=False).problem
    report = trial_of(cls)
    assert report.is_faulty
    assert "two processes get different results for one row of tags" in report.problem


def test_a_later_batch_is_compared_too(monkeypatch):
    monkeypatch.setattr(process_comparison, "COMPARED_BYTES_MAX", 1)
    monkeypatch.setattr(process_comparison, "_HASH_SEEDS", ("1", "2"))
    assert trial_of(Unordered).is_faulty


def test_a_conversion_may_scan_and_print():
    report = trial_of(Sorted)
    assert not report.problem
    assert "no other process" not in report.warning


def test_a_conversion_may_use_what_its_program_has_configured(monkeypatch):
    monkeypatch.setitem(SETTINGS, "separator", ",")
    report = trial_of(Configured)
    assert (report.problem, report.warning) == ("", "")


def test_a_class_that_no_process_can_import_causes_a_warning(monkeypatch):
    class Local(Configured):
        pass

    monkeypatch.setattr(Configured, "__module__", "missing_module")
    for cls, cause in ((Local, "in a function"), (Configured, "missing_module")):
        report = trial_of(cls)
        assert not report.problem
        assert cause in report.warning
