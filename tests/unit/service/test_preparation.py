"""An activation takes effect only after the new version has been tried on all data, and can be aborted until then."""

from datetime import timedelta
from typing import Literal
from unittest import mock

import pytest

import replog
from replog import testing
from replog.apply.machine_hooks import ScrubCursor, ScrubStep
from replog.apply.submission_format import (
    AbortActivation,
    ActivateCluster,
    ActivateMachine,
    BeginActivation,
    MigrateStep,
)
from replog.recipes import KV
from replog.service.schema import timer_check
from replog.service.values import keys
from replog.service.versions import index_repair, migration
from replog.testing import Sandbox

from .migrating import First, Second


@pytest.fixture(autouse=True)
def small_steps(monkeypatch):
    monkeypatch.setattr(migration, "STEP_KEYS_MAX", 3)


class Texts(replog.Service):
    rows = replog.Table[int, str]()

    @replog.command
    def put(self, key: int, text: str) -> None:
        self.rows[key] = text

    @replog.command
    def remind(self, key: int) -> None:
        self.after(timedelta(hours=1), self._fire, key)

    @replog.command
    def _fire(self, key: int | None) -> None:
        pass


def numbers(up=int, row=int, value_of=None, unique=False):
    """Return version 2 of ``Texts``, which converts the rows and no longer has the command ``_fire``."""

    class Numbers(replog.Service, version=2, previous=Texts):
        rows = replog.Table[int, row]()
        rows.migrate(to=2, old=str, up=up)
        if value_of:
            by_value = rows.index(value_of, unique=unique)

    return Numbers


def deployed(new, *texts):
    sandbox = Sandbox(Texts())
    for key, text in enumerate(texts):
        sandbox.call(Texts.put, key, str(text))
    sandbox.restart(new())
    return sandbox


def versions(sandbox):
    return sandbox._applier.versions


def steps(sandbox, entry=None):
    """Apply an entry, by default the activation. Then yield before each step, until the migration ends or stops."""
    sandbox._apply(entry or ActivateMachine(2, 1))
    while (progress := versions(sandbox).migration) and not progress.is_stopped:
        assert progress.steps < 200
        yield progress
        sandbox._apply(MigrateStep(2, progress.steps))


def run(sandbox, entry=None):
    """Return the error with which the steps stop, or ""."""
    list(steps(sandbox, entry))
    return versions(sandbox).migration.error if versions(sandbox).migration else ""


def preparation_steps(sandbox):
    return sum(versions(sandbox).is_preparing for _ in steps(sandbox))


def test_the_error_counts_the_bad_rows_and_names_the_first(monkeypatch):
    monkeypatch.setattr(migration, "STEP_KEYS_MAX", 6)
    sandbox = deployed(new := numbers(), *(f"x{key}" if key % 2 else key for key in range(20)))
    error = run(sandbox)
    assert "10 rows" in error
    assert [key for key in range(20) if f"rows[{key}]" in error] == [1, 3, 5, 7, 9]
    assert versions(sandbox).machine == 1
    for key in range(1, 20, 2):
        sandbox.call(Texts.put, key, str(key))
    assert run(sandbox) == ""
    assert sandbox.rows(new.rows) == {key: key for key in range(20)}


