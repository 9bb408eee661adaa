"""Schema checks at start, and upgrades of a service to a new version."""

from __future__ import annotations

import dataclasses
import enum
from datetime import timedelta
from typing import Any, NamedTuple, TypedDict

import attrs
import pytest

import replog
from replog.apply.applier import Applier
from replog.apply.submission_format import ActivateMachine, MigrateStep
from replog.service.versions import migration
from replog.storage.state.memory_store import MemoryStateStore
from replog.testing import Sandbox

Status = enum.Enum("Status", ["OPEN", "SHUT"])
FIELDS: dict[str, Any] = {"name": (str,), "size": (int, 1), "status": (Status | None, None)}


def service(key: Any = str, index: Any = None, table: str = "rows", **changes: Any) -> Any:
    """Return a service with one table, whose row class has ``FIELDS`` with some changed, or removed by None."""
    fields = [(name, *field) for name, field in (FIELDS | changes).items() if field]
    row = dataclasses.make_dataclass("Row", fields, frozen=True, kw_only=True)

    class Rows(replog.Service):
        rows = replog.Table[key, row](name=table)
        by_name = rows.index(index or (lambda row: row.name))

        @replog.command
        def add(self, name: str) -> None:
            self.rows[name] = row(name=name)

    return Rows


def with_a_row() -> Sandbox:
    first = service()
    sandbox = Sandbox(first())
    sandbox.call(first.add, "a")
    return sandbox


@pytest.mark.parametrize(
    "changes", [{}, {"note": (str, "")}, {"status": (enum.Enum("Status", ["OPEN", "SHUT", "AJAR"]) | None, None)}]
)
def test_a_compatible_change_starts_and_writes_the_same_bytes(changes: dict[str, Any]) -> None:
    old, new, changed = with_a_row(), with_a_row(), service(**changes)
    new.restart(changed())
    for sandbox in (old, new):
        sandbox.call(changed.add, "b")
    assert old.digest == new.digest


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"size": (str, "1")}, "row.size was int with the default 1 and is now str"),
        ({"size": (int, 2)}, "is now int with the default 2"),
        ({"name": None}, "row.name was removed"),
        ({"color": (str,)}, "row.color is new and has no constant default"),
        ({"key": bytes}, "key was str and is now bytes"),
        ({"table": "renamed"}, "the table rows was removed"),
    ],
)
def test_a_change_that_reinterprets_rows_is_refused_at_start(changes: dict[str, Any], message: str) -> None:
    sandbox = with_a_row()
    with pytest.raises(replog.SchemaChanged, match=message):
        sandbox.restart(service(**changes)())
    sandbox.restart(service()())


def test_an_index_entry_without_a_row_is_deleted() -> None:
    sandbox = with_a_row()
    sandbox._store.write(dict.fromkeys(sandbox.rows(b"rows/")))
    sandbox.restart()
    assert sandbox.rows(b"") == {}


def test_an_empty_table_can_be_removed() -> None:
    sandbox, renamed = Sandbox(service()()), service(table="renamed")
    sandbox.restart(renamed())
    assert sandbox.call(renamed.add, "a") is None


def test_the_default_of_an_added_field_is_protected_too() -> None:
    sandbox = with_a_row()
    sandbox.restart(service(note=(str, ""))())
    with pytest.raises(replog.SchemaChanged, match=r"row\.note"):
        sandbox.restart(service(note=(str, "other"))())


@attrs.frozen
class Account:
    balance: int = 0
    is_frozen: bool = False


class V1(replog.Service):
    accounts = replog.Table[int, int]()

    @replog.command
    def add(self, number: int, amount: int) -> int:
        self.accounts[number] = self.accounts.get(number, 0) + amount
        return self.accounts[number]


class Methods:
    accounts: replog.Table[int, Account]
    by_balance: replog.Index[int, Account, int]

    @replog.command
    def add(self, number: int, amount: int) -> int:
        account = self.accounts.get(number, Account())
        self.accounts[number] = attrs.evolve(account, balance=account.balance + amount)
        return account.balance + amount

    @replog.command(since=2)
    def freeze(self, number: int) -> Account:
        account = self.accounts[number] = attrs.evolve(self.accounts[number], is_frozen=True)
        return account

    @replog.query(since=2)
    def having(self, balance: int) -> list[int]:
        return [number for number, _ in self.by_balance.find(balance)]


