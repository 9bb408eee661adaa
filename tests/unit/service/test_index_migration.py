"""Indexes during a migration: every lookup is right, and from cluster version 11 none reads its whole table."""

import contextlib
import random

import pytest

import replog
from replog import testing
from replog.apply.submission_format import ActivateCluster, ActivateMachine, MigrateStep
from replog.service.tables.index import Index
from replog.service.versions import migration
from replog.testing import Sandbox

from .migrating import First, Second


@pytest.fixture(autouse=True)
def small_steps(monkeypatch):
    monkeypatch.setattr(migration, "STEP_KEYS_MAX", 3)


@pytest.fixture(params=[11, 12])
def step_in_the_table(request, monkeypatch):
    """Run a test at both cluster versions that have a preparation. Return a step that follows the first three rows."""
    monkeypatch.setattr(testing, "NEWEST_CLUSTER_VERSION", request.param)
    return 3 if request.param == 11 else 1


def started(monkeypatch, machine, cluster_version=11):
    monkeypatch.setattr(testing, "NEWEST_CLUSTER_VERSION", cluster_version)
    return Sandbox(machine)


def steps(sandbox, version=2):
    """Activate a version, and yield the versions in force before each step of its migration."""
    sandbox._apply(ActivateMachine(version, 1))
    while (versions := sandbox._applier.versions).migration and not versions.migration.error:
        yield versions
        sandbox._apply(MigrateStep(version, versions.migration.steps))


def stored(sandbox):
    return dict(sandbox._store.scan(b"", None))


def write_at_random(sandbox, people, draw):
    number, name, age = draw.randrange(10), draw.choice("abcdefghijkl"), draw.randrange(6)
    if draw.random() < 0.25:
        sandbox.call(First.remove, number)
        people.pop(number, None)
        return
    is_taken = any(row[0] == name for other, row in people.items() if other != number)
    with pytest.raises(replog.Duplicate) if is_taken else contextlib.nullcontext():
        sandbox.call(First.save, number, name, age)
        people[number] = name, age


@pytest.mark.slow
@pytest.mark.parametrize(
    ("cluster_version", "seed"), [(10, 0), (10, 1), *((11 + seed % 2, seed) for seed in range(12))]
)
def test_writes_between_the_steps_leave_every_index_right(monkeypatch, cluster_version, seed):
    sandbox, people, draw = started(monkeypatch, First(), cluster_version), {}, random.Random(seed)
    for _ in range(12):
        write_at_random(sandbox, people, draw)
    sandbox.restart(Second())
    for _ in steps(sandbox):
        sandbox._check_invariants()
        write_at_random(sandbox, people, draw)
        if draw.random() < 0.1:
            sandbox.restart()
    fresh = Sandbox(Second())
    for number, row in people.items():
        fresh.call(Second.save, number, *row)
    assert stored(sandbox) == stored(fresh)


def filled(monkeypatch, cluster_version=11):
    sandbox = started(monkeypatch, First(), cluster_version)
    for number in range(12):
        sandbox.call(First.save, number, f"name {number}", number)
    sandbox.restart(Second())
    return sandbox


@pytest.mark.slow
@pytest.mark.parametrize(("cluster_version", "is_bounded"), [(10, False), (11, True)])
def test_no_lookup_computes_the_entries_of_other_rows(monkeypatch, cluster_version, is_bounded):
    sandbox, entries, most = filled(monkeypatch, cluster_version), [], 0
    entry = Index._entries
    monkeypatch.setattr(Index, "_entries", lambda *arguments: entries.append(1) or entry(*arguments))
    for _ in steps(sandbox):
        entries.clear()
        assert sandbox.call(First.named, "name 7") == [7]
        sandbox._applier.violations()  # scans every index
        most = max(most, len(entries))
    assert (most == 0) == is_bounded


def test_the_version_takes_effect_after_the_indexes_are_built(monkeypatch):
    sandbox = filled(monkeypatch)
    phases = {
        (versions.machine, any(key.startswith(b"people#added/") for key in stored(sandbox)))
        for versions in steps(sandbox)
    }
    assert phases == {(1, False), (1, True), (2, True)}


def test_a_kept_index_is_never_rewritten(monkeypatch):
    sandbox = filled(monkeypatch)

    def kept():
        return [key for key in stored(sandbox) if b"#kept/" in key or b"#rarely_changed/" in key]

    before = kept()
    assert all(kept() == before for _ in steps(sandbox))


