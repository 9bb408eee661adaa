"""An added, changed or removed index needs only a deploy, and no answer is wrong meanwhile (D4)."""

import random
from datetime import timedelta
from itertools import count

import msgspec
import pytest

import replog
from replog.apply.applier import Applier
from replog.apply.deploys.versions import LOGGED_RESULTS, IndexState
from replog.apply.submission_format import AbortActivation, ActivateCluster, ActivateMachine, MigrateStep, Reindex, Tick
from replog.service.tables import table_scan
from replog.service.versions import index_upkeep
from replog.testing import Sandbox
from tests.unit.apply import replica_pair
from tests.unit.apply.replica_pair import Replicas, request

NOT_READY = "IndexNotReady: the index by_name is not ready"


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(index_upkeep, "BUILD_KEYS_MAX", 3)
    monkeypatch.setattr(table_scan, "SCANNED_ROWS_MAX", 8)


def service(function=None, *, unique=False, has_items=False):
    class Users(replog.Service):
        users = replog.Table[int, str]()
        found = replog.Table[str, int]()
        if function is not None:
            by_name = (users.index_each if has_items else users.index)(function, unique=unique)

        @replog.command
        def put(self, number: int, name: str | None) -> None:
            if name is None:
                self.users.pop(number, None)
            else:
                self.users[number] = name

        @replog.query
        def find(self, name: str, handling: str = "") -> list[int]:
            try:
                return [number for number, _ in self.by_name.find(name)]
            except RuntimeError:
                if handling == "swallow":
                    return []
                raise {"reject": replog.Rejected, "replace": KeyError}.get(handling, ValueError)() from None

        @replog.command
        def count(self, name: str, handling: str = "") -> None:
            self.found[name] = len(self.find(name, handling))

        @replog.command
        def count_later(self, name: str, handling: str) -> None:
            self.after(timedelta(0), self.count, name, handling)

        @replog.query
        def counts(self) -> list[int]:
            return list(self.found.values())

    return Users


Users = service()


def lower(name):
    return name.lower()


def same(name):
    return name


def letters(name):
    return set(name)


def small_letters(name):
    return {letter for letter in name if letter.islower()}


def first(name):
    return name[0]


def deployed(old, new, names):
    """Return replicas whose second has stored the names with ``old``, and whose first has then led with ``new``."""
    replicas = Replicas(new(), old())
    for number, name in enumerate(names):
        replicas.call(Users.put, number, name, leader=1)
    replicas.run(Tick())
    return replicas


def step(replicas, leader=0):
    """Run one step of the build, and return whether there was one."""
    progress = replicas.appliers[leader].versions.migration
    if progress is not None:
        replicas.run(MigrateStep(1, progress.steps), leader=leader)
    return progress is not None


def build(replicas, leader=0):
    """Run the build to its end, and return its number of steps."""
    return next(steps for steps in range(1000) if not step(replicas, leader))


def entries(store):
    return dict(store.scan(b"users#", b"users$"))


def fresh_entries(cls, rows):
    replicas = Replicas(cls())
    for number, name in rows.items():
        replicas.call(Users.put, number, name)
    return entries(replicas.stores[0])


def many(length=12):
    return [f"Ann{number}" for number in range(length)]


BUILDS = [(None, False), (same, False), (lower, False), (first, False), (letters, True), (small_letters, True)]


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 12))])
def test_answers_equal_those_of_a_dict_through_deploys_and_rollbacks(seed):
    rng = random.Random(seed)
    classes = [service(function, has_items=has_items) for function, has_items in BUILDS]
    replicas = Replicas(*(cls() for cls in classes))
    rows, leader, answers = {}, 0, 0
    keys = rng.choice([8, 20])

    def values(name):
        function, has_items = BUILDS[leader]
        return function(name) if has_items else {function(name)}

    for _ in range(400):
        name = "".join(rng.choices("aAbB", k=2))
        choice = rng.random()
        if choice < 0.05:
            leader = rng.randrange(len(BUILDS))
            replicas.run(Tick(), leader=leader)
        elif choice < 0.45:
            if step(replicas, leader) and not replicas.appliers[leader].versions.migration:
                assert entries(replicas.stores[0]) == fresh_entries(classes[leader], rows)
        elif choice < 0.8:
            number, stored = rng.randrange(keys), rng.choice([name, name, name, None])
            assert replicas.call(Users.put, number, stored, leader=leader) is None
            rows = {key: row for key, row in (rows | {number: stored}).items() if row is not None}
        elif leader:
            value = min(values(name), default="a")
            found = replicas.call(Users.find, value, leader=leader)
            if isinstance(found, str):
                assert found.startswith(NOT_READY)
                assert len(rows) > 8
                assert replicas.appliers[leader].versions.unready_indexes
            else:
                assert found == sorted(key for key, row in rows.items() if value in values(row))
                answers += 1
    build(replicas, leader)
    assert entries(replicas.stores[0]) == fresh_entries(classes[leader], rows)
    assert answers


