"""``replog schema check`` and ``dump``. A sandbox stands for the cluster."""

import importlib
import json
import re
import sys
from collections.abc import Iterator
from contextlib import nullcontext, suppress
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from replog import CommandFailed, Rejected, SchemaChanged
from replog.apply.deploys import schema_query
from replog.cli.cluster.cluster_state import ClusterState
from replog.service.tables import table_scan
from replog.testing import Sandbox
from tests.unit.cli.conftest import CommandResult, Replog

from .schema_advice import follow

DEPLOYED = """
import enum
from dataclasses import dataclass, replace
from datetime import timedelta
from decimal import Decimal

import replog
from replog.recipes import KV, Queue


class Size(enum.Enum):
    SMALL = 1
    LARGE = 2


@dataclass(frozen=True)
class Tag:
    label: str


@dataclass(frozen=True)
class Item:
    title: str
    stock: int = 0
    size: Size = Size.SMALL
    tags: tuple[Tag, ...] = ()


@dataclass(frozen=True)
class Receipt:
    total: int
    note: str = ""


@dataclass(frozen=True)
class Mail:
    address: str


class SoldOut(replog.Rejected):
    pass


class Visits(replog.Part):
    counts = replog.Table[str, int]()

    @replog.command
    def visit(self, page: str) -> int:
        self.counts[page] = self.counts.get(page, 0) + 1
        return self.counts[page]


class Shop(replog.Service):
    items = replog.Table[str, Item]()
    by_stock = items.index(lambda item: item.stock)
    holds = replog.Table[str, int]()
    notes = replog.Table[int, str]()
    mails = Queue[Mail]()
    senders = KV[Mail]()
    visits = Visits()
    downloads = Visits()

    @replog.command
    def add(self, name: str) -> None:
        self.items[name] = Item(title=name, stock=5, size=Size.LARGE, tags=(Tag("new"),))
        self.notes[1] = "added"
        self.mails.push(Mail(name))
        self.senders.put(name, Mail(name))

    @replog.command
    def buy(self, name: str, count: int = 1) -> Receipt:
        if count > 100:
            raise SoldOut(name)
        return Receipt(total=int(count * 3))

    @replog.command
    def hold(self, name: str) -> None:
        self.holds[name] = 1
        self.after(timedelta(days=1), self._release, name)

    @replog.command
    def _release(self, name: str) -> None:
        del self.holds[name]

    @replog.query
    def catalog(self) -> list[Item]:
        return list(self.items.values())

    @replog.query
    def held(self) -> list[str]:
        return list(self.holds)
"""
END = "        return list(self.holds)\n"
NEW_COMMAND = END + "\n    @replog.command\n    def clear(self) -> None:\n        self.holds.clear()\n"
NOTES = {"    notes = replog.Table[int, str]()\n": "", '        self.notes[1] = "added"\n': ""}

MODEL = {
    "import enum": "import enum\nimport pydantic",
    "@dataclass(frozen=True)\nclass Item:": "class Item(pydantic.BaseModel, frozen=True):",
}