@pytest.mark.slow
def test_a_write_behind_the_cursor_can_show_that_an_index_has_changed(monkeypatch):
    sandbox = filled(monkeypatch)
    last = max(versions.migration.steps for versions in steps(filled(monkeypatch)) if versions.is_preparing)
    for versions in steps(sandbox):
        if versions.migration.steps == last:
            sandbox.call(First.save, 0, "c", 0)
        sandbox._check_invariants()
    sandbox._check_invariants()


@pytest.mark.slow
def test_a_migration_that_began_below_cluster_version_11_keeps_its_rules(monkeypatch):
    sandbox = filled(monkeypatch, cluster_version=10)
    for versions in steps(sandbox):
        assert versions.machine == 2
        sandbox._apply(ActivateCluster(11))
        sandbox._check_invariants()
    assert not any(key.startswith((b"+", b"!")) for key in stored(sandbox))


def test_code_without_the_new_version_stops_during_the_preparation(monkeypatch):
    sandbox = filled(monkeypatch)
    assert next(steps(sandbox)).machine == 1
    with pytest.raises(replog.UnsupportedVersion, match="version 2 is being activated"):
        sandbox.restart(First())


class Numbers(replog.Service):
    numbers = replog.Table[int, int]()

    @replog.command
    def put(self, key: int, number: int) -> None:
        self.numbers[key] = number


def indexed(value_of):
    class Indexed(Numbers, version=2):
        by_value = Numbers.numbers.index(value_of, since=2)

        @replog.query(since=2)
        def ordered(self) -> list[int]:
            return [key for key, _ in self.by_value.scan()]

    return Indexed


def with_numbers(*numbers):
    sandbox = Sandbox(Numbers())
    for key, number in enumerate(numbers):
        sandbox.call(Numbers.put, key, number)
    return sandbox


