"""The fingerprint of an index survives harmless rewrites, and notices real changes (X1)."""

import ast
import importlib.util
import sys

import pytest

import replog
from replog.recipes import Queue
from replog.service.tables.fingerprint import RECIPE_FINGERPRINT
from replog.service.tables.stored_form import StoredIndex
from replog.service.values.syntax_trees import function_tree

SOURCE = """
import dataclasses, enum, functools, re, string, unicodedata
from collections import defaultdict
from operator import attrgetter, methodcaller
from typing import Annotated, ClassVar, NamedTuple
import attrs, replog

LIMIT = 5
RANKS = {"low": 1, "high": 2}
ESCAPES = {"&": "+", "<": "&"}
STOP_WORDS = {"a", "an", "the", "of", "to"}
WORD = re.compile("[a-z]+")
COLOURS = defaultdict(int)
memo = {}
pattern = None

class Level(enum.Enum):
    LOW = 1
    HIGH = 2
    def __init__(self, number):
        self.weight = number * 10

class Point(NamedTuple):
    x: int
    y: int

class Pair(NamedTuple):
    first: str
    second: int

@dataclasses.dataclass(frozen=True)
class Code:
    text: str
    def __str__(self):
        return self.text.zfill(8)

@attrs.frozen
class Issue:
    FACTOR: ClassVar[int] = 2
    title: str
    owner: str
    size: int
    level: Level
    point: Point
    code: Code
    slug: str = attrs.field(init=False)
    # another field
    def __attrs_post_init__(self):
        object.__setattr__(self, "slug", self.title.replace(" ", "-"))
    @property
    def cost(self):
        return self.size * self.FACTOR
    @functools.cached_property
    def initial(self):
        return self.title[:1]
    def label(self):
        return self.title.title()

class Settings:
    def __init__(self):
        self.width, self.host = 10, "alpha"
    def __call__(self, issue):
        return issue.title[: self.width]

class Bounds:
    UPPER = 99

settings = Settings()

def normal(text, form="NFC"):
    return unicodedata.normalize(form, text).lower()

def words(issue):
    found = []
    for word in WORD.findall(issue.title):
        if word not in STOP_WORDS:
            found.append(word)
    return found

def depth(number):
    return 0 if number < 2 else 1 + depth(number // 2)

def by(name):
    return lambda issue: getattr(issue, name)

def remembered(issue):
    global pattern
    pattern = pattern or re.compile("x")
    return memo.setdefault(issue.title, pattern.sub("", issue.title) * COLOURS[issue.title])

def stripped(function):
    @functools.wraps(function)
    def wrapper(issue):
        return function(issue).strip()
    return wrapper

@stripped
def heading(issue):
    return issue.title.swapcase()

def imported(issue):
    from string import digits as letters
    return issue.title.strip(letters)

class Tracker(replog.Service):
    issues = replog.Table[int, Issue]()
    index = issues.index(FUNCTION)
"""
RENAMED = ("    owner: str", '    assignee: Annotated[str, replog.Stored("owner")]')

