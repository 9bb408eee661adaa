"""A renamed field, a changed default and a removed field need one line each, and no answer is wrong meanwhile."""

import importlib
import itertools
import re
import sys
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random
from types import ModuleType
from typing import Any

import pytest

import replog
from replog.apply.deploys.state_compatibility_check import DESCRIPTION_KEY
from replog.service.calls.optional_fields import list_named_fields
from replog.service.schema import description as descriptions
from replog.service.schema.description import schema_at
from replog.service.tools.json import json_form
from replog.service.tools.schema_report.report import Report, compare
from replog.service.tools.schema_report.schema_file import Deployed, decode, encode
from replog.service.values.annotations import Resolver
from replog.service.values.unknown_fields import field_graph, fits_graph, missing_field, unknown_field
from replog.service.values.value_codecs import pack
from replog.testing import Sandbox
from tests.unit.cli.data.test_table_import import Import, exported
from tests.unit.cli.data.test_table_import import run_import as run_import
from tests.unit.gateway.test_calls import Cluster
from tests.unit.seeds import long_except

HEAD = """
import enum, time
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta, timezone
from typing import Annotated, Literal, NamedTuple, NotRequired, TypedDict
from uuid import UUID, uuid4
import attrs, msgspec, pydantic, replog
from replog.recipes import KV, Queue
"""
KINDS = {
    "dataclass": "@dataclass(frozen=True)\nclass Row:",
    "hooked": "@dataclass(frozen=True)\nclass Row:\n    def __post_init__(self): pass",
    "attrs": "@attrs.frozen\nclass Row:",
    "struct": "class Row(msgspec.Struct, frozen=True):",
    "model": "class Row(pydantic.BaseModel, frozen=True):",
    "pydantic dataclass": "@pydantic.dataclasses.dataclass(frozen=True)\nclass Row:",
    "tuple": "class Row(NamedTuple):",
    "dict": "class Row(TypedDict):",
}
SERVICE = """
class App(replog.Service):
    rows = replog.Table[int, Row]()
    by_first = rows.index(lambda row: FIRST)
    lists = replog.Table[int, list[Row | int]]()
    values = KV[Row]()
    jobs = Queue[Row]()

    @replog.command
    def put(self, key: int, row: Row) -> None:
        self.rows[key] = row
        self.lists[key] = [row, key]

    @replog.command
    def touch(self, key: int) -> Row:
        self.rows[key] = self.rows[key]
        self.lists[key] = self.lists[key]
        return self.lists[key][0]

    @replog.command
    def put_later(self, key: int, row: Row) -> None:
        self.after(timedelta(hours=1), self.put, key, row)

    @replog.command
    def call_off(self, key: int, row: Row) -> None:
        self.cancel(self.put, key, row)

    @replog.query
    def page(self) -> replog.Page[int, Row]:
        return self.rows.page(100)

    @replog.query
    def keys_of(self, first: int) -> list[int]:
        return [key for key, _ in self.by_first.find(first)]
"""
OLD = ["assignee: int", "fax: str", "retries: int = 3", "note: str = ''"]
NEW = ["owner: Annotated[int, replog.Stored('assignee')]", "retries: Annotated[int, replog.Stored(default=3)] = 5"]
DROP = "@replog.dropped('note', fax='none')"
_numbers = itertools.count()

type Load = Callable[..., ModuleType]


@pytest.fixture
def load(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Load]:
    """Return a function that imports a text as a new module, as another process or build would."""
    monkeypatch.syspath_prepend(tmp_path)
    names = []

    def load_module(text: str) -> ModuleType:
        names.append(name := f"build_{next(_numbers)}")
        (tmp_path / f"{name}.py").write_text(HEAD + text)
        importlib.invalidate_caches()
        return importlib.import_module(name)

    yield load_module
    for name in names:
        sys.modules.pop(name, None)


def source(fields: list[str], decorator: str = "", kind: str = "attrs") -> str:
    """Return a module with the class ``Row`` and the service ``App``, which has an index on the first field."""
    first = fields[0].partition(":")[0]
    body = "".join(f"\n    {line}" for line in fields)
    service = SERVICE.replace("FIRST", f"row[{first!r}]" if kind == "dict" else f"row.{first}")
    return f"{decorator}\n{KINDS[kind]}{body}\n{service}"