NEEDING_DECLARATIONS = {
    "model with an alias": MODEL
    | {"title: str": "caption: str = pydantic.Field(alias='x-text')", "title=name": "**{'x-text': name}"},
    "renamed command": {"def buy(": "def purchase("},
    "renamed query": {"def held(": "def reserved("},
    "renamed command of timers": {"_release": "_end_hold"},
    "renamed method of a part": {"def visit(": "def record("},
    "renamed parameter": {"count: int": "amount: int", "count >": "amount >", "count *": "amount *"},
    "parameter of another type": {"count: int = 1": "count: Decimal = Decimal(1)"},
    "parameter with another default": {"count: int = 1": "count: int = 2"},
    "parameter of a part's method": {"page": "path"},
    "renamed result field": {"total": "amount"},
    "result that becomes a scalar": {"-> Receipt": "-> int", "Receipt(total=int(count * 3))": "count * 3"},
    "renamed method with a renamed result field": {"def buy(": "def purchase(", "total": "amount"},
    "command that becomes internal": {"command\n    def _release": "command(internal=True)\n    def _release"},
    "renamed row field": {"title": "caption"},
    "renamed nested field": {"label": "text"},
    "renamed enum member": {"LARGE": "BIG"},
    "row field with another default": {"stock: int = 0": "stock: int = 5"},
    "row that becomes a record": {"Table[int, str]": "Table[int, Tag]", '"added"': 'Tag("added")'},
    "row class that replaces another result": {
        "Table[int, str]": "Table[int, Note]",
        '"added"': 'Note("added")',
        "class Mail:": "class Note:\n    total: str\n@dataclass(frozen=True)\nclass Mail:",
        "-> Receipt": "-> Note",
        "Receipt(total=int(count * 3))": "Note(str(count * 3))",
    },
    "new query for a migrated field": {
        "label": "text",
        END: END + "    @replog.query\n    def tag(self) -> Tag: ...\n",
    },
    "value of recipes": {"address": "recipient"},
    "renamed table": {"holds": "reservations"},
    "removed table": NOTES,
    "removed table and renamed row field": NOTES | {"title": "caption"},
    "renamed recipe": {"mails": "letters"},
    "removed part": {"    downloads = Visits()\n": ""},
    "renamed part": {"visits =": "traffic ="},
    "renamed rejection": {"SoldOut": "OutOfStock"},
}
WITH_VERSION = {"Service)": "Service, version=2)"}
"""Asks for a migration of a change that also has a declaration of one line."""
ONE_LINE = {"model with an alias", "renamed result field", "renamed row field", "renamed nested field"}
ONE_LINE |= {"row field with another default", "new query for a migrated field", "value of recipes"}
ONE_LINE |= {"removed table and renamed row field"}
INDEX_CHANGES = {
    "new index": {"    holds = ": "    by_title = items.index(lambda item: item.title)\n    holds = "},
    "changed index": {"item.stock": "item.title"},
    "index that becomes unique": {"item.stock)": "item.title, unique=True)"},
    "removed index": {"    by_stock = items.index(lambda item: item.stock)\n": ""},
    "index with another number": {"item.stock)": "item.stock + 1)"},
}
SAFE = {
    "model": MODEL | {"    stock: int = 0\n": "    stock: int = 0\n    weight: pydantic.PositiveInt = 1\n"},
    "row field": {"    stock: int = 0\n": '    stock: int = 0\n    colour: str = ""\n'},
    "parameter": {"count: int = 1": 'count: int = 1, coupon: str = ""'},
    "optional parameter": {"count: int = 1": "count: int | None = 1"},
    "enum member": {"    LARGE = 2\n": "    LARGE = 2\n    HUGE = 3\n"},
    "table": {"    holds = ": "    carts = replog.Table[str, int]()\n    holds = "},
    "part": {"    holds = ": "    settings = KV[str]()\n    holds = "},
    "command": {END: NEW_COMMAND},
    "query": {END: NEW_COMMAND.replace("command", "query")},
    "rejection": {
        "raise SoldOut(name)": "raise SoldOut(name) if name else Empty()",
        "class Visits": "class Empty(replog.Rejected): ...\nclass Visits",
    },
}


class Project:
    """A directory with the module ``store``, its schema file, and a sandbox that runs the deployed code."""

    def __init__(self, folder: Path, replog: Replog, monkeypatch: pytest.MonkeyPatch) -> None:
        self.folder, self.replog, self.file = folder, replog, folder / "schema.json"
        self.old = self.write(DEPLOYED)
        assert replog("schema", "dump", self.file, "--state-machine", "store:Shop").code == 0
        self.cluster, self.unchanged = Sandbox(self.old.Shop()), Sandbox(self.old.Shop())
        monkeypatch.setattr("replog.cli.cluster.schema.connect", lambda *_, **__: nullcontext(self.cluster))
        self.check_old_client("first")

    def write(self, source: str, name: str = "store") -> Any:
        """Write a module, and import it unless replog refuses its class."""
        (self.folder / f"{name}.py").write_text(source)
        self.source = source
        sys.modules.pop(name, None)
        importlib.invalidate_caches()
        with suppress(TypeError):
            return importlib.import_module(name)

    def edit(self, replacements: dict[str, str]) -> Any:
        source = self.source
        for old, new in replacements.items():
            assert old in source
            source = source.replace(old, new)
        return self.write(source)

    def check(self, *words: object) -> CommandResult:
        return self.replog("schema", "check", *words, "--state-machine", "store:Shop")

    def follow(self, printed: str) -> Any:
        source = follow(self.source, printed)
        if saved := re.search(r"Save the deployed store.py as (\w+).py", printed):
            self.write(DEPLOYED, saved[1])
        return self.write(source)

    def check_old_client(self, name: str) -> None:
        """Check that a client with the deployed classes gets the same results as from the deployed code."""
        shop = self.old.Shop
        calls = [(shop.add, name), (shop.buy, name), (shop.buy, name, 4), (shop.hold, name), (shop.visits.visit, "/")]
        for call in [*calls, (shop.catalog,), (shop.held,)]:
            assert self.cluster.call(*call) == self.unchanged.call(*call)
        assert self.cluster.call(shop.senders.get, "first") == self.old.Mail("first")
        with pytest.raises(Rejected) as raised:
            self.cluster.call(shop.buy, name, 101)
        assert raised.value.rejection_name == "SoldOut"
        with pytest.raises(Rejected):
            self.unchanged.call(shop.buy, name, 101)

    def ship(self, module: Any, printed: str) -> None:
        """Take the printed steps, with calls of an old client and pending timers in between."""
        self.cluster.restart(module.Shop())
        self.check_old_client("deployed")
        assert self.cluster.digest == self.unchanged.digest  # old and new nodes agree
        if "replog upgrade activate 2" in printed:
            self.cluster.upgrade()
        assert self.cluster._applier.versions.machine == module.Shop._replog_layout.version
        self.check_old_client("activated")
        self.cluster.advance(timedelta(days=2))
        assert (self.cluster.call(self.old.Shop.held), self.cluster.timer_failures) == ([], [])