HARMLESS = {
    "layout": ("lambda i: (i.size, i.title)", ("(i.size, i.title)", "(  # both\n i.size,\n (i.title),\n)")),
    "parameter": ("lambda i: i.size", ("lambda i: i.size", "lambda row: row.size")),
    "def": (
        "lambda i: i.size",
        ("lambda i: i.size", "f"),
        ("LIMIT = 5", "def f(i: int) -> int:\n 'A'\n return i.size"),
    ),
    "attrgetter": ("lambda i: (i.size, i.point.x)", ("lambda i: (i.size, i.point.x)", "attrgetter('size', 'point.x')")),
    "named constant": ("lambda i: i.size > 5", ("> 5", "> LIMIT")),
    "helper's name": ("lambda i: normal(i.title)", ("normal(", "folded(")),
    "cached helper": ("lambda i: normal(i.title)", ("def normal", "@functools.cache\ndef normal")),
    "import": (
        "words",
        ("import dataclasses", "from re import compile\nimport dataclasses"),
        ("re.compile", "compile"),
    ),
    "variables": ("words", ("found", "result"), (" word ", " one "), ("(word)", "(one)")),
    "annotated variable": ("words", ("found = []", "found: list[str] = []")),
    "comprehension": ("lambda i: max(c for c in i.title) + min(c for c in i.owner)", ("min(c for c", "min(d for d")),
    "property's name": ("lambda i: i.cost", ("cost", "price")),
    "class's name": ("lambda i: i.cost", ("Issue", "Ticket")),
    "order of a set": ("words", ('"a", "an"', '"an", "a"')),
    "order of a dict": ("lambda i: RANKS[i.title]", ('"low": 1, "high": 2', '"high": 2, "low": 1')),
    "renamed field": ("lambda i: i.owner", RENAMED, ("i.owner", "i.assignee")),
    "renamed field's getter": ("attrgetter('owner')", RENAMED, ("'owner'", "'assignee'")),
    "added field": ("lambda i: (i.cost, f'{i.size}', repr(i.size))", ("# another field", "note: str = ''")),
    "added member": ("lambda i: i.level is Level.LOW", ("HIGH = 2", "HIGH = 2\n    TOP = 3")),
    "other code": ("lambda i: i.title", ("LIMIT = 5", "LIMIT = 6"), ("= 2\n    title", "= 3\n    title")),
    "other setting": ("lambda i: i.title[: settings.width]", ("alpha", "beta")),
    "other attribute": ("settings", ("alpha", "beta")),
    "filled caches": ("remembered", ("class Tracker", "remembered(Issue('t', '', 1, 0, 0, 0))\nclass Tracker")),
    "neighbour": ("[lambda i: i.size, lambda i: i.title][0]", ("i.title]", "i.owner]")),
    "unique": ("lambda i: i.size", ("i.size)", "i.size, unique=True)")),
}
REAL = {
    "field": ("lambda i: i.title", ("i.title", "i.owner")),
    "order": ("lambda i: (i.size, i.title)", ("i.size, i.title", "i.title, i.size")),
    "operator": ("lambda i: i.size > 5", ("> 5", ">= 5")),
    "type of a number": ("lambda i: i.size * 1", ("i.size * 1", "i.size * 1.0")),
    "key and row": ("lambda key, i: key", ("key, i:", "i, key:")),
    "index_each": ("words", ("issues.index(", "issues.index_each(")),
    "method": ("lambda i: i.title.lower()", ("i.title.lower", "i.title.upper")),
    "helper": ("lambda i: normal(i.title)", (".lower()", ".casefold()")),
    "helper's default": ("lambda i: normal(i.title)", ("NFC", "NFKC")),
    "nested default": ("lambda i: (lambda n=1: n)()", ("n=1", "n=2")),
    "recursion": ("lambda i: depth(i.size)", ("// 2", "// 3")),
    "decorator": ("heading", (".strip()", ".lstrip()")),
    "decorated": ("heading", ("swapcase", "upper")),
    "partial": ("functools.partial(lambda n, i: i.size % n, 7)", (", 7)", ", 8)")),
    "constant": ("lambda i: i.size > LIMIT", ("LIMIT = 5", "LIMIT = 6")),
    "dict": ("lambda i: RANKS.get(i.title)", ('"high": 2', '"high": 3')),
    "iterated dict": ("lambda i: next(k for k in RANKS)", ('"low": 1, "high": 2', '"high": 2, "low": 1')),
    "dict's items": ("lambda i: str(ESCAPES.items())", ('"&": "+", "<": "&"', '"<": "&", "&": "+"')),
    "set": ("words", ('"an", ', "")),
    "pattern": ("words", ("[a-z]", "[a-z0-9]")),
    "bound method": ("lambda i, find=WORD.findall: len(find(i.title))", ("[a-z]", "[a-z0-9]")),
    "library constant": ("lambda i: i.title.strip(string.digits)", ("string.digits", "string.hexdigits")),
    "inner import": ("imported", ("import digits", "import hexdigits")),
    "property": ("lambda i: i.cost", ("size * self", "size + self")),
    "cached property": ("lambda i: i.initial", ("[:1]", "[:2]")),
    "class constant": ("lambda i: i.cost", ("= 2\n    title", "= 3\n    title")),
    "other class's constant": ("lambda i: min(i.size, Bounds.UPPER)", ("99", "98")),
    "setting": ("lambda i: i.title[: settings.width]", ("= 10,", "= 11,")),
    "callable object": ("settings", ("= 10,", "= 11,")),
    "computed field": ("lambda i: i.slug", ('" ", "-"', '" ", "_"')),
    "str": ("lambda i: str(i.code)", ("zfill(8)", "zfill(9)")),
    "f-string": ("lambda i: f'{i.code}'", ("zfill(8)", "zfill(9)")),
    "enum member": ("lambda i: i.level is Level.LOW", ("Level.LOW", "Level.HIGH")),
    "enum's names": ("lambda i: i.level.name", ("HIGH", "URGENT")),
    "enum's attribute": ("lambda i: i.level.weight", ("* 10", "* 20")),
    "stored named tuple": ("lambda i: i.point", ("x: int\n    y: int", "y: int\n    x: int")),
    "new named tuple": ("lambda i: Pair(first=1, second=2)", ("first: str\n    second", "second: str\n    first")),
    "attrgetter": ("attrgetter('title')", ("'title'", "'owner'")),
    "attrgetter's property": ("attrgetter('cost')", ("size * self", "size + self")),
    "methodcaller": ("methodcaller('label')", (".title()", ".upper()")),
    "built-in": ("repr", ("(repr)", "(ascii)")),
    "closure": ("by('title')", ("by('title')", "by('owner')")),
    "closure's property": ("by('cost')", ("size * self", "size + self")),
    "first of two lambdas": ("[lambda i: i.size, lambda i: i.title][0]", ("i.size,", "i.owner,")),
    "second of two lambdas": ("[lambda i: i.size, lambda i: i.title][1]", ("i.title]", "i.owner]")),
    "inner lambda": ("(lambda n: lambda i: i.size % n)(7)", ("(7)", "(8)")),
    "swapped fields": (
        "lambda i: i.owner",
        ("    owner: str", '    owner: Annotated[str, replog.Stored("title")]'),
        ("    title: str", '    title: Annotated[str, replog.Stored("owner")]'),
    ),
}