class WithDown(Methods, replog.Service, version=2):
    accounts = replog.Table[int, Account]()
    accounts.migrate(to=2, old=int, up=Account, down=lambda account: account.balance)
    by_balance = accounts.index(lambda account: account.balance, since=2)


class WithPrevious(Methods, replog.Service, version=2, previous=V1):
    accounts = replog.Table[int, Account]()
    accounts.migrate(to=2, old=int, up=Account)
    by_balance = accounts.index(lambda account: account.balance)


@pytest.mark.parametrize("new", [WithDown, WithPrevious])
def test_new_code_behaves_like_the_old_until_it_is_activated(new: Any) -> None:
    old, upgraded = Sandbox(V1()), Sandbox(V1())
    for sandbox, machine in ((old, V1()), (upgraded, new())):
        sandbox.call(V1.add, 1, 5)
        sandbox.restart(machine)
        assert sandbox.call(new.add, 1, 2) == 7
        with pytest.raises(replog.CommandFailed) as raised:
            sandbox.call(new.freeze, 1)
    assert old.digest == upgraded.digest
    assert "replog upgrade activate 2" in str(raised.value)
    upgraded.upgrade()
    upgraded.restart()
    assert upgraded.call(new.freeze, 1) == Account(7, is_frozen=True)
    assert upgraded.call(new.having, 7) == [1]