@pytest.fixture
def project(tmp_path: Path, replog: Replog, monkeypatch: pytest.MonkeyPatch) -> Iterator[Project]:
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    yield Project(tmp_path, replog, monkeypatch)
    for name in ("store", "store_v1"):
        sys.modules.pop(name, None)


@pytest.mark.slow
@pytest.mark.parametrize("change", NEEDING_DECLARATIONS)
def test_the_printed_advice_is_enough_to_ship_a_change(project: Project, change: str) -> None:
    project.edit(NEEDING_DECLARATIONS[change])
    if change in ONE_LINE:
        short = project.check()
        assert (short.code, "replog.Stored(" in short.out, "version=2" in short.out) == (1, True, True), short.out
        project.edit(WITH_VERSION)
    first, by_file = project.check("--json"), project.check(project.file, "--json")
    assert (first.code, by_file.code) == (1, 1), first.out + first.err
    assert first.fields["edits"] == by_file.fields["edits"]
    printed = project.check().out
    module = project.follow(printed)
    for again in (project.check(), project.check(project.file)):
        assert again.code == 0, printed + again.out + again.err
        assert "Add " not in again.out
    project.ship(module, printed)
    assert project.check().out.startswith("The schema has not changed")


@pytest.mark.slow
@pytest.mark.parametrize("change", SAFE)
def test_an_addition_is_reported_and_needs_nothing(project: Project, change: str) -> None:
    module = project.edit(SAFE[change])
    for report in (project.check("--json"), project.check(project.file, "--json")):
        assert (report.code, report.fields["edits"]) == (0, [])
        assert report.fields["changes"]
    project.ship(module, "")


@pytest.mark.slow
def test_a_proposed_migration_does_not_validate_stored_rows(project: Project) -> None:
    project.edit(MODEL | WITH_VERSION | {"title: str": "caption: str = pydantic.Field(min_length=9)"})
    project.cluster.upgrade(project.follow(project.check().out).Shop())
    assert [item.title for item in project.cluster.call(project.old.Shop.catalog)] == ["first"]


@pytest.mark.slow
def test_a_value_that_cannot_be_derived_is_left_to_the_user(project: Project) -> None:
    project.edit({"def buy(self, name: str,": "def buy(self, name: str, shop: int,"})
    printed = project.check().out
    assert "replace each TODO" in printed
    project.follow(printed)
    assert project.check(project.file).code == 1
    project.ship(project.edit({"shop=TODO": "shop=1"}), printed)


@pytest.mark.slow
@pytest.mark.parametrize("field", ["title", "address"])
def test_a_conversion_with_a_todo_is_missing(project: Project, field: str) -> None:
    project.edit({f"    {field}: str\n": f"    {field}: str\n    owner: int\n"})
    project.follow(project.check().out)
    result = project.check(project.file)
    assert result.code == 1
    assert "undefined name TODO" in result.out


@pytest.mark.slow
def test_a_proposed_decorator_does_not_seem_to_replace_the_present_keywords(project: Project) -> None:
    project.edit({"command\n    def _release(": "command(internal=True)\n    def _release("})
    assert project.replog("schema", "dump", project.file, "--state-machine", "store:Shop").code == 0
    project.edit({"_release": "_end_hold", "def held(": "def reserved("})
    printed = project.check(project.file).out
    assert '@replog.command(..., name="_release")' in printed
    assert '@replog.query(name="held")' in printed


@pytest.mark.slow
def test_a_new_command_needs_no_version_but_its_timers_can_block_a_rollback(project: Project) -> None:
    set_clear = "self.at(self.now, self.clear)"
    project.edit({END: NEW_COMMAND + f"\n    @replog.command\n    def plan(self) -> None:\n        {set_clear}\n"})
    result = project.check()
    assert (result.code, "rollback" in result.out) == (0, False)
    project.edit({SET_TIMER: f"{SET_TIMER}; {set_clear}"})
    result = project.check()
    assert (result.code, "rollback" in result.out) == (0, True)