@pytest.fixture
def load(tmp_path, monkeypatch):
    """Return a function that imports a source as a new module, and returns its index."""

    def load(source, name):
        path = tmp_path / f"{name}.py"
        path.write_text(source)
        spec = importlib.util.spec_from_file_location(name, path)
        module = importlib.util.module_from_spec(spec)
        monkeypatch.setitem(sys.modules, name, module)
        spec.loader.exec_module(module)
        return StoredIndex(module.Tracker.index)

    return load


def fingerprints(load, function, *edits):
    before = after = SOURCE.replace("FUNCTION", function)
    for old, new in edits:
        assert old in after
        after = after.replace(old, new)
    found = load(before, "before").fingerprint, load(after, "after").fingerprint
    assert None not in found
    return found


def cases(table, quick):
    return [
        pytest.param(case, id=name, marks=() if name == quick else pytest.mark.slow) for name, case in table.items()
    ]


@pytest.mark.parametrize("case", cases(HARMLESS, "renamed field"))
def test_a_harmless_rewrite_keeps_the_fingerprint(load, case):
    before, after = fingerprints(load, *case)
    assert before == after


@pytest.mark.parametrize("case", cases(REAL, "class constant"))
def test_a_real_change_gives_another_fingerprint(load, case):
    before, after = fingerprints(load, *case)
    assert before != after


@pytest.mark.slow
@pytest.mark.parametrize("function", ["eval('lambda i: i.size')", "lambda i, f=eval('lambda n: n'): f(i.size)"])
def test_a_function_or_helper_without_source_has_no_fingerprint(load, function):
    assert load(SOURCE.replace("FUNCTION", function), "tracker").fingerprint is None


def test_a_file_that_was_replaced_after_its_import_is_not_the_source(load, tmp_path):
    index = load(SOURCE.replace("FUNCTION", "lambda i: i.title"), "tracker")
    (tmp_path / "tracker.py").write_text(SOURCE.replace("FUNCTION", "lambda i: i.owner"))
    assert index.fingerprint is None


def test_a_changed_index_of_a_recipe_needs_a_decision_on_its_fingerprint():
    """Raise ``RECIPE_FINGERPRINT`` if existing rows get other entries. Then update this list."""

    class Jobs(replog.Service):
        jobs = Queue[int]()

    indexes = list(map(StoredIndex, Jobs._replog_layout.indexes))
    assert {index.fingerprint for index in indexes} == {RECIPE_FINGERPRINT} == {"recipe-1"}
    assert sorted(ast.unparse(function_tree(index.value_of)) for index in indexes) == [
        "lambda job: job.state if job._place is None else _MOVED_BACK",
        "lambda job: job.taker",
        "lambda since: since",
    ]
