"""A migration stores what its trial has shown, or the trial refuses it before anything is logged."""

import functools
import itertools
import os
import time
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from random import Random
from uuid import NAMESPACE_OID, uuid4, uuid5

import msgspec
import pytest

import replog
from replog.apply.submission_format import ActivateMachine, MigrateStep
from replog.recipes import KV, Job, Queue
from replog.testing import Sandbox

from .cluster_versions import finalize, unfinalized
from .test_preparation import run

COUNTER = itertools.count()


@dataclass(frozen=True)
class User:
    name: str
    extra: str = field(default_factory=lambda: str(uuid4()))


class Old(replog.Service):
    users = replog.Table[str, str]()
    addresses = replog.Table[str, str]()
    by_street = addresses.index(str.lower)
    settings = KV[str]()

    @replog.command
    def add(self, name: str) -> None:
        self.users[name], self.addresses[name] = name, f"{name} street"
        self.settings.put(name, "on")


def new(up, value_of=lambda user: user.name, *, drops=(), address_up=None, setting_up=None):
    class New(replog.Service, version=2, previous=Old, drops=drops):
        users = replog.Table[str, User]()
        users.migrate(to=2, old=str, up=up)
        by_value = users.index(value_of)
        settings = KV[str]()
        if not drops:
            addresses = replog.Table[str, str]()
        if address_up:
            addresses.migrate(to=2, old=str, up=address_up)
        if setting_up:
            settings.migrate(to=2, old=str, up=setting_up)

    return New


def filled(cluster_version=13):
    sandbox = unfinalized(Old(), cluster_version)
    sandbox.call(Old.add, "ann")
    return sandbox


def refusal(sandbox, code):
    """Return why the upgrade fails. It must leave no trace."""
    before = sandbox.digest, sandbox._applier.applied_through
    with pytest.raises(replog.CommandFailed) as caught:
        sandbox.upgrade(code())
    assert (sandbox.digest, sandbox._applier.applied_through) == before
    return str(caught.value)


def plain(name):
    return User(name, "")


def merged(name):
    return User(name, Old.addresses[name])


IMPURE = {
    "random": lambda _: str(uuid4()),
    "clock": lambda _: str(date.today()),
    "counter": lambda _: str(next(COUNTER)),
    "seconds": lambda _: str(int(time.time())),
    "day number": lambda _: str(date.today().toordinal()),
    "written date": lambda _: f"{date.today():%d %B %Y}",
}


@pytest.mark.filterwarnings("ignore::replog.NondeterminismWarning")
@pytest.mark.parametrize(
    ("days_ago", "form", "convert"),
    [
        (0, "%Y-%m-%d", lambda text: min(date.fromisoformat(text), date.today())),
        (0, "%d.%m.%y", lambda text: min(datetime.strptime(text, "%d.%m.%y"), datetime.now())),
        (30, "%Y-%m-%d", lambda text: min(date.fromisoformat(text), date.today()) + timedelta(30)),
        (9, "%Y-%m-%d", lambda text: datetime.fromisoformat(text).astimezone(UTC)),
        (9, "%Y", lambda text: hash(int(text))),
        (9, "%Y", lambda text: os.path.exists(text)),
    ],
)
def test_a_suspicious_call_with_a_repeatable_result_is_a_warning(days_ago, form, convert):
    (sandbox := Sandbox(Old())).call(Old.add, text := format(date.today() - timedelta(days_ago), form))
    with pytest.warns(UserWarning) as caught:  # noqa: PT030
        sandbox.upgrade((code := new(lambda name: User(name, str(convert(name)))))())
    assert f"test_trial.py:{convert.__code__.co_firstlineno}" in str(caught[-1].message)
    assert "in a conversion" in str(caught[-1].message)
    assert sandbox.rows(code.users) == {text: User(text, str(convert(text)))}


def test_an_up_that_writes_a_table_is_refused():
    assert "users['ann']" in refusal(filled(), new(lambda name: Old.addresses.update({name: ""}) or plain(name)))


@pytest.mark.parametrize("place", ["value_of", "address_up", "setting_up", "down"])
@pytest.mark.parametrize("kind", IMPURE)
def test_an_impure_function_is_refused_at_its_line_even_without_a_row(kind, place):
    class WithDown(Old, version=2):
        users = replog.Table[str, str]()
        users.migrate(to=2, old=str, up=str, down=IMPURE[kind])

    said = refusal(Sandbox(Old()), WithDown if place == "down" else new(plain, **{place: IMPURE[kind]}))
    assert f"test_trial.py:{IMPURE[kind].__code__.co_firstlineno}" in said
    assert "uuid5" in said