@pytest.mark.slow
@pytest.mark.parametrize("keeper", ["old form", "previous class"])
def test_a_command_that_comes_back_needs_no_version(project: Project, keeper: str) -> None:
    project.write(DEPLOYED.replace(END, NEW_COMMAND), "store_v1")
    project.write(DEPLOYED)
    edits = {"Shop(replog.Service)": "Shop(replog.Service, version=2)"}
    if keeper == "old form":
        edits[END] = NEW_COMMAND.replace("command", "command(name='clear', until=2)").replace("clear(self", "old(self")
    else:
        edits |= {"version=2": "version=2, previous=store_v1.Shop", "import replog\n": "import replog, store_v1\n"}
    project.cluster = Sandbox(project.edit(edits).Shop())
    assert project.replog("schema", "dump", project.file, "--state-machine", "store:Shop").code == 0
    project.edit({END: NEW_COMMAND})
    assert "safe     command clear: is new" in project.check(project.file).out


@pytest.mark.slow
def test_an_ordinary_change_takes_three_steps(project: Project) -> None:
    project.edit(NEEDING_DECLARATIONS["renamed row field"] | WITH_VERSION)
    project.follow(project.check().out)
    for source in ((), (project.file,)):
        restart, activate, clients = project.check(*source, "--json").fields["steps"]
        assert re.search("^Restart the nodes.* rehearse BACKUP --archive FOLDER --state-machine store:Shop", restart)
        assert ("upgrade activate 2" in activate, "Upgrade the clients" in clients) == (True, True)


@pytest.mark.slow
@pytest.mark.parametrize("change", INDEX_CHANGES)
def test_a_change_of_an_index_is_safe_and_warns_of_a_large_table(
    project: Project, change: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    module = project.edit(INDEX_CHANGES[change])

    def verdicts(*source: object) -> list[str]:
        report = project.check(*source, "--json")
        assert (report.code, report.fields["edits"]) == (0, [])
        return [one["verdict"] for one in report.fields["changes"] if one["subject"].startswith("index by_")]

    monkeypatch.setattr(table_scan, "SCANNED_ROWS_MAX", 1)
    assert verdicts() == verdicts(project.file) == ["safe"]
    project.cluster.call(project.old.Shop.add, "second")
    assert verdicts() == ["safe" if change == "removed index" else "warning"]
    project.cluster.restart(module.Shop())
    assert project.check().out.startswith("The schema has not changed")


@pytest.mark.slow
def test_a_removed_field_gets_one_line_or_in_a_version_the_advice_to_keep_the_old_class(project: Project) -> None:
    project.edit({"    tags: tuple[Tag, ...] = ()\n": "", ', tags=(Tag("new"),)': ""})
    assert '@replog.dropped("tags")' in project.check(project.file).out
    project.edit(WITH_VERSION)
    printed = project.check(project.file).out
    assert ("previous=" in printed, "down=" in printed) == (True, False)


def _deploy_decimal_prices(project: Project) -> None:
    module = project.edit({"    holds = ": "    prices = replog.Table[str, Decimal]()\n    holds = "})
    project.cluster = Sandbox(module.Shop())
    assert project.replog("schema", "dump", project.file, "--state-machine", "store:Shop").code == 0


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["int", "float | None", "str"])
def test_a_migration_of_a_table_gets_the_advice_to_keep_the_old_class(project: Project, kind: str) -> None:
    _deploy_decimal_prices(project)
    project.edit({"Table[str, Decimal]": f"Table[str, {kind}]"})
    printed = project.check(project.file).out
    assert ("previous=" in printed, "down=" in printed) == (True, False)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "new", "is_lossy"),
    [
        ("float", "int", True),
        ("datetime", "date", True),
        ("list[str]", "frozenset[str]", True),
        ("date", "datetime", False),
        ("frozenset[str]", "list[str]", False),
    ],
)
def test_a_migration_to_a_type_that_holds_less_is_not_safe(
    project: Project, old: str, new: str, is_lossy: bool
) -> None:
    table = f"    extra = replog.Table[str, {old}]()\n    holds = "
    project.edit({"import timedelta": "import date, datetime, timedelta", "    holds = ": table})
    assert project.replog("schema", "dump", project.file, "--state-machine", "store:Shop").code == 0
    migration = f"extra.migrate(to=2, old={old}, up=lambda old: old, down=lambda new: new)"
    project.edit({f"str, {old}]()": f"str, {new}]()\n    {migration}", "Service)": "Service, version=2)"})
    result = project.check(project.file)
    assert (result.code, "warning  table extra" in result.out) == (0, True)
    assert ("rows that down= does not restore" in result.out) == is_lossy