def builds(load: Load, kind: str) -> tuple[ModuleType, ModuleType]:
    if kind != "dict":
        return load(source(OLD, "", kind)), load(source(NEW, DROP, kind))
    retries = "retries: Annotated[int, replog.Stored(default=3)]"  # a key has no default of its own
    old = [*OLD[:2], retries, "note: NotRequired[str]"]
    return load(source(old, "", kind)), load(source([NEW[0], retries], DROP, kind))


def report(old: ModuleType, new: ModuleType) -> Report:
    deployed = Deployed("App", 1, schema_at(old.App._replog_layout, 1))
    return compare(new.App._replog_layout, decode(encode(deployed), "schema.json"))


def call_with_json(sandbox: Sandbox, app: ModuleType, name: str, **data: Any) -> Any:
    """Call a command as the gateway does, and return its result as JSON."""
    method = app.App._replog_layout.methods[name]
    if method.validator is None:
        plain = method.unstructure(json_form.arguments_from_json(method, data))
    else:
        plain = json_form.encode_input(method, json_form.arguments_from_json(method, data, json_form.read_input))
    receipt = sandbox.submit(pack((name, plain, 0, 0, list_named_fields(method.parameters, data.values()))))
    return json_form.to_json(method.result, method.decode_reply(receipt.reply))


class Model:
    """The rows as plain dicts with the old names. Whatever passes through new code loses the dropped fields."""

    def __init__(self, old: ModuleType, new: ModuleType, kind: str) -> None:
        self.new = new
        self.running = old
        self.kind = kind
        self.rows: dict[int, dict[str, Any]] = {}

    def through(self, row: dict[str, Any], *apps: ModuleType) -> dict[str, Any]:
        return row | {"fax": "none", "note": ""} if self.new in apps else row

    def record(self, app: ModuleType, row: dict[str, Any]) -> Any:
        """Build a row with the class of one build. A field that has the default of that class is left to it."""
        if app is self.new:
            fields = {"owner": row["assignee"], "retries": row["retries"]}
            defaults = {"retries": 5}
        else:
            fields = row
            defaults = {"retries": 3, "note": ""}
        if self.kind == "dict":
            defaults = {"note": ""}
        return app.Row(**{name: value for name, value in fields.items() if value != defaults.get(name)})


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("seed", long_except(range(10), {0}))
def test_clients_of_both_builds_agree_with_a_model_across_deploys_and_rollbacks(
    load: Load, kind: str, seed: int
) -> None:
    random = Random(f"{kind} {seed}")
    old, new = builds(load, kind)
    assert report(old, new).is_complete
    model = Model(old, new, kind)
    sandbox = Sandbox(old.App())

    def deploy() -> None:
        model.running = old if model.running is new else new
        sandbox.restart(model.running.App())

    for step in range(120):
        writer, reader = random.choices([old, new], k=2)
        key = step if step < 20 else random.randrange(20)
        row = {"assignee": random.randrange(4), "fax": f"f{step}", "retries": random.choice([3, 5, 7])}
        row["note"] = random.choice(["", "text"])
        action = "put" if step < 20 else random.choice(["put", "json", "touch", "timer", "job", "value", "deploy"])
        if action == "put":
            try:
                sandbox.call(writer.App.put, key, model.record(writer, row))
            except replog.CommandFailed:  # as for any client whose class lacks a field that the row uses
                assert (writer, model.running, model.rows[key]["note"]) == (new, old, "text")
            else:
                model.rows[key] = model.through(row, writer, model.running)
        elif action == "json":
            given = row | {"note": "text"}
            call_with_json(sandbox, model.running, "put", key=key, row=given)
            model.rows[key] = model.through(given, model.running)
            shown = call_with_json(sandbox, model.running, "touch", key=key)
            assert {"note": ""} | shown == model.rows[key]
        elif action == "touch":
            model.rows[key] = model.through(model.rows[key], model.running)
            assert sandbox.call(reader.App.touch, key) == model.record(reader, model.rows[key])
        elif action == "timer":
            row = model.through(row, new)
            sandbox.call(writer.App.put_later, key, model.record(writer, row))
            deploy()
            if random.random() < 0.5:
                sandbox.call(reader.App.call_off, key, model.record(reader, row))
            else:
                model.rows[key] = row
            sandbox.advance(timedelta(hours=2))
        elif action == "job":
            sandbox.call(writer.App.jobs.push, model.record(writer, row))
            deploy()
            job = sandbox.call(reader.App.jobs.take)
            assert job.value == model.record(reader, model.through(row, new))
            sandbox.call(reader.App.jobs.ack, job.id, job.attempt)
        elif action == "value":
            sandbox.call(writer.App.values.put, str(step), model.record(writer, row))
            deploy()
            seen = sandbox.call(reader.App.values.get, str(step))
            assert seen == model.record(reader, model.through(row, new))
            if model.running is new:
                assert sandbox.call(reader.App.values.compare_and_set, str(step), seen, seen)
        else:
            deploy()
        expected = [(key, model.record(reader, model.through(row, model.running))) for key, row in model.rows.items()]
        assert list(sandbox.call(reader.App.page).rows) == expected
        with_first = [key for key, one in model.rows.items() if one["assignee"] == row["assignee"]]
        assert sandbox.call(reader.App.keys_of, row["assignee"]) == with_first