def test_the_values_of_a_part_are_tried():
    class Before(replog.Service):
        settings = KV[str]()

    class After(replog.Service, version=2, previous=Before):
        settings = KV[int]()
        settings.migrate(to=2, old=str, up=int)

    sandbox = Sandbox(Before())
    sandbox.call(Before.settings.put, "size", "large")
    with pytest.raises(replog.CommandFailed, match="'size'"):
        sandbox.upgrade(After())
    sandbox.restart(Before())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("new", "write", "reported"),
    [
        (numbers(), (Texts.put, 0, "x"), "rows[0]: ValueError"),
        (numbers(value_of=abs, unique=True), (Texts.put, 0, "-7"), "the same value for rows[7]"),
        (numbers(value_of=lambda number: 1 // (number + 1)), (Texts.put, 0, "-1"), "rows[0]: ZeroDivisionError"),
        (numbers(), (Texts.remind, 1), "it calls _fire"),
    ],
)
def test_a_bad_write_before_any_step_succeeds_and_keeps_the_old_version(new, write, reported):
    for step in range(preparation_steps(deployed(new, *range(8)))):
        sandbox = deployed(new, *range(8))
        for progress in steps(sandbox):
            if progress.steps == step:
                sandbox.call(*write)
        assert versions(sandbox).machine == 1
        assert reported in versions(sandbox).migration.error


@pytest.mark.slow
def test_duplicates_that_are_repaired_meanwhile_do_not_pause_the_preparation():
    sandbox = deployed(numbers(value_of=abs, unique=True), *range(12))
    for _ in steps(sandbox):
        for sign in (0, 1) if versions(sandbox).is_preparing else ():
            for key in range(12):
                sandbox.call(Texts.put, key, str(key * sign))
        if versions(sandbox).migration.steps > 12:
            break
    assert run(sandbox) == ""
    assert versions(sandbox).machine == 2


@pytest.mark.parametrize("write", [(Texts.put, 4, "x"), (Texts.remind, 1)])
def test_a_bad_write_behind_the_check_of_the_suspects_is_found(write):
    def add_repaired_suspects(keys):
        for key in keys:
            sandbox.call(Texts.put, key, "x")
            sandbox.call(Texts.put, key, "1")

    sandbox = deployed(numbers(), *range(9))
    for progress in steps(sandbox):
        if progress.steps == 3:  # the rows are done, and the next step checks the first three suspects
            add_repaired_suspects(range(5, 9))
        elif progress.steps == 4:
            add_repaired_suspects(range(4))
            sandbox.call(*write)
    assert (versions(sandbox).machine, "1 row or timer" in versions(sandbox).migration.error) == (1, True)


def test_an_os_error_of_up_names_the_row_and_lets_a_command_repair_it():
    def up(text):
        if text == "x":
            raise OSError("Value too large")  # as from datetime.fromtimestamp
        return int(text)

    sandbox = deployed(numbers(up=up, value_of=abs), "x")
    assert "rows[0]: OSError" in run(sandbox)
    sandbox.call(Texts.put, 0, "1")
    assert (run(sandbox), versions(sandbox).machine) == ("", 2)


def test_none_may_repeat_in_a_unique_index():
    assert run(deployed(numbers(value_of=lambda number: number or None, unique=True), 0, 0, 1)) == ""


def test_a_unique_value_that_changes_when_it_is_stored_is_refused():
    assert "by_value changes" in run(deployed(numbers(row=float, value_of=repr, unique=True), 1))


@pytest.mark.slow
def test_a_row_that_grows_beyond_the_limit_is_found_beforehand():
    sandbox = deployed(numbers(up=lambda text: bytes(int(text)), row=bytes), 2**24)
    assert "the limit" in run(sandbox)
    assert versions(sandbox).machine == 1


@pytest.mark.slow
def test_rows_that_grow_do_not_exceed_the_write_limit_of_a_step(monkeypatch):
    monkeypatch.setattr(migration, "STEP_KEYS_MAX", 256)
    assert run(deployed(numbers(up=lambda text: bytes(int(text)), row=bytes), *[2**23] * 9)) == ""


@pytest.mark.slow
@pytest.mark.parametrize(("cluster_version", "rows_max"), [(11, 256), (12, 64)])
def test_a_step_converts_few_rows_so_that_heartbeats_go_on(monkeypatch, cluster_version, rows_max):
    monkeypatch.setattr(migration, "STEP_KEYS_MAX", 256)
    monkeypatch.setattr(testing, "NEWEST_CLUSTER_VERSION", cluster_version)
    converted, counts = set(), []
    sandbox = deployed(numbers(up=lambda text: converted.add(text) or int(text)), *range(300))
    for progress in steps(sandbox):
        counts.append(len(converted) if progress.steps else 0)
        converted.clear()
    assert max(counts) == rows_max


def test_the_background_comparison_of_indexes_waits_while_steps_run():
    sandbox = deployed(numbers(), 1, 2, 3, "x")
    with mock.patch.object(index_repair, "scrub_step", return_value=ScrubStep(ScrubCursor())):
        assert {sandbox._applier.upkeep.scrub_indexes() for _ in steps(sandbox)} == {None}
        assert versions(sandbox).migration.error
        assert sandbox._applier.upkeep.scrub_indexes() == ""


def test_an_entry_without_its_row_makes_the_migration_rebuild_a_kept_index():
    def indexed(**keywords):
        class Indexed(Texts, **keywords):
            by_text = Texts.rows.index(str.lower, unique=True)

        return Indexed

    sandbox = Sandbox((old := indexed())())
    sandbox.call(Texts.put, 1, "a")
    right = sandbox.rows(b"")
    sandbox.restart(indexed(version=2, previous=old)())
    sandbox._store.write({old.by_text._entries(keys.encode(9), "a")[0]: keys.encode(9)})
    assert run(sandbox) == ""
    assert sandbox.rows(b"") == right


def test_every_timer_of_a_changed_command_is_checked(monkeypatch):
    monkeypatch.setattr(timer_check, "ACTIVATION_TIMERS_MAX", 2)

    class Narrow(replog.Service, version=2, previous=Texts):
        rows = Texts.rows

        @replog.command
        def _fire(self, key: Literal[0, 1, 2, 3, 4, 5, 6]) -> None:
            pass

    for count, error in ((7, ""), (9, "2 rows or timers")):
        sandbox = deployed(Narrow)
        for key in range(count):
            sandbox.call(Texts.remind, key)
        assert error in run(sandbox)
        assert versions(sandbox).machine == (1 if error else 2)


def test_a_suspect_timer_that_is_parked_meanwhile_does_not_stop_the_activation():
    class Failing(Texts):
        @replog.command
        def _fire(self, key: int | None) -> None:
            raise KeyError(key)

    class Numbers(replog.Service, version=2, previous=Failing):
        rows = replog.Table[int, int]()
        rows.migrate(to=2, old=str, up=int)

    sandbox = deployed(Numbers, *range(9))
    for progress in steps(sandbox):
        if progress.steps == 1:
            sandbox.call(Texts.remind, 1)
            sandbox._time_ms += 2 * 3600 * 1000  # the next step's slot fires the timer
    assert (versions(sandbox).machine, len(sandbox.parked_timers)) == (2, 1)


def test_the_steps_count_their_rows_and_leave_appended_ones_to_the_commands():
    sandbox, counts = deployed(numbers(value_of=abs), *range(9)), []
    for progress in steps(sandbox):
        if versions(sandbox).is_preparing and progress.steps:
            counts.append(progress.rows)
            for key in range(5):
                sandbox.call(Texts.put, 100 * progress.steps + key, "1")
    assert counts == [3, 6, 9]
    sandbox.restart()  # this compares every index entry


@pytest.mark.parametrize(("cluster_version", "digests"), [(12, 2), (13, 1)])
def test_corrected_code_computes_the_same_writes_while_the_preparation_is_paused(monkeypatch, cluster_version, digests):
    monkeypatch.setattr(testing, "NEWEST_CLUSTER_VERSION", cluster_version)
    found = set()
    for value_of in (abs, str):
        sandbox = deployed(numbers(value_of=abs, unique=True), 1, -1)
        assert run(sandbox)
        sandbox.restart(numbers(value_of=value_of, unique=True)())
        sandbox.call(Texts.put, 0, "5")
        found.add(sandbox.digest)
        sandbox.upgrade()
        sandbox.restart()
    assert len(found) == digests


@pytest.mark.slow
def test_finalizing_before_any_step_of_cluster_version_12_gives_the_same_rows_and_entries(monkeypatch):
    count = len(list(steps(expected := after_a_plain_machine({}))))
    monkeypatch.setattr(testing, "NEWEST_CLUSTER_VERSION", 12)
    for step in range(count):
        for progress in steps(sandbox := after_a_plain_machine({})):
            if progress.steps == step:
                sandbox._apply(ActivateCluster(13))
        assert sandbox.rows(b"") == expected.rows(b"")


# --- aborts and dry runs ---


def test_an_abort_before_any_step_leaves_the_state_as_it_was():
    new = numbers(value_of=abs, unique=True)
    for step in range(preparation_steps(deployed(new, *range(8)))):
        sandbox = deployed(new, *range(8))
        before = sandbox.rows(b"")
        next(progress for progress in steps(sandbox) if progress.steps == step)
        for _ in steps(sandbox, AbortActivation(2, 0)):
            sandbox.call(Texts.put, 0, "0")
            sandbox._apply(ActivateMachine(2, 1))
        sandbox.restart(Texts())
        assert (sandbox.rows(b""), versions(sandbox).aborts) == (before, 1)


def test_an_abort_deletes_the_index_of_code_that_was_replaced():
    sandbox = deployed(numbers(value_of=abs), 1, 2, "x")
    before = sandbox.rows(b"")
    assert run(sandbox)
    sandbox.restart(numbers()())
    run(sandbox, AbortActivation(2, 0))
    assert sandbox.rows(b"") == before


def test_an_abort_keeps_the_indexes_of_the_version_in_force():
    class Before(Texts):
        b = Texts.rows.index(len)
        d = Texts.rows.index(str.lower)

    class After(replog.Service, version=2, previous=Before):
        rows = replog.Table[int, str]()
        a, b, b0, e = map(rows.index, [str.upper] * 4)

    sandbox = Sandbox(Before())
    sandbox.call(Before.put, 1, "x")
    before = sandbox.rows(b"")
    sandbox.restart(After())
    run(sandbox, BeginActivation(2, 1, 0, is_dry_run=True))
    assert sandbox.rows(b"").keys() > before.keys()
    run(sandbox, AbortActivation(2, 0))
    assert sandbox.rows(b"") == before


def test_an_abort_has_no_effect_once_the_version_is_in_force():
    sandbox = deployed(new := numbers(), *range(8))
    for _ in steps(sandbox):
        if versions(sandbox).machine == 2:
            sandbox._apply(AbortActivation(2, 0))
    assert (sandbox.rows(new.rows)[7], versions(sandbox).aborts) == (7, 0)


def test_a_late_copy_of_an_entry_does_not_undo_an_abort_or_abort_the_next_activation():
    sandbox = deployed(numbers(), 1)
    sandbox._apply(begin := BeginActivation(2, 1, 0, is_dry_run=False))
    run(sandbox, AbortActivation(2, 0))
    run(sandbox, begin)
    assert versions(sandbox).machine == 1
    sandbox._apply(BeginActivation(2, 1, 1, is_dry_run=False))
    run(sandbox, AbortActivation(2, 0))
    assert versions(sandbox).machine == 2


def test_a_dry_run_stops_before_the_version_takes_effect():
    sandbox = deployed(numbers(), 1)
    assert run(sandbox, BeginActivation(2, 1, 0, is_dry_run=True)) == ""
    sandbox._apply(MigrateStep(2, versions(sandbox).migration.steps))
    assert (versions(sandbox).machine, versions(sandbox).activation_phase) == (1, "passed")
    assert (run(sandbox), versions(sandbox).machine) == ("", 2)


def test_a_preparation_of_cluster_version_11_gets_the_full_check_and_an_abort_after_finalizing(monkeypatch):
    monkeypatch.setattr(testing, "NEWEST_CLUSTER_VERSION", 11)
    sandbox = deployed(numbers(value_of=abs, unique=True), 1, 1, *range(2, 9))
    before = sandbox.rows(b"")
    for progress in steps(sandbox):
        if progress.steps < 4:
            sandbox._apply(AbortActivation(2, 0))
        else:
            sandbox._apply(ActivateCluster(12))
    assert "2 rows" in versions(sandbox).migration.error
    run(sandbox, AbortActivation(2, 0))
    assert sandbox.rows(b"") == before


# --- after the version has taken effect ---


def test_cluster_version_11_keeps_its_cursors_which_the_digest_covers(monkeypatch):
    monkeypatch.setattr(testing, "NEWEST_CLUSTER_VERSION", 11)
    cursors = [progress.cursor for progress in steps(deployed(numbers(), *range(4)))]
    assert cursors == [b"", b"\0\0" + Texts.rows._stored_key(3)]


def test_a_deploy_that_changes_the_list_of_ranges_makes_no_step_skip_rows():
    class WithSpare(replog.Service, version=2, previous=Texts):
        rows = replog.Table[int, int]()
        rows.migrate(to=2, old=str, up=int)
        spare = replog.Table[int, str]()
        by_text = spare.index(str.lower)

    sandbox, new = deployed(WithSpare, *range(9)), numbers()
    for _ in steps(sandbox):
        if sandbox.rows(b"rows/")[new.rows._stored_key(0)] == new.rows._encode_row(0, 2):
            sandbox.restart(new())
    assert list(sandbox.rows(b"rows/").values()) == [new.rows._encode_row(key, 2) for key in range(9)]


@pytest.mark.parametrize("row_version", [1, 3])
def test_a_row_of_a_version_that_the_code_lacks_is_an_error_from_cluster_version_12(monkeypatch, row_version):
    class Cleaned(replog.Service, version=2, min_version=2):
        rows = replog.Table[int, int](row_version=2)

        @replog.query
        def read(self, is_scan: bool) -> int:
            return next(iter(self.rows.values())) if is_scan else self.rows[0]

    monkeypatch.setattr(testing, "NEWEST_CLUSTER_VERSION", 11)
    sandbox = Sandbox(Cleaned())
    sandbox._store.write({Cleaned.rows._stored_key(0): bytes([0x92, row_version, 5])})
    assert (sandbox.call(Cleaned.read, False), sandbox.call(Cleaned.read, True)) == (5, 5)
    sandbox._apply(ActivateCluster(12))
    for is_scan in (False, True):
        with pytest.raises(replog.CommandFailed, match=f"row type of version {row_version}"):
            sandbox.call(Cleaned.read, is_scan)


def test_a_row_that_up_cannot_convert_stops_the_activation_and_not_the_start():
    class Numbers(replog.Service, version=2):
        rows = replog.Table[int, int]()
        rows.migrate(to=2, old=str, up=int, down=str)
        by_value = rows.index(abs, since=2)

    assert "rows[1]" in run(deployed(Numbers, 1, "x"))


# --- the keys of a plain state machine that the service has replaced ---

PLAIN_KEYS = {
    **dict.fromkeys([b"+", b"+=", b"+?", b"+?x", b"+?row/1", b"+4912345", b"+people#1", b"!urgent", b"people#1"], b"1"),
    **dict.fromkeys([b"!", b"!flag", b"+flag", b"+?timer/", b"+a#b/\x01"], b""),
    **dict.fromkeys([b"people#mail/ann/7", b"+people#mail/7", b"+?7", b"!a#b/"], b"7"),
}


def after_a_plain_machine(plain_keys):
    """Return a sandbox whose next version has a changed index, so that its migration writes each kind of key."""
    sandbox = Sandbox(First())
    for number, name in enumerate("abcde"):
        sandbox.call(First.save, number, name, number)
    sandbox._store.write(plain_keys)
    sandbox.restart(Second())
    return sandbox


@pytest.mark.slow
@pytest.mark.parametrize("is_aborted", [False, True])
def test_an_activation_deletes_only_its_own_keys(is_aborted):
    used, clean = after_a_plain_machine(PLAIN_KEYS), after_a_plain_machine({})
    for sandbox in (used, clean):
        assert run(sandbox, BeginActivation(2, 1, 0, is_dry_run=is_aborted)) == ""
        if is_aborted:
            run(sandbox, AbortActivation(2, 0))
        assert versions(sandbox).machine == (1 if is_aborted else 2)
    assert not any(key.startswith((b"+", b"!")) for key in clean.rows(b""))
    assert used.rows(b"") == clean.rows(b"") | PLAIN_KEYS


@pytest.mark.parametrize("key", [b"+4912345", b"!urgent"])
def test_an_activation_in_a_raised_cluster_keeps_the_keys_of_a_plain_machine(monkeypatch, key):
    monkeypatch.setattr(testing, "NEWEST_CLUSTER_VERSION", 11)
    sandbox = after_a_plain_machine({key: b"1"})
    sandbox._apply(ActivateCluster(12))
    sandbox.upgrade()
    assert (versions(sandbox).machine, sandbox.rows(b"")[key]) == (2, b"1")


def test_an_abort_after_finalizing_deletes_the_rows_that_cluster_version_11_has_listed(monkeypatch):
    monkeypatch.setattr(testing, "NEWEST_CLUSTER_VERSION", 11)
    sandbox = deployed(numbers(value_of=abs), 1)
    sandbox._apply(ActivateMachine(2, 1))
    sandbox.call(Texts.put, 0, "x")
    assert sandbox.rows(b"+")
    sandbox._apply(ActivateCluster(12))
    run(sandbox, AbortActivation(2, 0))
    assert not sandbox.rows(b"+")