@pytest.mark.slow
@pytest.mark.parametrize(
    ("new", "up", "down", "value", "fails"),
    [
        ("timedelta", "timedelta(old)", "new.days", "timedelta(1.5)", True),
        ("int", "old * 1000", "new // 1000", "1500", True),
        ("int", "-old", "-new", "-1", False),
    ],
)
def test_a_wider_type_names_the_commands_that_fail_until_the_advice_is_followed(
    project: Project, new: str, up: str, down: str, value: str, fails: bool
) -> None:
    table = f"holds = replog.Table[str, {new}]()\n    holds.migrate(to=2, old=int, up=lambda old: {up}, "
    edits = {"holds = replog.Table[str, int]()": f"{table}down=lambda new: {down})", "] = 1\n": f"] = {value}\n"}
    module = project.edit(edits | {"Service)": "Service, version=2)"})
    with pytest.raises(CommandFailed) if fails else nullcontext():
        Sandbox(module.Shop(), version=1).call(project.old.Shop.hold, "tea")
    for result in (project.check(project.file), project.check()):
        assert (result.code, "can affect _release, hold." in " ".join(result.out.split())) == (0, fails)
    module = project.follow(result.out)
    assert "warning" not in project.check().out
    project.ship(module, result.out)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("value", "up", "is_guessed"),
    [
        ("Tag", "Tag(old.address)", True),
        ("store_v1.Mail", "store_v1.Mail(old.address.strip())", True),
        ("store_v1.Mail", "store_v1.Mail(old.address * 2)", False),
    ],
)
def test_a_migration_of_values_without_down_names_the_refused_calls(
    project: Project, value: str, up: str, is_guessed: bool
) -> None:
    project.old = project.write(DEPLOYED, "store_v1")
    project.write("import store_v1\n" + DEPLOYED.replace("Service)", "Service, version=2, previous=store_v1.Shop)"))
    part = f"KV[{value}]()\n    senders.migrate(to=2, old=store_v1.Mail, up=lambda old: {up})"
    project.edit({"KV[Mail]()": part, "put(name, Mail": f"put(name, {value}"})
    for result in (project.check(project.file), project.check()):
        assert re.search(r"warning part senders: .*senders\.get, senders\.put", " ".join(result.out.split()))
    module, again = project.follow(result.out), project.check()
    assert (again.code, "refuses older" in again.out) == (int(not is_guessed), False)
    if is_guessed:
        project.ship(module, result.out)


@pytest.mark.slow
def test_a_new_field_of_a_job_takes_two_deploys(project: Project) -> None:
    project.edit({"    address: str\n": "    address: str\n    copies: int = 1\n"})
    first, *_, last = project.check(project.file, "--json").fields["steps"]
    assert ("of mails, senders in this deploy" in first, "code that uses the addition" in last) == (True, True)


@pytest.mark.slow
def test_a_lossy_down_gets_a_warning_although_it_restores_every_stored_row(project: Project) -> None:
    _deploy_decimal_prices(project)
    migration = "prices.migrate(to=2, old=Decimal, up=lambda old: int(old * 100), down=lambda new: Decimal(new) / 100)"
    project.edit({"Decimal]()": f"int]()\n    {migration}", "Service)": "Service, version=2)"})
    for source in ((), (project.file,)):
        result = project.check(*source)
        assert (result.code, "warning  table prices" in result.out, "previous=" in result.out) == (0, True, True)


@pytest.mark.slow
@pytest.mark.parametrize(("up", "problem"), [("len", "down= does not restore 1"), ("int", "up= cannot convert 1")])
def test_the_rows_show_a_migration_that_would_lose_data(project: Project, up: str, problem: str) -> None:
    table = f"Table[int, int]()\n    notes.migrate(to=2, old=str, up={up}, down=str)"
    project.edit({"Table[int, str]()": table, "Service)": "Service, version=2)"})
    result = project.check()
    assert (result.code, problem in result.out, "previous=store_v1.Shop" in result.out) == (1, True, True)


@pytest.mark.slow
def test_a_parameter_with_another_name_and_type_needs_the_users_conversion(project: Project) -> None:
    project.edit({"count: int = 1": "kilos: Decimal = Decimal(1)", "count >": "kilos >", "count *": "kilos *"})
    printed = project.check().out
    assert "kilos=TODO(Decimal(count))" in printed
    project.follow(printed)
    assert project.check().code == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "new", "count"),
    [
        ("Table[int, str]()", "Table[int, int]()\n    notes.migrate(to=2, old=str, up=len)", 0),
        ("Table[int, str]()", "Table[int, int]()\n    notes.migrate(to=2, old=str, up=int)", 1),
        ("Table[int, str]()", "Table[int, int]()\n    notes.migrate(to=2, old=str, up=str)", 1),
        ("item.stock)", "item.title, unique=True)", 0),
        ("item.stock)", "None, unique=True)", 0),
        ("item.stock)", "item.stock, unique=True)", 8),
        ("item.stock)", "1 // (item.title not in 'ab'))", 2),
    ],
)
def test_the_cluster_shows_the_rows_that_would_stop_an_activation(
    project: Project, old: str, new: str, count: int
) -> None:
    for name in "abcdefg":
        project.cluster.call(project.old.Shop.add, name)
    project.write(DEPLOYED, "store_v1")
    project.write("import store_v1\n" + DEPLOYED.replace("Service)", "Service, version=2, previous=store_v1.Shop)"))
    module = project.edit({old: new})
    result = project.check()
    assert (project.check(project.file).code, result.code) == (0, int(count > 0)), result.out
    assert (f"cannot use {count} of its rows" in result.out, "safe  " in result.out and count > 0) == (count > 0, False)
    project.cluster.restart(module.Shop())
    with pytest.raises(CommandFailed, match=f"cannot use {count} row") if count else nullcontext():
        project.cluster.upgrade()