@pytest.mark.parametrize("handling", ["", "swallow", "reject", "replace"])
def test_a_call_that_needs_a_large_scan_has_no_effect_whatever_it_catches(handling):
    replicas = deployed(Users, service(lower), many())
    assert replicas.call(Users.count, "ann1", handling).startswith(NOT_READY)
    with pytest.raises(RuntimeError, match="is not ready"):
        replicas.ask(0, Users.find, "ann1", handling)
    assert replicas.ask(0, Users.counts) == []
    build(replicas)
    assert replicas.ask(0, Users.find, "ann1", handling) == [1]


@pytest.mark.parametrize("handling", ["", "swallow", "reject"])
def test_a_timer_waits_for_the_build(handling):
    replicas = deployed(Users, service(lower), many())
    replicas.call(Users.count_later, "ann1", handling)
    build(replicas)
    summary = replicas.appliers[0].summary()
    assert (replicas.ask(0, Users.counts), summary.timers_pending, summary.timers_parked) == ([], 1, 0)
    replicas.time_ms += 2000
    replicas.run(Tick())
    assert replicas.ask(0, Users.counts) == [1]


def test_one_call_scans_a_small_table_only_a_few_times():
    class Looping(service(lower)):
        @replog.query
        def find_often(self, times: int) -> int:
            return sum(self.by_name.count(value="ann1") for _ in range(times))

    replicas = deployed(Users, Looping, many(8))
    assert replicas.call(Looping.find_often, 10) == 10
    assert replicas.call(Looping.find_often, 11).startswith(NOT_READY)


def test_a_harmless_rewrite_takes_one_pass_and_writes_nothing():
    replicas = deployed(service(lower), service(lambda name: name.casefold()), many())
    written = []
    replicas.appliers[1].observe_writes(lambda _command, writes, _is_step: written.append(writes))
    assert (build(replicas), written) == (3, [])


@pytest.mark.parametrize("function", [lower, lambda number, name: name if number % 7 else name.lower()])
def test_a_step_finds_each_wrong_entry_in_a_large_batch(monkeypatch, function):
    monkeypatch.setattr(index_upkeep, "BUILD_KEYS_MAX", 40)
    names = [name if number % 5 == 0 else name.lower() for number, name in enumerate(many(60))]
    replicas = deployed(service(same), new := service(function), names)
    build(replicas)
    assert entries(replicas.stores[0]) == fresh_entries(new, dict(enumerate(names)))


def test_a_build_starts_again_under_another_function():
    replicas = Replicas(service(lower)(), service(same)(), Users())
    for number, name in enumerate(many()):
        replicas.call(Users.put, number, name, leader=2)
    replicas.run(Tick())
    step(replicas)
    replicas.run(Tick(), leader=1)
    build(replicas, leader=1)
    assert entries(replicas.stores[0]) == fresh_entries(service(same), dict(enumerate(many())))


def test_a_leader_with_the_same_functions_continues_the_build():
    replicas = Replicas(service(lower)(), service(lower)(), Users())
    for number, name in enumerate(many()):
        replicas.call(Users.put, number, name, leader=2)
    replicas.run(Tick())
    step(replicas)
    step(replicas)
    assert build(replicas, leader=1) == 2


def test_a_returning_leader_forgets_the_items_that_its_earlier_steps_have_cached():
    cls, twin = (service(letters, has_items=True) for _ in range(2))
    replicas = Replicas(cls(), twin(), Users())
    replicas.call(Users.put, 0, "abcdefghijklmnopqrstuvwxyz")
    replicas.run(Tick(), leader=2)
    step(replicas)
    replicas.call(Users.put, 0, "abc", leader=2)
    step(replicas, leader=1)
    build(replicas)
    assert entries(replicas.stores[0]) == fresh_entries(cls, {0: "abc"})


def test_a_step_ends_when_its_time_is_over():
    replicas = deployed(Users, service(lower), many())
    replicas.aheads[0].executor.gate.clock = count().__next__
    assert build(replicas) == 12


def test_the_index_of_an_empty_table_and_a_new_unique_flag_need_no_build():
    assert not build(deployed(Users, service(lower), []))
    assert not build(deployed(service(lower), service(lower, unique=True), many()))


def test_an_emptied_table_loses_the_entries_of_another_function():
    replicas = deployed(service(same), service(lower), ["Ann"])
    replicas.call(Users.put, 0, None)
    replicas.run(Tick(), leader=1)
    build(replicas, leader=1)
    assert entries(replicas.stores[0]) == {}