@pytest.mark.slow
@pytest.mark.parametrize("kind", [kind for kind in KINDS if kind != "dict"])
def test_json_and_files_that_omit_a_field_get_the_new_default_and_reset_no_row(
    load: Load, run_import: Import, kind: str
) -> None:
    old, new = builds(load, kind)
    sandbox = Sandbox(old.App())
    sandbox.call(old.App.put, 1, old.Row(assignee=1, fax="f", note="text"))
    sandbox.restart(new.App())
    call_with_json(sandbox, new, "put", key=2, row={"assignee": 2})
    with pytest.raises(replog.CommandFailed, match=r"reset Row\.retries"):
        call_with_json(sandbox, new, "put", key=1, row={"assignee": 2})
    with pytest.raises(json_form.JsonError, match="owner"):
        call_with_json(sandbox, new, "put", key=2, row={"owner": 2})
    assert run_import(sandbox, "rows", "key,assignee\n3,3\n").code == 0
    assert run_import(sandbox, "rows", '{"key":4,"row":{"assignee":4,"fax":"f","note":"old export"}}\n').code == 0
    for text in ("key,assignee\n1,9\n", '{"key":1,"row":{"assignee":9}}\n'):
        refused = run_import(sandbox, "rows", text, "--overwrite")
        assert refused.code != 0
        assert "retries" in refused.err
    expected = {1: new.Row(owner=1, retries=3)} | {key: new.Row(owner=key) for key in (2, 3, 4)}
    assert sandbox.rows(new.App.rows) == expected
    for form in ("csv", "jsonl"):
        copy = Sandbox(new.App())
        assert run_import(copy, "rows", exported(sandbox, "rows", form)).code == 0
        assert copy.rows(new.App.rows) == expected
    sandbox.restart(old.App())
    assert sandbox.rows(old.App.rows)[3] == old.Row(assignee=3, fax="none", retries=5)


def test_a_stored_row_that_lacks_a_field_has_the_old_default_and_json_has_the_new(load: Load) -> None:
    new = load(source(NEW, DROP).partition("class App")[0])
    shape = Resolver({}).shape(new.Row, "row")
    assert shape.unstructure(new.Row(owner=1, retries=3)) == {"assignee": 1, "fax": "none"}
    assert shape.structure({"assignee": 1, "fax": "f", "note": "text"}) == new.Row(owner=1, retries=3)
    assert json_form.from_json(shape, {"assignee": 1}) == new.Row(owner=1, retries=5)