@pytest.mark.parametrize("kind", ["clock", "counter"])
def test_a_call_that_only_a_stored_row_reaches_is_refused(kind):
    assert "uuid5" in refusal(filled(), new(lambda name: User(name, IMPURE[kind](name) if name == "ann" else "")))


@pytest.mark.slow
def test_an_impure_conversion_of_an_empty_queue_is_refused():
    class Mailer(replog.Service, version=2):
        mails = Queue[str]()
        mails.migrate(to=2, old=dict[str, list[User | None]], up=IMPURE["random"], down=lambda _: {})

    assert "uuid4()" in refusal(Sandbox(Mailer(), version=1), Mailer)


def test_a_clock_that_msgspec_calls_for_a_default_is_refused():
    class Member(msgspec.Struct, frozen=True):
        name: str
        joined: date = msgspec.field(default_factory=date.today)

    def members(up):
        class Members(Old, version=2, previous=Old):
            users = replog.Table[str, Member]()
            users.migrate(to=2, old=str, up=up)

        return Members

    assert "Member.joined to its default, which calls date.today()" in refusal(filled(), members(Member))
    filled().upgrade(members(lambda name: Member(name, date(2020, 1, 1)))())


def test_an_index_must_not_compare_a_merged_field_with_a_value_that_no_row_has():
    assert "the index by_value depends" in refusal(filled(), new(merged, lambda user: user.extra == "Oslo"))


def test_a_random_default_is_refused():
    assert "uuid4()" in refusal(filled(), new(User))


def test_duplicates_are_refused_before_the_log():
    class Unique(Old, version=2):
        by_length = Old.users.index(len, unique=True, since=2)

    (sandbox := filled()).call(Old.add, "bob")
    assert "cannot use 2 rows" in refusal(sandbox, Unique)


@pytest.mark.parametrize("kind", ["clock", "random"])
def test_the_conversion_of_a_timer_argument_is_watched(kind):
    is_set = False

    def up(name):
        return User(name, IMPURE[kind](name) if is_set and name == "ann" else "")

    class Later(replog.Service, version=2):
        users = replog.Table[str, User]()
        users.migrate(to=2, old=str, up=up, down=lambda user: user.name)

        @replog.command
        def start(self) -> None:
            self.after(timedelta(1), self._greet, plain("ann"))

        @replog.command
        def _greet(self, user: User) -> None:
            pass

    (sandbox := Sandbox(Later(), version=1)).call(Later.start)
    is_set = True
    assert f"test_trial.py:{IMPURE[kind].__code__.co_firstlineno}" in refusal(sandbox, Later)


def test_a_cached_time_is_refused_again():
    today = functools.cache(lambda: date.today())
    code = new(lambda name: User(name, str(today())))
    assert refusal(filled(), code) == refusal(filled(), code)


def test_an_up_can_use_the_index_of_a_dropped_table_but_not_a_removed_index():
    def up(name):
        return User(name, next(Old.by_street.scan())[1])

    assert "may change" in refusal(filled(), new(up))
    with pytest.warns(UserWarning, match="reads addresses"):
        (sandbox := filled()).upgrade((code := new(up, drops=["addresses"]))())
    assert sandbox.rows(code.users)["ann"].extra == "ann street"


def test_a_derived_id_a_seeded_generator_and_a_sleep_pass():
    def up(name):
        time.sleep(0)
        return User(name, f"{uuid5(NAMESPACE_OID, name)} {Random(name).random()}")

    with pytest.warns(replog.NondeterminismWarning, match="sleep"):
        (sandbox := filled()).upgrade((code := new(up))())
    assert sandbox.rows(code.users) == {"ann": up("ann")}


def test_an_up_that_reads_a_dropped_table_gets_its_rows_and_a_warning():
    with pytest.warns(UserWarning, match="reads addresses"):
        (sandbox := filled()).upgrade((code := new(merged, drops=["addresses"]))())
    assert (sandbox.rows(code.users), sandbox.rows(b"addresses")) == ({"ann": User("ann", "ann street")}, {})


@pytest.mark.slow
@pytest.mark.parametrize(
    "up",
    [
        merged,
        lambda name: User(name, Old.addresses.get("nobody", "")),
        lambda name: User(name, str(len(Old.addresses))),
        lambda name: User(name, str(name in Old.addresses)),
        lambda name: User(name, max(Old.addresses.values())),
    ],
)
def test_an_index_must_not_depend_on_another_table(up):
    assert "the index by_value depends" in refusal(filled(), new(up, lambda user: user.extra))
    assert "the index by_value depends" in refusal(filled(), new(plain, lambda user: up(user.name).extra))