def test_a_node_with_another_function_does_not_read_the_leaders_entries():
    replicas = deployed(service(same), service(lower), many())
    build(replicas)
    assert (replicas.ask(1, Users.find, "Ann1"), replicas.ask(1, Users.find, "ann1")) == ([1], [])


def test_a_node_with_another_function_passes_its_queries_on():
    replicas = deployed(service(same), service(lower), [])
    assert [(one.code_fit.is_other, one.code_fit.would_misread) for one in replicas.appliers] == [(0, 0), (1, 1)]


@pytest.mark.parametrize(("function", "has_items", "taken"), [(lower, False, "ANN"), (letters, True, "xn")])
def test_uniqueness_holds_during_the_build_and_earlier_duplicates_are_named(function, has_items, taken):
    replicas = deployed(Users, service(function, unique=True, has_items=has_items), ["1", "2", "3", "Ann", "ann"])
    while True:
        assert b"Duplicate" in replicas.submit(request(Users.put, 9, taken))
        if not step(replicas):
            break
    problems = (replicas.appliers[0].upkeep.scrub_indexes() for _ in range(20))
    assert "the same value for users[3] and users[4]" in next(filter(None, problems))


@pytest.mark.parametrize("old", [Users, service(same)], ids=["added", "changed"])
def test_a_build_pauses_at_a_failing_row_until_a_command_has_repaired_it(old):
    names = [*"abcdefghijk", "", ""]
    replicas = deployed(old, new := service(first, unique=True), names)
    applier = replicas.appliers[0]
    for number, name in (11, "x"), (12, "y"):
        for _ in range(10):
            step(replicas)
        assert f"fails for users[{number}] with IndexError" in applier.versions.migration.error
        assert b"Duplicate" in replicas.submit(request(Users.put, number, "again"))
        assert replicas.call(Users.put, number, name) is None
        names[number] = name
    build(replicas)
    assert entries(replicas.stores[0]) == fresh_entries(new, dict(enumerate(names)))


def test_an_abort_during_a_build_counts_and_leaves_the_build_alone():
    replicas = deployed(Users, service(lower), many())
    replicas.run(AbortActivation(1, 0))
    assert (replicas.appliers[0].versions.aborts, build(replicas)) == (1, 4)


class Library:
    """Stands for code whose change no fingerprint shows."""

    function = same


def through_library(name):
    return vars(globals()["Library"])["function"](name)


def compare_all(applier):
    while (problem := applier.upkeep.scrub_indexes()) == "":
        pass
    return problem


def test_a_leader_rebuilds_a_mismatched_index_only_once(monkeypatch):
    replicas = deployed(cls := service(through_library), cls, many())
    applier = replicas.appliers[0]
    for function, is_rebuilt in (lower, True), (str.upper, False):
        monkeypatch.setattr(Library, "function", function)
        assert "does not match users[0]" in compare_all(applier)
        assert replicas.call(Users.find, "ann1").startswith(NOT_READY)
        assert bool(build(replicas)) == is_rebuilt
        assert (replicas.call(Users.find, "ann1") == [1]) == is_rebuilt


def test_a_reindex_corrects_an_index_that_the_leader_does_not_rebuild_again(monkeypatch):
    replicas = deployed(cls := service(through_library), cls, many())
    for function in str.upper, lower:
        monkeypatch.setattr(Library, "function", function)
        compare_all(replicas.appliers[0])
        replicas.run(Tick())
        build(replicas)
    replicas.run(Reindex(1, 0))
    build(replicas)
    assert replicas.call(Users.find, "ann1") == [1]


def test_a_starting_node_does_not_use_an_index_that_its_first_rows_lack(monkeypatch):
    replicas = deployed(cls := service(through_library), cls, many(3))
    monkeypatch.setattr(Library, "function", lower)
    applier = Applier(cls(), replicas.stores[0], process="node")
    assert msgspec.msgpack.decode(applier.query(request(Users.find, "ann1")))[1] == [1]


@pytest.mark.parametrize(
    ("old", "new", "states"),
    [
        (service(same), service(same), []),
        (service(same), service(lower), [IndexState.INCOMPLETE]),
        (Users, service(same), [IndexState.INCOMPLETE]),
        (service(same), Users, [IndexState.REMOVED]),
    ],
    ids=["kept", "changed", "added", "removed"],
)
def test_the_upgrade_to_logged_indexes_builds_only_what_the_deploy_changes(monkeypatch, old, new, states):
    with monkeypatch.context() as patch:
        patch.setattr(replica_pair, "NEWEST_CLUSTER_VERSION", LOGGED_RESULTS)
        replicas = Replicas(new(), old())
    for number, name in enumerate(many()):
        replicas.call(Users.put, number, name, leader=1)
    applier = replicas.appliers[0]
    assert applier.versions.indexes is None
    applier.check_code()
    replicas.run(ActivateCluster(LOGGED_RESULTS + 1))
    assert [one.state for one in applier.versions.unready_indexes] == states
    build(replicas)
    assert entries(replicas.stores[0]) == fresh_entries(new, dict(enumerate(many())))