def _add_unique_index(project: Project, version: int) -> None:
    unique = f"    by_size = items.index(lambda item: item.size, unique=True, since={version})\n    holds = "
    project.edit({"    holds = ": unique, "Service)": f"Service, version={version})"})


@pytest.mark.slow
@pytest.mark.parametrize("version", [2, 3])
def test_a_repeated_value_is_confirmed_by_one_more_read(
    project: Project, version: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in "abc":
        project.cluster.call(project.old.Shop.add, name)
    _add_unique_index(project, version)
    reads, get = [], ClusterState.get
    monkeypatch.setattr(ClusterState, "get", lambda state, key: reads.append(key) or get(state, key))
    assert (project.check().code, len(reads)) == (1, 1)


@pytest.mark.slow
@pytest.mark.parametrize("is_deleted", [True, False])
def test_a_unique_value_that_moves_during_the_check_is_no_duplicate(
    project: Project, is_deleted: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    project.cluster.call(project.old.Shop.add, "second")
    _add_unique_index(project, 2)
    get = ClusterState.get
    monkeypatch.setattr(
        ClusterState, "get", lambda state, key: None if is_deleted else get(state, key).replace(b"LARGE", b"SMALL")
    )
    assert project.check().code == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("body", "code"), [("raise SystemExit", 2), ("raise SystemExit('bad')", 2), ("return convert(text)", 1)]
)
def test_a_conversion_that_exits_or_recurses_fails_the_check(project: Project, body: str, code: int) -> None:
    project.write(DEPLOYED, "store_v1")
    project.write(f"import store_v1\ndef convert(text): {body}\n{DEPLOYED}")
    table = "Table[int, int]()\n    notes.migrate(to=2, old=str, up=convert)"
    project.edit({"Table[int, str]()": table, "Service)": "Service, version=2, previous=store_v1.Shop)"})
    result = project.check()
    assert (result.code, "notes[1]: RecursionError" in result.out) == (code, code == 1), result.out + result.err


@pytest.mark.slow
@pytest.mark.parametrize(("address", "code"), [("7", 0), ("seven", 1)])
def test_the_rows_in_the_arguments_of_timers_are_tried(project: Project, address: str, code: int) -> None:
    commands = """
    tags = replog.Table[int, Receipt]()

    @replog.command
    def later(self, note: str) -> None:
        self.after(timedelta(days=1), self._keep, Receipt(1, note))

    @replog.command
    def _keep(self, receipt: Receipt) -> None:
        self.tags[1] = receipt
"""
    module = project.edit({END: END + commands})
    project.cluster = Sandbox(module.Shop())
    project.cluster.call(module.Shop.later, address)
    migration = (
        "\n    tags.migrate(to=2, old=Old, up=lambda old: Receipt(old.total, int(old.note or 0)),"
        " down=lambda new: Old(new.total, str(new.note)))"
    )
    old_class = '@dataclass(frozen=True)\nclass Old:\n    total: int\n    note: str = ""\nclass SoldOut'
    changes = {'note: str = ""': "note: int = 0", "class SoldOut": old_class, "Service)": "Service, version=2)"}
    module = project.edit(changes | {"Receipt]()": "Receipt]()" + migration})
    result = project.check()
    assert (result.code, "pending timers: version 2 cannot use 1" in result.out) == (code, code == 1), result.out
    project.cluster.restart(module.Shop())
    with pytest.raises(CommandFailed, match="cannot use 1 row or timer") if code else nullcontext():
        project.cluster.upgrade()


@pytest.mark.slow
def test_the_rows_are_tried_by_the_rules_that_hold_after_finalize(
    project: Project, monkeypatch: pytest.MonkeyPatch
) -> None:
    project.write(DEPLOYED, "store_v1")
    project.write(f"import store_v1\nfrom replog.service.context import has_cluster_version\n{DEPLOYED}")
    table = "Table[int, int]()\n    notes.migrate(to=2, old=str, up=lambda _: 1 // has_cluster_version(12))"
    project.edit({"Table[int, str]()": table, "Service)": "Service, version=2, previous=store_v1.Shop)"})
    ask = ClusterState._ask

    def at_version_10(state, request):
        answer = ask(state, request)
        return replace(answer, versions=replace(answer.versions, cluster=10))

    monkeypatch.setattr(ClusterState, "_ask", at_version_10)
    result = project.check()
    assert (result.code, "Finish the upgrade of replog" in result.out) == (0, True), result.out


@pytest.mark.slow
def test_a_changed_parameter_of_timers_comes_with_advice_for_the_code_that_sets_them(project: Project) -> None:
    project.edit(
        {"name: str) -> None:\n        del self.holds[name]": "key: str) -> None:\n        del self.holds[key]"}
    )
    printed = project.check().out
    assert re.search(r"In hold, .* self.after\(\.\.\., self._release_v1, name\)", " ".join(printed.split()))
    project.follow(printed)
    assert project.check(project.file).code == 1
    module = project.edit({"self._release, name": "self._release_v1, name"})
    assert project.check().code == 0
    project.ship(module, printed)


SET_TIMER = "self.after(timedelta(days=1), self._release, name)"
SET_OLD_TIMER = SET_TIMER.replace("_release", "_release_v1")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "statement", "code"),
    [
        ("_end_hold", SET_TIMER.replace("_release", "_end_hold"), 1),
        ("_release", "self.arm(name)", 1),
        ("_release", f"self.arm(name) if self.version >= 2 else {SET_OLD_TIMER}", 0),
        ("_release", f"{SET_OLD_TIMER} if name else self._release(name)", 0),
    ],
)
def test_a_timer_cannot_take_its_new_form_before_the_activation(
    project: Project, name: str, statement: str, code: int
) -> None:
    release = "name: str) -> None:\n        del self.holds[name]"
    helper = f"\n    def arm(self, name):\n        {SET_TIMER}\n"
    project.edit(
        {SET_TIMER: "STATEMENT", f"_release(self, {release}": f"{name}(self, {release.replace('name', 'key')}"}
    )
    project.edit({"STATEMENT": statement, END: END + helper})
    project.follow(project.check().out)
    assert project.check(project.file).code == code