def test_an_up_must_read_a_migrated_table_through_the_new_class():
    assert "migrated too" in refusal(filled(), new(merged, address_up=str.upper))
    code = new(lambda name: User(name, code.addresses[name]), address_up=str.upper)
    with pytest.warns(UserWarning, match="reads addresses"):
        (sandbox := filled()).upgrade(code())
    assert sandbox.rows(code.users)["ann"].extra == "ANN STREET"


def test_an_up_must_not_read_an_index_that_is_not_built():
    code = new(lambda name: User(name, str(code.by_value.count())))
    assert "may change" in refusal(filled(), code)


def test_a_migration_does_not_pass_through_a_later_version():
    class Third(Old, version=3):
        users = replog.Table[str, int]()
        users.migrate(to=2, old=str, up=str.upper, down=str.lower)
        users.migrate(to=3, old=str, up=len, down=lambda length: "?" * length)

    (sandbox := filled()).restart(Third())
    assert run(sandbox) == ""
    assert list(sandbox.rows(b"users/").values()) == [b"\x92\x02\xa3ANN"]


# --- the results that a queue keeps ---


@dataclass(frozen=True)
class Receipt:
    fee: int = 0


@dataclass(frozen=True)
class Renamed:
    cents: int = 0


@dataclass(frozen=True)
class Extended(Receipt):
    note: str = ""


def charging(result, down=None, **keywords):
    class Charging(replog.Service, **keywords):
        charges = Queue[int, result]()
        last = replog.Table[int, result if down else Receipt]()
        if down:
            last.migrate(to=2, old=Receipt, up=lambda old: result(old.fee), down=down)

        @charges.on_done
        def charged(self, job: Job[int], receipt: result) -> None:
            raise KeyError(job.value)

    return Charging


Charging = charging(Receipt)


def keep_a_result(sandbox):
    job = sandbox.call(Charging.charges.push, 1)
    sandbox.call(Charging.charges.take, has_result=True)
    sandbox.call(Charging.charges.complete, job, 1, Receipt(250))
    return job


@pytest.mark.slow
def test_a_kept_result_holds_back_code_that_would_misread_it():
    job = keep_a_result(sandbox := Sandbox(Charging()))
    for harmless in (charging(Extended), Charging):
        sandbox.restart(harmless())
    with pytest.raises(replog.SchemaChanged, match=r"charges\.requeue"):
        sandbox.restart(charging(Renamed)())
    assert "charges.requeue" in refusal(sandbox, charging(Renamed, version=2, previous=Charging))
    sandbox.call(Charging.charges.discard, job)
    sandbox._apply(ActivateMachine(2, 1))
    job = keep_a_result(sandbox)
    assert "charges.requeue" in run(sandbox)
    sandbox.call(Charging.charges.discard, job)
    sandbox.upgrade()


@pytest.mark.slow
@pytest.mark.parametrize("down", [lambda new: Receipt(new.cents), lambda new: Receipt()])
def test_a_result_that_is_a_migrated_row_is_kept_as_the_old_code_keeps_it(down):
    old, deployed = Sandbox(Charging()), Sandbox(Charging())
    deployed.restart(charging(Renamed, down, version=2)())
    for sandbox in (old, deployed):
        keep_a_result(sandbox)
    assert old.digest == deployed.digest


@pytest.mark.slow
def test_a_kept_result_holds_back_a_migration_that_only_fills_a_default():
    keep_a_result(sandbox := Sandbox(Charging()))
    assert "charges.requeue" in refusal(sandbox, charging(Extended, lambda new: Receipt(new.fee), version=2))


@pytest.mark.slow
def test_a_result_that_cluster_version_12_has_kept_in_the_new_type_stays_readable():
    (sandbox := unfinalized(Charging(), 12)).restart(charging(Renamed, lambda new: Receipt(new.cents), version=2)())
    job = keep_a_result(sandbox)
    finalize(sandbox, 13)
    assert sandbox.call(Charging.charges.result_of, job) == Receipt(250)