def deployed(old: ModuleType, *values: Any) -> Sandbox:
    sandbox = Sandbox(old.App())
    sandbox.call(old.App.put, 1, old.Row(*values))
    return sandbox


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fields", "line"),
    [
        (["owner: int", *OLD[1:]], 'owner: Annotated[int, replog.Stored("assignee")]'),
        ([*OLD[:2], "retries: int = 5", OLD[3]], "retries: Annotated[int, replog.Stored(default=3)]"),
        ([*OLD[:2], "retries: int", OLD[3]], "retries: Annotated[int, replog.Stored(default=3)]"),
        ([*OLD[:2], "tries: int = 5", OLD[3]], 'tries: Annotated[int, replog.Stored("retries", default=3)]'),
        (OLD[:3], '@replog.dropped("note")'),
        ([OLD[0], *OLD[2:]], "@replog.dropped(fax=...)"),
    ],
)
def test_an_undeclared_change_is_refused_with_the_line_that_declares_it(
    load: Load, fields: list[str], line: str
) -> None:
    old, undeclared = load(source(OLD)), load(source(fields))
    sandbox = deployed(old, 1, "f", 7, "text")
    with pytest.raises(replog.SchemaChanged, match=re.escape(f"`{line}`")):
        sandbox.restart(undeclared.App())
    checked = report(old, undeclared)
    assert [(one.verdict, f"`{line}`" in one.advice) for one in checked.changes] == [("missing", True)]
    assert checked.edits == []

    if line.startswith("@"):
        declared = load(source(fields, line.replace("...", "''")))
    else:
        declared = load(source(fields).replace(f"    {line.partition(':')[0]}: int", f"    {line}"))
    assert report(old, declared).is_complete
    sandbox.restart(declared.App())
    assert sandbox.call(old.App.keys_of, 1) == [1]