@pytest.mark.slow
def test_an_early_timer_is_found_in_a_command_that_has_a_set_as_a_default(project: Project) -> None:
    release = "name: str) -> None:\n        del self.holds[name]"
    hold = "def hold(self, name: str"
    project.edit({release: release.replace("name", "key"), hold: f"{hold}, tags: frozenset[str] = frozenset()"})
    printed = project.check().out
    assert "In hold," in " ".join(printed.split())
    project.follow(printed)
    assert "hold would set or cancel" in " ".join(project.check(project.file).out.split())


@pytest.mark.slow
def test_a_method_is_retired_in_two_deploys(project: Project) -> None:
    project.edit({"    @replog.query\n    def held(self) -> list[str]:\n" + END: ""})
    printed = project.check().out
    project.ship(project.follow(printed.replace("return TODO", "return list(self.holds)")), printed)
    project.edit({"@replog.query(until=2)": ""})
    refused = project.check()
    assert refused.code == 1
    project.follow(refused.out)
    assert "min_version=2" in project.source
    assert project.check().code == 0


@pytest.mark.slow
def test_only_the_cluster_shows_that_pending_timers_block_an_activation(project: Project) -> None:
    project.write(DEPLOYED, "store_v1")
    project.write("import store_v1\n" + DEPLOYED.replace("Service)", "Service, version=2, previous=store_v1.Shop)"))
    project.edit({"_release": "_end_hold"})
    assert (project.check(project.file).code, project.check().code) == (0, 1)
    project.cluster.advance(timedelta(days=2))
    assert project.check().code == 0


@pytest.mark.slow
@pytest.mark.parametrize(("size", "code"), [("LARGE", 0), ("HUGE", 1)])
def test_a_rollback_is_judged_by_all_rows_as_on_a_node(
    project: Project, size: str, code: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(schema_query, "PAGE_ITEMS_MAX", 1)
    project.write(DEPLOYED.replace("    @replog.query\n    def catalog", "    def catalog"))
    first = project.source
    project.cluster = Sandbox(importlib.import_module("store").Shop())
    module = project.edit(SAFE["enum member"] | {"size=Size.LARGE": f"size=Size.{size} if name == 'c' else Size.SMALL"})
    project.cluster.restart(module.Shop())
    for name in "abc":
        project.cluster.call(module.Shop.add, name)
    rolled_back = project.write(first)
    assert project.check().code == code
    with pytest.raises(SchemaChanged) if code else nullcontext():
        project.cluster.restart(rolled_back.Shop())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("replacements", "advice"),
    [
        ({"Table[int, str]": "Table[str, str]"}, "A key cannot be migrated"),
        ({"Service)": "Service, version=2, min_version=2)"}, "Keep min_version=1"),
        ({"item.stock)": "item.stock, since=2)"}, "class Shop(..., version=2)"),
        ({"    @replog.query\n    def held": "    @replog.command\n    def held"}, "another name"),
    ],
)
def test_a_change_without_a_declaration_is_explained(project: Project, replacements: Any, advice: str) -> None:
    project.edit(replacements)
    result = project.check()
    assert result.code == 1
    assert advice in " ".join(result.out.split())


