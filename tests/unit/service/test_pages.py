"""Pages of tables and indexes return every row once, in order."""

from __future__ import annotations

import re
from typing import Any

import pytest

import replog
from replog.testing import Sandbox

from .cluster_versions import unfinalized

LONG = "x" * 300
ROWS = {f"{LONG if number % 5 == 0 else ''}{number:02}": ["a", "ab", None, LONG][number % 4] for number in range(24)}


class Paged(replog.Service):
    rows = replog.Table[str, str | None]()
    by_value = rows.index(lambda value: value)

    @replog.command
    def put(self, rows: dict[str, str | None]) -> None:
        self.rows.update(rows)

    @replog.command
    def remove(self, key: str) -> None:
        del self.rows[key]

    @replog.query
    def page(
        self, source: str, limit: int, cursor: str | None, options: dict[str, Any]
    ) -> replog.Page[str, str | None]:
        return getattr(self, source).page(limit, cursor, **options)

    @replog.command
    def count_after(self, cursor: str, value: str) -> int:
        return len(self.by_value.page(99, cursor, value=value).rows)

    @replog.query
    def whole(self, source: str, options: dict[str, Any]) -> list[tuple[str, str | None]]:
        return list((self.by_value.find if "value" in options else getattr(self, source).scan)(**options))


@pytest.fixture
def sandbox():
    sandbox = Sandbox(Paged())
    sandbox.call(Paged.put, ROWS)
    return sandbox


RANGES = [
    ("rows", {}),
    ("rows", {"prefix": "0"}),
    ("rows", {"start": "03", "stop": "17"}),
    ("by_value", {}),
    ("by_value", {"value": "a"}),
    ("by_value", {"value": None}),
    ("by_value", {"value": LONG}),
    ("by_value", {"prefix": "a"}),
    ("by_value", {"start": "a", "stop": "ab"}),
]


@pytest.mark.slow
@pytest.mark.parametrize("is_deleting", [False, True])
@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("limit", [1, 3, 10**30])
def test_pages_add_up_to_the_scan(sandbox, limit, reverse, is_deleting):
    for source, options in RANGES:
        sandbox.call(Paged.put, ROWS)
        options = options | {"reverse": reverse}
        whole, seen, cursor = sandbox.call(Paged.whole, source, options), [], None
        for _ in whole:
            page = sandbox.call(Paged.page, source, limit, cursor, options)
            seen, cursor = seen + page.rows, page.cursor
            if cursor is None:
                break
            assert len(page.rows) == limit
            assert re.fullmatch(r"[\w-]+", cursor)
            if is_deleting:
                sandbox.call(Paged.remove, page.rows[-1][0])
        assert page.rows
        assert (seen, cursor) == (whole, None)


@pytest.mark.parametrize(("reverse", "options"), [(False, {"start": "15"}), (True, {"stop": "15"})])
def test_a_cursor_does_not_widen_the_range(sandbox, reverse, options):
    cursor = sandbox.call(Paged.page, "rows", 1, None, {"reverse": reverse}).cursor
    options = options | {"reverse": reverse}
    assert sandbox.call(Paged.page, "rows", 99, cursor, options).rows == sandbox.call(Paged.whole, "rows", options)


def test_a_damaged_or_foreign_cursor_and_a_bad_limit_are_rejected(sandbox):
    cursor = sandbox.call(Paged.page, "by_value", 1, None, {}).cursor
    damaged = (cursor[:-1], cursor + "!", "é", "A", "==", "ab/c")
    for source, bad in [("rows", cursor), *(("by_value", bad) for bad in damaged)]:
        with pytest.raises(replog.Rejected, match="cursor"):
            sandbox.call(Paged.page, source, 1, bad, {})
    with pytest.raises(replog.Rejected, match="limit"):
        sandbox.call(Paged.page, "rows", 0, None, {})
    with pytest.raises(replog.CommandFailed, match="not both"):
        sandbox.call(Paged.page, "by_value", 1, None, {"value": "a", "prefix": "a"})


@pytest.mark.parametrize(
    ("source", "first", "second"),
    [
        ("by_value", {"value": "ab"}, {"value": "a"}),
        ("by_value", {"value": "a"}, {"value": "ab"}),
        ("by_value", {"value": LONG}, {"value": LONG + "y"}),
        ("rows", {"prefix": "1"}, {"prefix": "0"}),
        ("rows", {"start": "11"}, {"stop": "11"}),
    ],
)
def test_the_cursor_of_another_filter_is_rejected(sandbox, source, first, second):
    cursor = sandbox.call(Paged.page, source, 1, None, first).cursor
    with pytest.raises(replog.Rejected, match="cursor"):
        sandbox.call(Paged.page, source, 1, cursor, second)


def test_a_window_that_has_moved_past_the_cursor_ends_with_an_empty_page(sandbox):
    cursor = sandbox.call(Paged.page, "rows", 3, None, {"start": "01", "stop": "14", "reverse": True}).cursor
    page = sandbox.call(Paged.page, "rows", 3, cursor, {"start": "12", "stop": "14", "reverse": True})
    assert (len(page.rows), page.cursor) == (0, None)


def test_a_command_rejects_it_only_from_cluster_version_13(sandbox):
    cursor, old = sandbox.call(Paged.page, "by_value", 1, None, {"value": "ab"}).cursor, unfinalized(Paged(), 12)
    old.call(Paged.put, ROWS)
    assert old.call(Paged.count_after, cursor, "a") == 0
    with pytest.raises(replog.Rejected):
        old.call(Paged.page, "by_value", 1, cursor, {"value": "a"})
    with pytest.raises(replog.Rejected):
        sandbox.call(Paged.count_after, cursor, "a")
