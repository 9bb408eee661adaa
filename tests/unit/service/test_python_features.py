"""Services that use deferred annotations, lazy imports, type parameters, aliases and ``frozendict``."""

import importlib
import sys
from dataclasses import dataclass
from itertools import count
from typing import Any

import pytest

import replog
from replog.apply.deploys.versions import UNTYPED_FROZENDICTS
from replog.service.calls import rejections
from replog.service.schema.rejection_finder import rejection_classes
from replog.service.tools.json import json_form
from replog.testing import Sandbox
from tests.unit.service.cluster_versions import finalize, unfinalized

HEAD = """
import datetime, enum, attrs, msgspec, replog
from dataclasses import dataclass, field
from datetime import date
from typing import *
frozen = dataclass(frozen=True)
DAY = date(2030, 1, 1)
"""
PUT = """
    @replog.command
    def put(self, row: Row) -> Row:
        self.rows["a"] = row
        return self.rows["a"]
"""
APP = "\nclass App(replog.Service):\n    rows = replog.Table[str, Row]()" + PUT
LATER = "\n@frozen\nclass Later:\n    number: int\n"
_numbers = count()


@pytest.fixture
def load(tmp_path, monkeypatch):
    """Return a function that writes a package with these modules, and imports its module ``app``."""
    package = f"features_{next(_numbers)}"
    monkeypatch.syspath_prepend(tmp_path)

    def load(**modules):
        (tmp_path / package).mkdir()
        for name, text in {"__init__": "", **modules}.items():
            (tmp_path / package / f"{name}.py").write_text(text.replace("PACKAGE", package))
        return importlib.import_module(f"{package}.app")

    yield load
    for name in [name for name in sys.modules if name.partition(".")[0] == package]:
        del sys.modules[name]


def assert_stored(app):
    """Check that ``app.VALUE`` keeps its value and its classes in a row, a call and its JSON form."""
    assert repr(Sandbox(app.App()).call(app.App.put, app.VALUE)) == repr(app.VALUE)
    shape = app.App._replog_layout.methods["put"].parameters["row"]
    assert repr(json_form.from_json(shape, json_form.to_json(shape, app.VALUE), "row")) == repr(app.VALUE)


KINDS = {
    "dataclass": "@frozen\nclass Row:",
    "slots": "@dataclass(frozen=True, slots=True)\nclass Row:",
    "attrs": "@attrs.frozen\nclass Row:",
    "named tuple": "class Row(NamedTuple):",
    "struct": "class Row(msgspec.Struct, frozen=True):",
}
HIDING = """
    due: date
    items: list[int]
    start: datetime.time | None = None
    date: date | None = None
    list: str = ""
    datetime: float = 0.0
VALUE = Row(DAY, [1], datetime.time(9), DAY)
"""


@pytest.mark.parametrize("kind", KINDS)
def test_a_field_hides_no_type_of_its_name(load, kind):
    assert_stored(load(app=HEAD + KINDS[kind] + HIDING + APP))


ROWS = {
    "hidden by a factory": "@frozen\nclass Row:\n a: date\n date: set = field(default_factory=set)\nVALUE = Row(DAY)",
    "hidden by a property": "@frozen\nclass Row:\n due: date\n date = property(id)\nVALUE = Row(DAY)",
    "hidden in a base": "@frozen\nclass A:\n due: date\n date: str = ''\nclass Row(A): pass\nVALUE = Row(DAY)",
    "own type": "Day = int\n@frozen\nclass Row:\n Day = date | None\n due: Day\nVALUE = Row(DAY)",
    "own constant": "N = 1\n@frozen\nclass Row:\n N = 2\n n: Literal[N]\nVALUE = Row(2)",
    "optional parent": "class Row(TypedDict):\n parent: Row | None\nVALUE = {'parent': {'parent': None}}",
    "missing parent": "class Row(TypedDict):\n parent: NotRequired[Row]\nVALUE = {'parent': {}}",
    "closed": "class Row(TypedDict, closed=True):\n day: ReadOnly[date]\nVALUE = {'day': DAY}",
    "frozendict": "type Row = frozendict[str, list[date]]\nVALUE = frozendict(a=[], b=[DAY])",
    "frozendicts": "type Row = list[frozendict[int, date]]\nVALUE = [frozendict({1: DAY})] * 40",
    "untyped frozendict": "Row = Any\nVALUE = [frozendict(a=frozendict({1: 2})), {'a': 1}]",
    "frozendict or dict": "type Row = list[frozendict[str, int] | dict[str, int]]\nVALUE = [frozendict(), {}]",
    "frozendict as key": "type Row = dict[frozendict[str, int], int]\nVALUE = {frozendict(a=1): 1}",
    "frozendict as default": "@frozen\nclass Row:\n a: frozendict = frozendict(a=[1])\nVALUE = Row()",
    "untyped default": "@frozen\nclass Row:\n a: Any = frozendict()\nVALUE = Row()",
}


