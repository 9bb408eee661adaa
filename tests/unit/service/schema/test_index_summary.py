"""A change of Python alone does not make an index function look changed."""

import pytest

import replog
from replog.service.schema.description import INDEX, schema_at
from replog.service.schema.index_summary import matches, names_in, summary_of
from replog.service.tools.schema_report.report import compare
from replog.service.tools.schema_report.schema_file import Deployed

SUMMARIES = {
    '(u.email or "").lower()': ["email, lower, "],
    'u.status in ("paid", "shipped")': ["status", "status, paid"],
    'u.status in {"paid", "shipped"}': ["status", "status, paid"],
    'len([x for x in u.tags if x.startswith("a")]) + u.n': [
        "len, tags, n, startswith, a",
        "len, tags, startswith, n, a",
    ],
    '"open" if u.status == "new" else ""': ["status, new, open, ", "status, new, open"],
    'any(x == "a" for x in u.tags)': ["any, tags, a"],
    '"%s/%s" % (u.status, u.n)': ["status, n, /"],
    '{"low": 1, "high": 2}[u.status]': ["status", "status, low, high"],
    '{"low": "b", "high": "a"}.get(u.status, "z")': ["get, status, b, a, z", "get, status, low, b, high, a, z"],
    "(u.status, u.n)": ["status, n"],
    'f"{u.status}, {u.n:03}"': ["status, n, , , 03"],
    '"a" + "b" + u.status': ["status, ab", "status, a, ab"],
    'tuple(t.lower() for t in u.tags if t not in ("a","b"))': ["tuple, tags, lower", "tuple, tags, lower, a"],
    '("k", "l") if u.n else ("m", u.status)': ["n, status, m", "n, status, k, m"],
    "max({t: len(t) for t in u.tags}.values(), default=0)": ["max, tags, values, len", "max, tags, len, values"],
    "u": [""],
}
"""The distinct summaries that CPython 3.11.7, 3.12.1, 3.13.0, 3.14.8 and 3.15.1 give for each expression."""


def function_of(expression):
    return eval(f"lambda u: {expression}")


def test_the_summary_of_any_python_matches_its_function():
    for expression, summaries in SUMMARIES.items():
        function = function_of(expression)
        for summary in (*summaries, f"{summaries[0]} on Python 3.11", summary_of(function)):
            assert matches(summary, function), (expression, summary)


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("(u.status, u.n)", "(u.n, u.status)"),
        ("u.email", "u.email.lower()"),
        ("u.email.lower()", "u.email"),
        ("u.status == 'new'", "u.status == 'open'"),
        ("u.status", "u.status + '/'"),
        ("'a' if u.n else 'b'", "'b' if u.n else 'a'"),
        ("len([x for x in u.tags if x.isupper()])", "len([x for x in u.tags if x.islower()])"),
    ],
)
def test_another_function_matches_no_summary(before, after):
    summary = summary_of(function_of(before))
    assert not matches(summary, function_of(after))
    assert not matches(names_in(summary), function_of(after))


def test_the_summary_of_this_python_is_compared_exactly():
    summary = summary_of(function_of("{'low': 1}[u.status]"))
    assert not matches(summary, function_of("{'low': 1, 'high': 2}[u.status]"))


@pytest.mark.parametrize(("summary", "is_compatible"), [("", True), ("lower", False)])
def test_the_check_compares_the_summary_in_a_file(summary, is_compatible):
    class Orders(replog.Service):
        states = replog.Table[int, str]()
        by_progress = states.index(lambda state: state in ("paid", "shipped"))

    schema = schema_at(Orders._replog_layout, 1)
    facts = schema.tables["states"]
    facts[INDEX + "by_progress"] = facts[INDEX + "by_progress"]._replace(code=summary)
    changes = compare(Orders._replog_layout, Deployed("Orders", 1, schema)).changes
    assert all(change.verdict != "missing" for change in changes) == is_compatible