@pytest.mark.slow
@pytest.mark.parametrize("new", [WithDown, WithPrevious])
def test_calls_between_migration_steps_see_all_rows(new: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(migration, "STEP_KEYS_MAX", 2)
    sandbox, balances = Sandbox(V1()), dict.fromkeys(range(9), 1)
    for number in balances:
        sandbox.call(V1.add, number, 1)
    sandbox.restart(new())
    sandbox._apply(ActivateMachine(2, 1))
    while progress := sandbox._applier.versions.migration:
        for number in (progress.steps % 2, 8):
            balances[number] = sandbox.call(new.add, number, 1)
        sandbox.restart()
        sandbox._apply(MigrateStep(2, progress.steps))
        for balance in range(12) if sandbox._applier.versions.machine == 2 else ():
            assert sandbox.call(new.having, balance) == [one for one in balances if balances[one] == balance]
    assert balances[8] > 5

    class Forgetful(replog.Service, version=2, min_version=2):
        accounts = replog.Table[int, Account]()
        by_balance = accounts.index(lambda account: account.balance)

    with pytest.raises(replog.SchemaChanged, match="row_version=2"):
        sandbox.restart(Forgetful())

    class Finished(Methods, replog.Service, version=2, min_version=2):
        accounts = replog.Table[int, Account](row_version=2)
        by_balance = accounts.index(lambda account: account.balance)

    sandbox.restart(Finished())  # every row was rewritten, so the migration can go
    assert [sandbox.call(Finished.freeze, number).balance for number in balances] == list(balances.values())


def test_an_upgrade_can_skip_a_version_and_drop_a_table() -> None:
    class V3(replog.Service, version=3, previous=WithPrevious):
        accounts = replog.Table[int, str]()
        accounts.migrate(to=3, old=Account, up=lambda account: f"{account.balance} euros")

        @replog.query
        def get(self, number: int) -> str:
            return self.accounts[number]

    class V4(replog.Service, version=4, previous=V3, drops=["accounts"]):
        pass

    sandbox = Sandbox(V1())
    sandbox.call(V1.add, 1, 5)
    sandbox.upgrade(V3())
    assert sandbox.call(V3.get, 1) == "5 euros"
    sandbox.upgrade(V4())
    assert not list(sandbox._store.scan(b"", None))


def test_an_override_takes_over_when_its_version_is_active() -> None:
    class Doubling(V1, version=2):
        @replog.command(since=2)
        def add(self, number: int, amount: int) -> int:
            return super().add(number, self.version * amount)

    sandbox = Sandbox(Doubling(), version=1)
    assert sandbox.call(Doubling.add, 1, 1) == 1
    sandbox.upgrade()
    assert sandbox.call(Doubling.add, 1, 1) == 3


def test_a_version_bump_alone_does_not_allow_a_schema_change() -> None:
    class NewType(replog.Service, version=2):
        accounts = replog.Table[int, Account]()

    sandbox = Sandbox(V1())
    with pytest.raises(replog.SchemaChanged, match="row was int and is now a record"):
        sandbox.restart(NewType())


@pytest.mark.parametrize(
    ("keywords", "body", "message"),
    [
        ("version=2", "accounts.migrate(to=2, old=int, up=str)", "needs down="),
        ("version=1", "accounts.migrate(to=2, old=int, up=str, down=int)", "needs version 2"),
        ("version=1, previous=V1", "", "must have a higher version"),
        ("version=2, previous=V1", "del accounts", r"drops=\['accounts'\]"),
        ("version=2, previous=V1", "", "row was int and is now str"),
    ],
)
def test_an_incomplete_declaration_fails_when_the_class_is_defined(keywords: str, body: str, message: str) -> None:
    with pytest.raises(TypeError, match=message):
        exec(f"class V2(replog.Service, {keywords}):\n accounts = replog.Table[int, str]()\n {body}", dict(globals()))


def test_a_failing_migration_is_reported_with_its_traceback() -> None:
    class Failing(replog.Service, version=2, previous=V1):
        accounts = replog.Table[int, float]()
        accounts.migrate(to=2, old=int, up=lambda balance: 1 / balance)

    sandbox = Sandbox(V1())
    sandbox.call(V1.add, 1, 0)
    with pytest.raises(replog.CommandFailed) as raised:
        sandbox.upgrade(Failing())
    assert isinstance(raised.value.__cause__, ZeroDivisionError)


def single_row(key_type: Any, row_type: Any, key: Any = None, row: Any = None) -> Any:
    """Return a service with one table, and a command that stores one row in it."""

    class Single(replog.Service):
        rows = replog.Table[key_type, row_type]()

        @replog.command
        def put(self) -> None:
            self.rows[key] = row

    return Single


def test_unchanged_code_with_a_default_beyond_64_bits_restarts() -> None:
    sandbox, huge = with_a_row(), service(ttl=(timedelta, timedelta.max))
    sandbox.restart(huge())
    assert str(timedelta.max // timedelta.resolution).encode() in huge().check_state(None, None)
    with pytest.raises(replog.SchemaChanged, match=r"row\.ttl"):
        sandbox.restart(service(ttl=(timedelta, timedelta.min))())


Login = NamedTuple("Login", [("team", str), ("user", str)])  # noqa: UP014
Rate = enum.Enum("Rate", {"LOW": 0.07, "HIGH": 0.19})


@pytest.mark.parametrize(
    ("before", "after", "message"),
    [
        ((Login, int, Login("a", "b"), 1), (NamedTuple("Login", [("user", str), ("team", str)]), int), "key.team"),
        ((Rate, int, Rate.LOW, 1), (enum.Enum("Rate", {"LOW": 0.05, "HIGH": 0.07}), int), "was 0.07"),
        ((int, TypedDict("Row", {"a": int}, total=False), 1, {}), (int, TypedDict("Row", {"a": int})), "now required"),
    ],
)
def test_a_change_of_meaning_without_a_change_of_type_is_refused(before: Any, after: Any, message: str) -> None:
    old = single_row(*before)
    sandbox = Sandbox(old())
    sandbox.call(old.put)
    with pytest.raises(replog.SchemaChanged, match=message):
        sandbox.restart(single_row(*after)())


def test_the_fields_of_a_key_can_be_renamed() -> None:
    old = single_row(Login, int, Login("a", "b"), 1)
    sandbox = Sandbox(old())
    sandbox.call(old.put)
    for key_type in (NamedTuple("Login", [("group", str), ("user", str)]), tuple[str, str]):
        sandbox.restart(single_row(key_type, int)())
    with pytest.raises(replog.SchemaChanged):
        sandbox.restart(single_row(tuple[str, int], int)())


Narrow = attrs.make_class("Row", {"a": attrs.field(type=int)}, frozen=True)
Wide = attrs.make_class("Row", {"b": attrs.field(type=list[int], factory=list)}, bases=(Narrow,), frozen=True)
MoreStatus = enum.Enum("Status", ["OPEN", "SHUT", "AJAR"])


@pytest.mark.parametrize(
    ("old", "unused", "used"),
    [
        ((int, Narrow, 1, Narrow(1)), (int, Wide, 2, Wide(1)), (int, Wide, 2, Wide(1, [2]))),
        ((int, Status, 1, Status.OPEN), (int, MoreStatus, 2, MoreStatus.SHUT), (int, MoreStatus, 2, MoreStatus.AJAR)),
        ((Status, int, Status.OPEN, 1), (MoreStatus, int, MoreStatus.SHUT, 2), (MoreStatus, int, MoreStatus.AJAR, 2)),
    ],
)
@pytest.mark.parametrize("has_joined_later", [False, True])
def test_an_addition_can_be_rolled_back_until_a_row_uses_it(
    old: Any, unused: Any, used: Any, has_joined_later: bool
) -> None:
    first, *later = [single_row(*arguments) for arguments in (old, unused, unused, old, used)]
    sandbox = Sandbox(later[0]() if has_joined_later else first())
    sandbox.call(first.put)
    for code in later:
        sandbox.restart(code())
        sandbox.call(code.put)
    with pytest.raises(replog.SchemaChanged, match="was removed"):
        sandbox.restart(first())


@pytest.mark.parametrize(
    ("used", "old"),
    [((int, Wide, 2, Wide(1, [2])), (int, Narrow)), ((int, MoreStatus, 2, MoreStatus.AJAR), (int, Status))],
)
def test_a_member_without_a_record_of_the_old_code_refuses_it_if_a_row_needs_the_new(used: Any, old: Any) -> None:
    sandbox = Sandbox((new := single_row(*used))())
    sandbox.call(new.put)
    with pytest.raises(replog.SchemaChanged, match="was removed"):
        sandbox.restart(single_row(*old)())


def test_a_dropped_table_cannot_return_while_its_rows_may_exist() -> None:
    class V2(replog.Service, version=2, previous=V1, drops=["accounts"]):
        pass

    with pytest.raises(TypeError, match="min_version=2"):

        class Skipping(replog.Service, version=3, previous=V2):
            accounts = replog.Table[int, int]()

    class V3(replog.Service, version=3, min_version=2, previous=V2):
        accounts = replog.Table[int, int]()

        @replog.query
        def count(self) -> int:
            return len(self.accounts)

    sandbox = Sandbox(V1())
    sandbox.call(V1.add, 1, 1)
    sandbox.upgrade(V2())
    sandbox.upgrade(V3())
    assert sandbox.call(V3.count) == 0


@pytest.mark.parametrize(
    ("kind", "last"), [(enum.Enum, {"READ": 1, "ADMIN": 2}), (enum.IntFlag, {"READ": 1})], ids=["replaced", "flag"]
)
def test_a_rollback_cannot_give_a_stored_number_another_meaning(kind: Any, last: dict[str, int]) -> None:
    first, second, third = (kind("Role", members) for members in ({"READ": 1}, {"READ": 1, "GUEST": 2}, last))
    codes = [single_row(role, int, max(role, key=lambda member: member.value), 1) for role in (first, second)]
    sandbox = Sandbox(codes[0]())
    for code in codes:
        sandbox.restart(code())
        sandbox.call(code.put)
    with pytest.raises(replog.SchemaChanged, match="'GUEST' was removed"):
        sandbox.restart(single_row(third, int)())


def test_the_description_that_a_node_stores_at_start_causes_no_backpressure() -> None:
    applier = Applier(V1(), MemoryStateStore())
    assert applier.is_flushed  # so no flush would end the backpressure
    assert applier.buffer.keys == 0