@pytest.mark.parametrize("name", ROWS)
def test_a_row_is_stored(load, name):
    assert_stored(load(app=HEAD + ROWS[name] + APP))


SERVICES = {
    "alias of a later class": f"type Row = list[Later]{APP}{LATER}VALUE = [Later(1)]",
    "later default": f"@frozen\nclass Row[T = Later]:\n item: T{APP}{LATER}VALUE = Row(Later(1))",
    "alias of a table": f"""
type Rows[V, K] = replog.Table[K, V]
Row = date
class App(replog.Service):
    rows: Rows[date, str] = replog.Table(){PUT}
VALUE = DAY
""",
    "alias of a part": f"""
class Box[T](replog.Part):
    rows = replog.Table[str, T]()
type LaterBox = Box[Later]
class App(replog.Service):
    box: LaterBox = Box()
    @replog.command
    def put(self, row: Later) -> Later:
        self.box.rows["a"] = row
        return self.box.rows["a"]
{LATER}VALUE = Later(1)
""",
    "hidden by a table above": """
class App(replog.Service):
    date = replog.Table[str, int]()
    @replog.command
    def put(self, row: date) -> date:
        return row
VALUE = DAY
""",
}


@pytest.mark.parametrize("name", SERVICES)
def test_a_service_stores_its_value(load, name):
    assert_stored(load(app=HEAD + SERVICES[name]))


def test_an_alias_in_the_class_body_works_in_a_string(load):
    text = f"class App(replog.Service):\n    type Row = date\n    rows = replog.Table[str, Row](){PUT}VALUE = DAY"
    assert_stored(load(app="from __future__ import annotations" + HEAD + text))


def test_a_string_in_an_alias_names_the_class_of_its_own_module(load):
    rows = f"{HEAD}type Row = list['Later']{LATER}VALUE = [Later(1)]"
    assert_stored(load(rows=rows, app=f"{HEAD}from .rows import Row, VALUE{LATER}{APP}"))


def test_a_lazily_imported_row_may_import_its_service(load):
    text = f"{HEAD}lazy from .rows import Later\ntype Row = Later{APP}"
    app = load(rows=f"{HEAD}from .app import App{LATER}", app=text)
    app.VALUE = app.Later(1)
    assert_stored(app)


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("type Row = tuple[int, *tuple[str, ...]]", "unpacked"),
        ("type Row = tuple[int, Unpack[tuple[str, int]]]", "unpacked"),
        ("@frozen\nclass Box[*Ts, U]:\n item: U\ntype Row = Box[int, str, date]", r"parameter with \*"),
        ("@frozen\nclass Box[T, U = list[T]]:\n item: U\ntype Row = Box[int]", "every type argument"),
        ("type Row = list[Missing]", "'Missing' is not defined"),
        ("lazy from .missing import Row as Item\ntype Row = list[Item]", "No module named"),
    ],
)
def test_an_unsupported_type_is_refused_with_its_cause(load, text, cause):
    with pytest.raises(TypeError, match=cause):
        load(app=HEAD + text + APP).App()


def test_an_extra_item_is_refused_with_its_cause(load):
    app = load(app=HEAD + "class Row(TypedDict, extra_items=int):\n name: str" + APP).App
    with pytest.raises(TypeError, match="extra_items"):
        Sandbox(app()).call(app.put, {"name": "ann", "age": 7})


@dataclass(frozen=True)
class Show:
    seats: frozendict[str, list[int]] = frozendict(stalls=[1])
    offers: frozenset[frozendict[str, int]] = frozenset()