@pytest.mark.timeout(60)
@pytest.mark.parametrize("loads_all", [False, True])
def test_a_conversion_that_follows_links_ends_on_made_up_rows_and_probes(loads_all):
    """Both contain cycles, which the application's commands never store."""

    def depth(parents, at):
        count = 0
        while at:
            at, count = parents[at], count + 1
        return count

    class Linked(replog.Service):
        parents = replog.Table[int, int]()
        products = replog.Table[int, int]()
        threads = replog.Table[int, dict[int, int]]()

        @replog.command
        def fill(self) -> None:
            self.parents.update({1: 0, 2: 1})
            self.products[1], self.threads[1] = 2, {1: 0, 2: 1}

    def with_depth(category):
        return category, depth(dict(Linked.parents.items()) if loads_all else Linked.parents, category)

    class Measured(Linked, version=2, previous=Linked):
        products = replog.Table[int, tuple[int, int]]()
        products.migrate(to=2, old=int, up=with_depth)
        by_category = products.index(lambda product: product[0])
        threads = replog.Table[int, int]()
        threads.migrate(to=2, old=dict[int, int], up=lambda replies: depth(replies, max(replies)))

    (sandbox := Sandbox(Linked())).call(Linked.fill)
    with pytest.warns(match="reads parents"):
        sandbox.upgrade(Measured())
    assert (sandbox.rows(Measured.products), sandbox.rows(Measured.threads)) == ({1: (2, 2)}, {1: 2})


@pytest.mark.filterwarnings("ignore::replog.NondeterminismWarning")
def test_a_validator_may_read_the_clock_in_a_table_that_is_not_converted():
    @dataclass(frozen=True)
    class Person:
        born: date

        def __post_init__(self):
            assert self.born <= date.today()

    class First(replog.Service):
        people = replog.Table[int, Person]()

        @replog.command
        def add(self, person: Person) -> None:
            self.people[1] = person

    class Second(First, version=2, previous=First):
        people = replog.Table[int, Person]()
        by_birth = people.index(lambda person: person.born)

    (sandbox := Sandbox(First())).call(First.add, person := Person(date(2000, 1, 1)))
    sandbox.upgrade(Second())
    assert sandbox.rows(Second.people) == {1: person}


@pytest.mark.slow
@pytest.mark.parametrize("cluster_version", [12, 13])
def test_a_kept_result_that_fits_both_types_is_never_converted_twice(cluster_version):
    @dataclass(frozen=True)
    class Cents:
        fee: int

    class Scaled(replog.Service, version=2):
        charges = Queue[int, Cents]()
        receipts = replog.Table[int, Cents]()
        receipts.migrate(
            to=2, old=Receipt, up=lambda old: Cents(old.fee * 100), down=lambda new: Receipt(new.fee // 100)
        )

        @charges.on_done
        def charged(self, job, result):
            raise ValueError

    (sandbox := unfinalized(Charging(), cluster_version)).restart(Scaled())
    job = keep_a_result(sandbox)
    if cluster_version == 13:
        assert sandbox.call(Charging.charges.result_of, job) == Receipt(250)
        return
    finalize(sandbox, 13)
    with pytest.raises(replog.ReplogError, match="fits the old and the new type"):
        sandbox.call(Charging.charges.result_of, job)


class Deleting(Old):
    @replog.command
    def delete(self, tables: list[str]) -> None:
        for table in tables:
            del getattr(self, table)["ann"]


class Merged(Deleting, version=2, previous=Deleting):
    users = replog.Table[str, User]()
    users.migrate(to=2, old=str, up=merged)
    by_name = users.index(lambda user: user.name, unique=True)


def with_prepared_row():
    (sandbox := Sandbox(Deleting())).call(Deleting.add, "ann")
    sandbox.restart(Merged())
    sandbox._apply(ActivateMachine(2, 1))
    sandbox._apply(MigrateStep(2, 0))
    assert (sandbox._applier.versions.is_preparing, sandbox._applier.versions.migration.rows) == (True, 1)
    return sandbox


@pytest.mark.parametrize("commands", [[["addresses", "users"]], [["addresses"], ["users"]]])
def test_a_row_that_is_deleted_after_the_one_that_up_reads_leaves_no_index_entry(commands):
    sandbox = with_prepared_row()
    for tables in commands:
        sandbox.call(Deleting.delete, tables)
    sandbox._apply(MigrateStep(2, 1))
    assert sandbox._applier.versions.is_preparing == (len(commands) == 2)  # only then it starts again
    assert not run(sandbox)
    sandbox.restart(Merged())  # compares the index with the rows


def test_a_failed_step_of_a_migration_leaves_its_version_in_force():
    (sandbox := with_prepared_row()).call(Deleting.delete, ["addresses"])
    assert "KeyError" in run(sandbox)
    assert sandbox._applier.versions.machine == 2