@pytest.mark.slow
def test_a_finished_migration_is_replaced_by_a_row_version(project: Project) -> None:
    project.edit({"address": "recipient"} | WITH_VERSION)
    project.cluster.upgrade(project.follow(project.check().out).Shop())
    project.write(re.sub(r" +\w+\.migrate\(.*\n", "", project.source))
    module = project.follow(project.check().out)
    assert project.check().code == 0
    project.cluster.restart(module.Shop())


@pytest.mark.slow
def test_a_migration_from_the_wrong_type_is_replaced(project: Project) -> None:
    migration = "Table[int, bytes]()\n    notes.migrate(to=2, old=int, up=bytes, down=int)"
    project.edit({"Service)": "Service, version=2)", "Table[int, str]()": migration})
    project.follow(project.check().out.replace("old: TODO", "old: old.encode()").replace("TODO", "new.decode()"))
    assert "old=str" in project.source
    assert project.check().code == 0


def test_an_error_in_the_code_is_not_a_missing_declaration(project: Project) -> None:
    project.edit({"import enum": "len(1)"})
    assert project.check(project.file).code == 2


# --- the file ---


@pytest.mark.slow
@pytest.mark.parametrize(
    ("damage", "message"),
    [
        (lambda text: text[: len(text) // 2], "is damaged"),
        (lambda text: text.replace('"int"', '"str"', 1), "checksum"),
        (lambda text: text.replace('\n  "version"', '\n<<<<<<< HEAD\n  "version"'), "merge conflict"),
        (lambda text: text.replace('format": 1', 'format": 2'), "has format 2"),
        (lambda text: f"[{text}]", "not a schema file"),
        (lambda _: '{"tables": {}}', "not a schema file"),
        (lambda _: "", "not a schema file"),
        (lambda _: "\0\1\2", "schema.json"),
    ],
)
def test_a_damaged_or_foreign_file_is_a_usage_error(project: Project, damage: Any, message: str) -> None:
    project.file.write_text(damage(project.file.read_text()))
    result = project.check(project.file)
    assert (result.code, result.out) == (2, "")
    assert message in result.err


@pytest.mark.slow
def test_a_reformatted_file_is_read(project: Project) -> None:
    reordered = json.loads(project.file.read_text(), object_pairs_hook=lambda pairs: dict(reversed(pairs)))
    text = json.dumps(reordered, indent=4)
    project.file.write_bytes(text.replace("\n", "\r\n").encode("utf-16"))
    assert project.check(project.file, "--json").fields["changes"] == []
    assert project.replog("schema", "dump", project.file).code == 0


def test_the_file_of_another_service_is_refused(project: Project) -> None:
    project.replog("schema", "dump", project.file, "--state-machine", "tests.unit.service.flags:Flags")
    assert project.check(project.file).code == 2


def test_dump_does_not_overwrite_another_file(project: Project) -> None:
    assert project.replog("schema", "dump", project.folder / "store.py").code == 4
    assert (project.folder / "store.py").read_text() == DEPLOYED


def test_a_plain_state_machine_has_no_schema(project: Project) -> None:
    from tests.unit.apply.accounts import AccountsV2

    project.cluster = Sandbox(AccountsV2())
    assert project.check().code == 4
    assert project.replog("schema", "dump", "--state-machine", "tests.unit.apply.accounts:AccountsV2").code == 2


@pytest.mark.parametrize(
    ("result", "code", "said"),
    [
        ("len(Shop.notes) + len(list(Shop.holds.scan(reverse=True)))", 0, "reads holds and notes"),
        ("hash(text)", 0, "calls hash()"),
    ],
)
@pytest.mark.slow
def test_the_check_judges_what_a_conversion_depends_on(project: Project, result: str, code: int, said: str) -> None:
    table = f"Table[int, int]()\n    notes.migrate(to=2, old=str, up=lambda text: {result})"
    project.write(DEPLOYED, "store_v1")
    project.write(f"import store_v1\n{DEPLOYED}")
    project.edit({"Table[int, str]()": table, "Service)": "Service, version=2, previous=store_v1.Shop)"})
    checked = project.check()
    assert (checked.code, said in " ".join(checked.out.split())) == (code, True), checked.out