TYPES = """
class Color(enum.Enum):
    RED = 1
@attrs.frozen
class Place:
    city: str
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hint", "filler", "wrong"),
    [
        ("str", "''", "0"),
        ("datetime", "datetime(2020, 1, 1)", "'2020'"),
        ("UUID | None", "None", "b''"),
        ("int | None", "0", "''"),
        ("Color", "Color.RED", "'BLUE'"),
        ("Literal['a', 'b']", "'a'", "None"),
        ("dict[str, int]", "{}", "''"),
        ("tuple[float, tuple[str, int]]", "(0.0, ('', 0))", "()"),
        ("tuple[int, ...]", "()", "(1,)"),
        ("Place", "Place('')", "[]"),
    ],
)
def test_older_code_can_read_the_value_for_a_dropped_field(load: Load, hint: str, filler: str, wrong: str) -> None:
    old = load(TYPES + source(["a: int", f"gone: {hint}"]))
    value = eval(filler, vars(old))
    sandbox = deployed(old, 1, value)
    for arguments in ("'gone'", f"gone={wrong}"):
        with pytest.raises(replog.SchemaChanged, match="is dropped with"):
            sandbox.restart(load(TYPES + source(["a: int"], f"@replog.dropped({arguments})")).App())
    new = load(TYPES + source(["a: int"], f"@replog.dropped(gone={filler})"))
    sandbox.restart(new.App())
    assert sandbox.call(old.App.touch, 1) == old.Row(1, value)
    sandbox.restart(old.App())
    assert sandbox.call(old.App.touch, 1) == old.Row(1, value)


@pytest.mark.slow
def test_a_dropped_name_is_free_again_only_when_no_row_has_it(load: Load) -> None:
    old = load(TYPES + source(["a: int", "note: tuple[str, ...] = ()"]))
    sandbox = deployed(old, 1, ("text",))
    new = load(source(["a: int"], "@replog.dropped('note')"))
    without_line = load(source(["a: int"]))
    sandbox.restart(new.App())
    sandbox.call(new.App.put, 2, new.Row(2))
    sandbox.restart(new.App())
    for other in ("note: tuple[int, ...] = ()", "note: tuple[str, ...] = ('a',)"):
        with pytest.raises(replog.SchemaChanged, match="another type or default"):
            sandbox.restart(load(source(["a: int", other])).App())
    with pytest.raises(replog.SchemaChanged, match=r"replog\.dropped"):
        sandbox.restart(without_line.App())
    assert b"text" in b"".join(sandbox.rows(b"rows/").values())
    sandbox.call(new.App.touch, 1)
    assert b"text" not in b"".join(sandbox.rows(b"rows/").values())
    sandbox.restart(without_line.App())


@pytest.mark.slow
def test_a_timer_that_cancel_would_miss_keeps_its_field_from_being_dropped(load: Load) -> None:
    old, new = builds(load, "attrs")
    sandbox = Sandbox(old.App())
    sandbox.call(old.App.put_later, 1, old.Row(1, "f"))
    with pytest.raises(replog.SchemaChanged, match="cancel would miss"):
        sandbox.restart(new.App())
    sandbox.advance(timedelta(hours=2))
    sandbox.restart(new.App())


@pytest.mark.slow
def test_the_printed_migration_works_for_a_class_with_declarations(load: Load) -> None:
    _, old = builds(load, "attrs")
    table = "class App(replog.Service):\n    rows = replog.Table[int, Row]()\n"
    text = source([NEW[0], "retries: str"]).partition("class App")[0]
    edits = report(load(source(NEW, DROP).partition("class App")[0] + table), load(text + table)).edits
    above, migration = (next(one.code for one in edits if one.action == action) for action in ("add above", "add"))
    assert "Row(owner=old.assignee" in migration
    assert "@replog.dropped(\"note\", fax='none')" in above
    copy = load(re.sub(r"import \w+_v1\n", "", above) + "\n" + table.replace("Row]", "RowV1]"))
    deployed_row = schema_at(old.App._replog_layout, 1).tables["rows"]
    copied_row = schema_at(copy.App._replog_layout, 1).tables["rows"]
    assert all(deployed_row[path].text == fact.text for path, fact in copied_row.items())


@pytest.mark.slow
def test_a_record_in_a_key_can_rename_a_field_and_cannot_drop_one(load: Load) -> None:
    table = "\nclass App(replog.Service):\n    rows = replog.Table[Key, int]()\n"
    table += "    @replog.command\n    def add(self, key: Key) -> list[Key]:\n        self.rows[key] = 1\n"
    table += "        return list(self.rows)\n"
    old = load("class Key(NamedTuple):\n    a: int\n    b: int = 0" + table)
    new = load("class Key(NamedTuple):\n    c: Annotated[int, replog.Stored('a')]\n    b: int = 0" + table)
    sandbox = Sandbox(old.App())
    sandbox.call(new.App.add, new.Key(c=1))
    sandbox.restart(new.App())
    assert sandbox.call(old.App.add, old.Key(2, 3)) == [(1, 0), (2, 3)]
    with pytest.raises(replog.SchemaChanged):
        sandbox.restart(load("@replog.dropped('b')\nclass Key(NamedTuple):\n    a: int" + table).App())


@pytest.mark.parametrize("kind", ["attrs", "model"])
@pytest.mark.parametrize(("name", "stored"), [("password", "pw"), ("pw", "password")])
def test_a_renamed_field_is_secret_if_either_name_is(load: Load, kind: str, name: str, stored: str) -> None:
    app = load(source(["a: int", f"{name}: Annotated[str | None, replog.Stored({stored!r})]"], kind=kind))
    request = pack(("put", {"key": 1, "row": {"a": 1, stored: "horse battery"}}))
    assert b"horse" not in app.App._replog_layout.secret_arguments.blank(request).payload


def test_a_reader_of_a_log_that_has_dropped_a_field_lacks_nothing(load: Load) -> None:
    texts = [source(["a: int", "place: Place | None = None"]), source(["a: int"], "@replog.dropped('place')")]
    modules = [load(TYPES + text.partition("class App")[0]) for text in texts]
    old, new = (Resolver({}).shape(module.Row, "value") for module in modules)
    plain = {"a": 1, "place": {"city": "Oslo"}}
    assert unknown_field(new, plain) == ""
    assert missing_field(field_graph(new), field_graph(old)) == missing_field(field_graph(old), field_graph(new)) == ""
    assert fits_graph(field_graph(new), old, [plain])
    assert fits_graph(field_graph(old), new, [plain])


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        (source(["a: Annotated[int, replog.Stored('b')] | None"]), "wrong place"),
        (source(["a: list[Annotated[int, replog.Stored('b')]]"]), "wrong place"),
        (source(["a: int"]).replace("first: int", "first: Annotated[int, replog.Stored('b')]"), "wrong place"),
        (source(["a: Annotated[int, replog.Stored('b')]", "b: int"]), "stored name b"),
        (source(["a: int"], "@replog.dropped('a')"), "stored name a"),
        (source(["a: int"], "@replog.dropped"), "takes the names"),
        (source(["a: int"], "@replog.dropped(b=[1])"), "empty collection"),
        (source(["a: Annotated[int, replog.Stored(default='3')]"]), "is no int"),
        (source(["a: Annotated[int, replog.Stored('b'), replog.Stored(default=3)]"]), "two replog.Stored"),
        (source(["a: NotRequired[Annotated[int, replog.Stored(default=3)]]"], kind="dict"), "not required"),
        (source(["a: Annotated[UUID, replog.Stored(default=uuid4())]"]), "must be a constant"),
        (source(["a: int"], "@replog.dropped(at=datetime.now())"), "must be a constant"),
        (source(["a: int"], "@replog.dropped('b')").replace("list[Row | int]", "dict[Row, int]"), "dict key"),
    ],
    ids=lambda value: "" if "\n" in value else value,
)
def test_a_declaration_that_cannot_work_is_refused(load: Load, text: str, problem: str) -> None:
    with pytest.raises(TypeError, match=problem):
        load(text).App()


# --- defaults that differ between processes ---

HELPERS = """
from uuid import uuid4 as new_id
STARTED = datetime.now(UTC)
def tomorrow():
    return STARTED + timedelta(1)