def filled(cls, names):
    sandbox = Sandbox(cls())
    for number, name in enumerate(names):
        sandbox.call(Users.put, number, name)
    return sandbox


def test_a_restarted_sandbox_builds_to_the_end(monkeypatch):
    sandbox = filled(Users, many())
    sandbox.restart(service(through_library)())
    assert sandbox.call(Users.find, "Ann1") == [1]
    monkeypatch.setattr(Library, "function", lower)
    sandbox.restart()
    assert sandbox.call(Users.find, "ann1") == [1]
    sandbox.restart(Users())
    assert sandbox.rows(b"users#") == {}


@pytest.mark.parametrize(
    ("new", "problem"),
    [
        (service(first), r"fails for users\[2\]"),
        (service(lower, unique=True), r"same value for users\[0\] and users\[1\]"),
        (service(lambda _name: random.random()), "depend only on the row"),
    ],
    ids=["failing", "duplicate", "impure"],
)
def test_a_restarted_sandbox_raises_what_a_cluster_would_report_and_can_go_back(new, problem):
    sandbox = filled(Users, ["Ann", "ann", ""])
    with pytest.raises(replog.SchemaChanged, match=problem):
        sandbox.restart(new())
    sandbox.restart(Users())
    assert sandbox.rows(b"users#") == {}


def test_a_deploy_in_the_middle_of_an_activation_is_built_after_it():
    class Second(service(same), version=2):
        by_length = Users.users.index(len, since=2)

    class Corrected(service(lower), version=2):
        by_length = Users.users.index(len, since=2)

    sandbox = filled(service(same), many())
    sandbox.upgrade(Second(), steps=1)
    sandbox.restart(Corrected())
    with pytest.raises(replog.CommandFailed, match=NOT_READY):
        sandbox.call(Users.find, "ann1")
    sandbox.upgrade()
    assert sandbox.call(Users.find, "ann1") == [1]
    assert not sandbox._applier.versions.unready_indexes


def converting(function):
    class Second(replog.Service, version=2, previous=service(function)):
        users = replog.Table[int, str]()
        users.migrate(to=2, old=str, up=same)
        found = replog.Table[str, int]()
        by_name = users.index(function)

    return Second


def activated(names):
    """Return replicas with two index functions, whose first has stored the names and begun to prepare version 2."""
    replicas = Replicas(converting(lower)(), converting(same)())
    for number, name in enumerate(names):
        replicas.call(Users.put, number, name)
    replicas.run(ActivateMachine(2, 1))
    return replicas


def test_an_index_that_changes_during_a_migration_may_lack_entries():
    replicas = activated(many(2))
    applier = replicas.appliers[0]
    while applier.versions.is_preparing:
        replicas.run(MigrateStep(2, applier.versions.migration.steps))
    assert not applier.versions.unready_indexes
    replicas.run(Tick(), leader=1)
    assert [one.state for one in applier.versions.unready_indexes] == [IndexState.INCOMPLETE]


def test_a_preparation_starts_again_after_a_leader_with_another_function_that_ran_no_step():
    replicas = activated(many(70))
    applier = replicas.appliers[0]
    for number in range(3):  # the rows, and the first entries
        replicas.run(MigrateStep(2, number))
    assert applier.versions.is_preparing
    replicas.call(Users.put, 0, "Abe", leader=1)
    while progress := applier.versions.migration:
        replicas.run(MigrateStep(2, progress.steps))
    assert (applier.versions.machine, compare_all(applier)) == (2, None)


def dropping(function):
    class First(service(function)):
        owners = replog.Table[int, str]()

        @replog.command
        def own(self, number: int, name: str) -> None:
            self.owners[number] = name

    class Second(replog.Service, version=2, previous=First, drops=["users", "found"]):
        owners = replog.Table[int, list[int]]()
        owners.migrate(to=2, old=str, up=lambda name: [number for number, _ in First.by_name.find(name)])

        @replog.query
        def numbers(self) -> list[list[int]]:
            return list(self.owners.values())

    return First, Second


@pytest.mark.filterwarnings("ignore:the conversion of owners reads users")
def test_a_preparation_pauses_if_an_index_of_a_dropped_table_is_not_ready():
    old, mistaken = dropping(same)
    _, corrected = dropping(lower)
    sandbox = filled(old, many(2))
    sandbox.call(old.own, 0, "ann1")
    sandbox.upgrade(mistaken(), steps=1)
    with pytest.raises(replog.CommandFailed, match="the index by_name is not ready"):
        sandbox.upgrade(corrected())
    sandbox.upgrade()
    assert sandbox.call(corrected.numbers) == [[1]]