def test_a_row_that_the_new_index_refuses_is_written_and_pauses_the_preparation(step_in_the_table):
    sandbox, new = with_numbers(1, 2, 3, 4, 5), indexed(lambda number: 60 // number)
    sandbox.restart(new())
    for versions in steps(sandbox):
        if versions.migration.steps == step_in_the_table:  # behind the cursor, in a table that has no index yet
            sandbox.call(Numbers.put, 0, 0)
    versions = sandbox._applier.versions
    assert (versions.machine, "ZeroDivisionError" in versions.migration.error) == (1, True)
    sandbox.call(Numbers.put, 0, 6)
    sandbox.upgrade()
    assert sandbox.call(new.ordered) == [0, 4, 3, 2, 1]


@pytest.mark.usefixtures("step_in_the_table")
def test_corrected_code_builds_the_index_anew():
    sandbox = with_numbers(1, 2, 3, 4, 0)
    with pytest.raises(replog.CommandFailed):
        sandbox.upgrade(indexed(lambda number: 60 // number)())
    corrected = indexed(lambda number: number)
    sandbox.upgrade(corrected())
    assert sandbox.call(corrected.ordered) == [4, 0, 1, 2, 3]


@pytest.mark.usefixtures("step_in_the_table")
def test_a_paused_preparation_starts_again_with_the_corrected_code():
    """``Sandbox.upgrade`` would abort the failed activation. A cluster leaves it paused, with its cursor."""
    sandbox = with_numbers(1, 2, 3, 4, 0)
    sandbox.restart(indexed(lambda number: 60 // number)())
    list(steps(sandbox))
    paused = sandbox._applier.versions.migration
    assert paused.error
    assert paused.cursor
    corrected = indexed(lambda number: number)
    sandbox.restart(corrected())
    list(steps(sandbox))
    assert sandbox.call(corrected.ordered) == [4, 0, 1, 2, 3]


@pytest.mark.usefixtures("step_in_the_table")
def test_an_entry_moves_if_a_converted_row_reads_back_with_another_value():
    class Floats(replog.Service, version=2, previous=Numbers):
        numbers = replog.Table[int, float]()
        numbers.migrate(to=2, old=int, up=lambda number: number)
        by_text = numbers.index(repr)

        @replog.query
        def find(self, text: str) -> list[int]:
            return [key for key, _ in self.by_text.find(text)]

    sandbox = with_numbers(1)
    sandbox.upgrade(Floats())
    assert (sandbox.call(Floats.find, "1.0"), sandbox.call(Floats.find, "1")) == ([0], [])


@pytest.mark.usefixtures("step_in_the_table")
def test_rows_that_the_new_index_refuses_only_briefly_do_not_delay_the_preparation():
    sandbox, new = with_numbers(1, 2, 3, 4, 5), indexed(lambda number: 60 // number)
    sandbox.restart(new())
    for versions in steps(sandbox):
        assert versions.migration.steps < 20
        if versions.is_preparing:
            for number in (0, 6 + versions.migration.steps):
                sandbox.call(Numbers.put, 0, number)
    assert sandbox._applier.versions.migration is None
    assert sandbox.call(new.ordered) == [0, 4, 3, 2, 1]


def test_an_index_that_a_deploy_replaces_during_the_preparation_is_complete(step_in_the_table):
    class Other(Numbers, version=2):
        descending = Numbers.numbers.index(lambda number: -number, since=2)

        @replog.query(since=2)
        def ordered(self) -> list[int]:
            return [key for key, _ in self.descending.scan()]

    sandbox = with_numbers(*range(8))
    sandbox.restart(indexed(lambda number: number)())
    for versions in steps(sandbox):
        if versions.migration.steps == step_in_the_table + 1:
            sandbox.restart(Other())
    assert sandbox.call(Other.ordered) == [7, 6, 5, 4, 3, 2, 1, 0]


@pytest.mark.usefixtures("step_in_the_table")
def test_a_wrong_conversion_pauses_the_preparation_so_that_no_index_keeps_its_values():
    def converted(up):
        class Texts(replog.Service, version=2, previous=Numbers):
            numbers = replog.Table[int, str]()
            numbers.migrate(to=2, old=int, up=up)
            by_text = numbers.index(lambda text: text)

            @replog.query
            def find(self, text: str) -> list[int]:
                return [key for key, _ in self.by_text.find(text)]

        return Texts

    sandbox, corrected = with_numbers(7), converted(str)
    with pytest.raises(replog.CommandFailed, match="must be str"):
        sandbox.upgrade(converted(lambda number: number)())
    sandbox.upgrade(corrected())
    assert sandbox.call(corrected.find, "7") == [0]


@pytest.mark.usefixtures("step_in_the_table")
def test_a_scan_keeps_its_bounds_in_the_second_copy_of_an_index():
    old = indexed(lambda number: number)

    class Negated(Numbers, version=3, previous=old):
        by_value = Numbers.numbers.index(lambda number: -number)

        @replog.query
        def between(self, start: int, stop: int) -> list[int]:
            return [key for key, _ in self.by_value.scan(start=start, stop=stop)]

    sandbox = with_numbers(*range(6))
    sandbox.upgrade(old())
    sandbox.restart(Negated())
    found = [sandbox.call(Negated.between, -3, -1) for versions in steps(sandbox, 3) if not versions.is_preparing]
    assert found == [[3, 2]] * len(found) != []


@pytest.mark.usefixtures("step_in_the_table")
def test_corrected_code_builds_the_second_copy_anew():
    old = indexed(lambda number: number)

    def changed(value_of):
        class Changed(Numbers, version=3, previous=old):
            by_value = Numbers.numbers.index(value_of)

            @replog.query
            def ordered(self) -> list[int]:
                return [key for key, _ in self.by_value.scan()]

        return Changed

    sandbox, corrected = with_numbers(1, 2, 3, 4, 0), changed(lambda number: -number)
    sandbox.upgrade(old())
    with pytest.raises(replog.CommandFailed):
        sandbox.upgrade(changed(lambda number: 60 // number)())
    sandbox.restart(corrected())
    found = [sandbox.call(corrected.ordered) for versions in steps(sandbox, 3) if not versions.is_preparing]
    assert found == [[3, 2, 1, 0, 4]] * len(found) != []


@pytest.mark.usefixtures("step_in_the_table")
def test_a_migration_with_a_preparation_deletes_a_dropped_table():
    class Words(replog.Service, version=2, previous=Numbers, drops=["numbers"]):
        words = replog.Table[int, str]()
        by_word = words.index(str.lower)

    sandbox = with_numbers(1, 2)
    sandbox.upgrade(Words())
    assert stored(sandbox) == {}


@pytest.mark.usefixtures("step_in_the_table")
def test_a_write_to_a_table_without_an_index_reaches_the_upcoming_one():
    class Indexed(replog.Service, version=2, previous=Numbers):
        numbers = replog.Table[int, int]()
        by_value = numbers.index(abs)

        @replog.query
        def find(self, number: int) -> list[int]:
            return [key for key, _ in self.by_value.find(number)]

    sandbox, last = with_numbers(1, 2, 3, 4, 5), 1
    sandbox.restart(Indexed())
    for versions in steps(sandbox):
        if versions.is_preparing:
            sandbox.call(Numbers.put, 0, last := last + 10)
    assert sandbox.call(Indexed.find, last) == [0]
