"""The formats of ``replog table export``, and what an interrupted export leaves."""

import csv
import io
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import anyio.lowlevel
import pytest

from replog.cli.table_files.export_formats import header_lines, row_lines
from replog.errors import Unavailable
from replog.operations.data.table_snapshot import SnapshotPage
from tests.unit.cli.conftest import Replog


def page(*keys: int, is_first: bool = False) -> SnapshotPage:
    return SnapshotPage(rows=[(key, "x") for key in keys], slot=7, is_first=is_first, fields=None)


def serve(monkeypatch: pytest.MonkeyPatch, *pages: SnapshotPage | Exception) -> None:
    async def snapshot_pages(*_arguments: object) -> AsyncIterator[SnapshotPage]:
        for one in pages:
            await anyio.lowlevel.checkpoint()
            if isinstance(one, Exception):
                raise one
            yield one

    monkeypatch.setattr("replog.cli.data.table_export.snapshot_pages", snapshot_pages)


def parsed(kind: str, text: str) -> list[Any]:
    if kind == "csv":
        return [int(row["key"]) for row in csv.DictReader(io.StringIO(text), strict=True)]
    return [json.loads(line)["key"] for line in text.splitlines()]


@pytest.mark.parametrize(
    ("data", "cell"),
    [
        (None, ""),
        ("", '""'),
        ("-1.50", "-1.50"),
        (-2, "-2"),
        (True, "true"),
        ("=1+1", "'=1+1"),
        ("-1+A1", "'-1+A1"),
        ("'@x", "''@x"),
        (" =x", '"\' =x"'),
        ("a;=x", '"a;=x"'),
        ('a,"b"\r\n', '"a,""b""\r\n"'),
        ({"é": [1]}, '"{""é"":[1]}"'),
    ],
)
def test_a_csv_cell_stays_one_cell_of_text(data: Any, cell: str) -> None:
    assert row_lines("csv", ["key"], [("=k", {"key": data})]) == [f'"\'=k",{cell}\n']


def test_the_key_column_has_a_name_of_its_own() -> None:
    assert header_lines("csv", ["id", "key"]) == ['"_key",id,key\n']


@pytest.mark.parametrize("kind", ["jsonl", "csv"])
def test_pages_join_to_one_table(replog: Replog, monkeypatch: pytest.MonkeyPatch, kind: str) -> None:
    serve(monkeypatch, page(1, 2, is_first=True), page(3), page())
    result = replog("table", "export", "t", "--format", kind)
    assert (result.code, parsed(kind, result.out)) == (0, [1, 2, 3])


@pytest.mark.parametrize("kind", ["jsonl", "csv"])
@pytest.mark.parametrize("end", [Unavailable("no leader"), page(1, is_first=True)])
def test_an_unfinished_stream_is_malformed(
    replog: Replog, monkeypatch: pytest.MonkeyPatch, kind: str, end: Any
) -> None:
    serve(monkeypatch, page(1, 2, is_first=True), end)
    result = replog("table", "export", "t", "--format", kind)
    assert result.code == 3
    with pytest.raises((csv.Error, json.JSONDecodeError)):
        parsed(kind, result.out)


def test_a_file_is_replaced_only_by_one_whole_snapshot(
    replog: Replog, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    path = tmp_path / "rows.csv"
    serve(monkeypatch, page(1, 2, 3, is_first=True), page(2, is_first=True), page(4))
    assert replog("table", "export", "t", "--output", path, "--json").fields["rows"] == 2
    serve(monkeypatch, page(5, is_first=True), Unavailable("no leader"))
    assert replog("table", "export", "t", "--output", path).code == 3
    assert (list(tmp_path.iterdir()), parsed("csv", path.read_text())) == ([path], [2, 4])


@pytest.mark.parametrize("name", ["-", "/dev/stdout"])
def test_a_name_of_stdout_is_no_file(
    replog: Replog, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, name: str
) -> None:
    monkeypatch.chdir(tmp_path)
    serve(monkeypatch, page(1, 2, is_first=True))
    result = replog("table", "export", "t", "--output", name)
    assert (parsed("jsonl", result.out), list(tmp_path.iterdir())) == ([1, 2], [])
    assert replog("table", "export", "t", "--output", name, "--json").code == 2