def epoch():
    return datetime(1970, 1, 1)
@dataclass(frozen=True)
class Meta:
    at: datetime = datetime.now(UTC)
    id: UUID = field(default_factory=uuid4)
    retries: int = 3
SETTINGS = Meta()
"""


def is_stored(load: Load, declaration: str, kind: str = "attrs") -> bool:
    module = load(HELPERS + source([declaration], kind=kind).partition("class App")[0])
    return bool(Resolver(vars(module)).shape(module.Row, "row").unstructure(module.Row()))


@pytest.mark.parametrize(
    "declaration",
    [
        "a: date = date.today()",
        "a: bool = date.today().year < 2000",
        "a: float = time.time()",
        "a: str = time.strftime('%F')",
        "a: str = new_id().hex",
        "a: datetime = STARTED",
        "a: datetime = tomorrow()",
        "a: datetime = SETTINGS.at",
        "a: Meta = Meta()",
        "a: UUID = attrs.field(default=uuid4())",
    ],
)
def test_a_default_that_is_computed_at_import_is_stored(load: Load, declaration: str) -> None:
    assert is_stored(load, declaration)


@pytest.mark.parametrize(
    "declaration",
    [
        "a: datetime = epoch()",
        "a: UUID = UUID(int=4, version=4)",
        "a: int = SETTINGS.retries",
        "a: str = time.strftime('%Y', time.gmtime(0))",
        "a: Meta = Meta(epoch(), id=UUID(int=0))",
        "a: date = attrs.field(default=date(2020, 1, 1), validator=attrs.validators.le(date.today()))",
    ],
)
def test_a_constant_default_is_left_out(load: Load, declaration: str) -> None:
    assert not is_stored(load, declaration)


def test_a_default_is_followed_into_other_modules_of_the_application(load: Load) -> None:
    other = load(HELPERS).__name__
    for imports, value in (f"from {other} import STARTED as T", "T"), (f"import {other}", f"{other}.tomorrow()"):
        module = load(f"{imports}\n@attrs.frozen\nclass Row:\n    a: datetime = {value}")
        assert Resolver({}).shape(module.Row, "row").unstructure(module.Row())


@pytest.mark.slow
@pytest.mark.parametrize("kind", [kind for kind in KINDS if kind != "dict"])
def test_each_process_can_serve_the_rows_and_timers_of_another(load: Load, kind: str) -> None:
    text = source(["a: int", "at: datetime = datetime.now(UTC)"], kind=kind)
    text = text.replace("def put(self, key: int, row: Row", "def put(self, key: int, row: Row, by: UUID = uuid4()")
    first, second, client = load(text), load(text), load(text)
    sandbox = Sandbox(first.App())
    sandbox.call(client.App.put, 1, client.Row(a=1))
    call_with_json(sandbox, first, "put", key=2, row={"a": 2})
    sandbox.call(first.App.put_later, 3, first.Row(a=3))
    sandbox.restart(second.App())
    sandbox.advance(timedelta(hours=2))
    times = [row.at for _, row in sandbox.call(second.App.page).rows]
    assert times == [app.Row(a=0).at for app in (client, first, first)]


@pytest.mark.slow
def test_rows_that_left_such_a_default_out_keep_their_value_with_the_printed_line(load: Load) -> None:
    started = datetime(2026, 1, 2, 3, 4, 5, 6, UTC)
    old = load(source(["a: int", "at: datetime = datetime(2026, 1, 2, 3, 4, 5, 6, UTC)"]))  # as release 0.14 saw it
    sandbox = deployed(old, 1)
    with pytest.raises(replog.SchemaChanged) as refusal:
        sandbox.restart(load(source(["a: int", "at: datetime = datetime.now(UTC)"])).App())
    line = re.findall("`(at: .*?)`", str(refusal.value))[0]
    first, second = (load(source(["a: int", f"{line} = datetime.now(UTC)"])) for _ in range(2))
    sandbox.restart(first.App())
    sandbox.call(first.App.put, 2, first.Row(2))
    sandbox.restart(second.App())
    assert [row.at for _, row in sandbox.call(second.App.page).rows] == [started, first.Row(2).at]


def test_reading_the_source_of_a_rejections_record_is_no_side_effect_of_the_command(load: Load) -> None:
    text = "@attrs.frozen\nclass Reason:\n    code: int = 1\nclass App(replog.Service):\n"
    app = load(text + "    @replog.command\n    def refuse(self) -> None:\n        raise replog.Rejected(Reason())\n")
    with pytest.raises(replog.Rejected) as rejection:
        Sandbox(app.App()).call(app.App.refuse)
    assert rejection.value.args == (app.Reason(),)


@pytest.mark.slow
def test_a_follower_that_has_described_another_default_starts_with_the_line_for_the_leaders(load: Load) -> None:
    leader, follower = (load(source(["a: int", f"at: int = {started}"])) for started in (1, 2))
    sandbox = deployed(leader, 1)
    own = descriptions.encode(descriptions.describe(follower.App._replog_layout))
    sandbox._store.put_record(DESCRIPTION_KEY, own)
    with pytest.raises(replog.SchemaChanged, match=re.escape("replog.Stored(default=1)")):
        sandbox.restart(load(source(["a: int", "at: int = time.time_ns()"])).App())
    new = load(source(["a: int", "at: Annotated[int, replog.Stored(default=1)] = time.time_ns()"]))
    sandbox.restart(new.App())
    assert sandbox.call(new.App.touch, 1).at == 1


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["attrs", "model"])
def test_an_http_caller_keeps_its_names_and_no_repeat_runs_twice_across_the_deploy(load: Load, kind: str) -> None:
    old, new = builds(load, kind)
    gateway = Cluster(old.App())
    row = {"assignee": 1, "fax": "f", "retries": 3, "note": "text"}
    assert gateway.call("put", "once", key=1, row=row) is None
    gateway.sandbox.restart(new.App())
    assert "already used" in str(gateway.call("put", "once", key=1, row=row))  # the first call had the dropped values
    assert [gateway.call("put", "again", key=1, row=row) for _ in range(2)] == [None, None]
    assert gateway.call("touch", key=1) == {"assignee": 1, "fax": "none", "retries": 3}