class Shows(replog.Service):
    shows = replog.Table[str, Show]()
    notes = replog.Table[str, Any]()

    @replog.command
    def book(self, name: str, is_stored: bool = True) -> list[int]:
        show = self.shows.setdefault(name, Show(frozendict(stalls=[1])))
        show.seats["stalls"].append(2)
        if is_stored:
            self.shows[name] = show
        return show.seats["stalls"]

    @replog.command
    def list_offers(self, show: Show) -> list[frozendict[str, int]]:
        return list(show.offers)

    @replog.command
    def note(self) -> None:
        self.notes["a"] = frozendict(a=1)

    @replog.command
    def ignore(self, value: Any) -> None:
        pass


def test_a_list_in_a_frozendict_belongs_to_one_row_and_must_be_stored():
    sandbox = Sandbox(Shows())
    assert [sandbox.call(Shows.book, name) for name in "ab"] == [[1, 2], [1, 2]]
    with pytest.raises(replog.CommandFailed, match="in place"):
        sandbox.call(Shows.book, "a", False)


def test_a_set_of_frozendicts_is_sorted():
    offers = [frozendict(price=price) for price in range(10)]
    assert Sandbox(Shows()).call(Shows.list_offers, Show(offers=frozenset(offers))) == offers


@pytest.mark.parametrize("call", [(Shows.note,), (Shows.ignore, frozendict())])
def test_older_slots_still_refuse_an_untyped_frozendict(call):
    sandbox = unfinalized(Shows(), UNTYPED_FROZENDICTS - 1)
    with pytest.raises(replog.CommandFailed):
        sandbox.call(*call)
    finalize(sandbox, UNTYPED_FROZENDICTS)
    assert sandbox.call(*call) is None


# --- rejections ---

ERRORS = "import replog\nclass Duplicate(replog.Rejected): pass\nclass PACKAGE_Sold(replog.Rejected): pass"
STOCK = "lazy from . import errors\ndef reserve(): raise errors.NAME"
BUY = "\nimport replog\nclass App(replog.Service):\n    @replog.command\n    def buy(self) -> None:\n        "
RAISERS = {
    "class": f"lazy from .errors import NAME{BUY}raise NAME",
    "renamed class": f"lazy from .errors import NAME as Other{BUY}raise Other",
    "module": f"lazy import PACKAGE.errors as errors{BUY}raise errors.NAME",
    "lazy helper": f"lazy from .stock import reserve{BUY}reserve()",
    "eager helper": f"from . import stock{BUY}stock.reserve()",
}


def received(app, name, *arguments):
    """Decode a rejection as a client does, which has not run the command."""
    plain = [name, ["tuple", list(arguments)], ["dict", []], 1]
    return rejections.structure(plain, vars(app), [1], is_trusted=True)


def load_raiser(load, way, name):
    return load(errors=ERRORS, stock=STOCK.replace("NAME", name), app=RAISERS[way].replace("NAME", name))


@pytest.mark.parametrize("way", RAISERS)
def test_the_first_rejection_has_its_lazily_imported_class(load, way):
    app = load_raiser(load, way, "PACKAGE_Sold")
    assert type(received(app, f"{app.__package__}_Sold")).__module__ == f"{app.__package__}.errors"


@pytest.mark.parametrize("way", ["class", "module"])
def test_a_loaded_namesake_does_not_replace_a_lazily_imported_class(load, way):
    app = load_raiser(load, way, "Duplicate")
    assert type(received(app, "Duplicate")).__module__ == f"{app.__package__}.errors"


@pytest.mark.parametrize("way", RAISERS)
def test_the_schema_lists_a_lazily_imported_rejection(load, way):
    app = load_raiser(load, way, "PACKAGE_Sold")
    assert list(rejection_classes(app.App._replog_layout)) == [f"{app.__package__}_Sold"]


def test_only_the_caller_imports_a_rejection_lazily(load):
    caller = "lazy from .errors import PACKAGE_Sold"
    app = load(errors=ERRORS, caller=caller, app="lazy import missing_library")
    importlib.import_module(f"{app.__package__}.caller")
    assert type(received(app, f"{app.__package__}_Sold")).__module__ == f"{app.__package__}.errors"


def test_a_rejection_has_its_lazily_imported_record(load):
    app = load(rows=HEAD + LATER.replace("Later", "Shortage"), app="lazy from .rows import Shortage")
    assert received(app, "Rejected", ["Shortage", {"number": 1}, None]).args == (app.Shortage(1),)
