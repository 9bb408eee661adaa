"""``replog table import`` reads other programs' spellings, and asks where a file has two readings."""

import enum
import re
import shlex
import tracemalloc
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any
from unittest import mock
from uuid import UUID

import attrs
import pydantic
import pytest

from replog.operations.data.table_import import TableImport
from replog.service.tools.json import csv_cells
from replog.service.tools.queries import import_check

from .test_table_import import Import, assert_comes_back, record, service, state_of
from .test_table_import import run_import as run_import

Level = enum.IntEnum("Level", ["LOW", "HIGH"])
Access = enum.Flag("Access", ["READ", "WRITE"])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hint", "cell", "value"),
    [
        (int | None, "2.0", 2),
        (datetime, "2030-01-31", datetime(2030, 1, 31)),
        (date, "2030-01-31 00:00:00", date(2030, 1, 31)),
        (time, "17:41:44,747", time(17, 41, 44, 747_000)),
        (datetime, "2030-01-31 17:41:44,747", datetime.fromisoformat("2030-01-31T17:41:44.747")),
        (timedelta, "P-1DT2H0M0.5S", timedelta(-1, 7200.5)),
        (timedelta, "P0DT1H30M5S", timedelta(seconds=5405)),
        (list[bool], "[True, False]", [True, False]),
        (Level, "2", Level.HIGH),
        (Access, "3", Access.READ | Access.WRITE),
        (UUID, "0" * 31 + "a", UUID(int=10)),
        (bytes, r"b'\x00a'", b"\0a"),
        (bytes, "X'00FF'", b"\0\xff"),
        (list[bytes], r'["\\x00"]', [b"\0"]),
        (frozenset[str], "{'jam', 'tea'}", frozenset({"jam", "tea"})),
        (list[str], "{jam, tea}", ["jam", "tea"]),
        (dict[str, tuple[bool | None, ...]], "{'None': (None,)}", {"None": (None,)}),
        (str, "NA", "NA"),
        (str | None, '"NA"', "NA"),
        (Decimal, "0.125", Decimal("0.125")),
        *((date, cell, date(2026, 3, 4)) for cell in ("2026/03/04", "2026.3.4", "4-MAR-2026", "March 4, 2026")),
        (datetime, "2026/03/14 9:30", datetime(2026, 3, 14, 9, 30)),
        (datetime, "3/14/2026 12:05:00 AM", datetime(2026, 3, 14, 0, 5)),
        (time, "12:30 pm", time(12, 30)),
        (date, "05/05/2026", date(2026, 5, 5)),
        *((Decimal, cell, Decimal("-1250.5")) for cell in ("(1,250.50)", "1.250,50-", "\u22121 250,5", "-1.2505E+03")),
        (int, "1,200,300", 1_200_300),
        (int, "\uff11\uff12", 12),
    ],
)
def test_a_spelling_with_one_meaning_needs_no_option(run_import: Import, hint: Any, cell: str, value: Any) -> None:
    done = run_import(target := service(int, hint), "rows", f"key;row\n1;{cell}\n")
    assert target.rows(target.table) == {1: value}, done.err


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hint", "text", "readings"),
    [
        (str | None, "key,row\n1,NA", {"--null NA": [None], "--verbatim": ["NA"]}),
        (int | None, "key,row\n1,NULL", {"--null NULL": [None]}),
        (str | None, '"key","row"\n"1","NULL"', {"--null '\"NULL\"'": [None]}),
        (str, "key\trow\n1\ta\\nb", {"--format text": ["a\nb"], "--format csv": ["a\\nb"]}),
        (str, 'key\trow\n1\t"a\n2\tb"', {"--format text": ['"a', 'b"'], "--format csv": ["a\n2\tb"]}),
        (str, 'key\trow\n1\t"a" b', {"--format text": ['"a" b']}),
        (str, r'[{"key":1,"row":"a\\nb"}]', {"--format text": ["a\nb"], "--format jsonl": ["a\\nb"]}),
        (Decimal, "key;row\n1;1.200", {"--decimal-mark .": [Decimal("1.2")]}),
        (bytes, r'{"key":1,"row":"\\x00"}', {"--verbatim": [b"\\x00"]}),
        (bytes, "key\trow\n1\ta" + r"\\000\\\\\\377", {"--format text": [b"a\0\\\xff"]}),
        (bytes, "key,row\n1," + r"a\\b", {"--verbatim": [rb"a\\b"]}),
        (list[bytes], "key,row\n1," + r'{"\\000"}', {"--verbatim": [[rb"\000"]]}),
        (bytes, "key,row\n1,3q2+7w==", {"--verbatim": [b"3q2+7w=="]}),
        (bytes, """{"key": 1, "row": "b'a'"}""", {"--verbatim": [b"b'a'"]}),
        (dict[str, Any], "key,row\n1,{'a': b'x'}", {}),
        (bytes, "key,row\n1,00FF00FF", {"--verbatim": [b"00FF00FF"]}),
        (timedelta, '[{"key":1,"row":5}]', {"--verbatim": [timedelta(seconds=5)]}),
        (Decimal, '[{"key":1,"row":19.899999999999998578}]', {"--verbatim": [Decimal("19.899999999999998578")]}),
        (int, "key,row\n1,9007199254740992.0", {}),
        (Decimal | None, "key,row\n1,nan", {"--null nan": [None]}),
        (Decimal, "key,row\n1,NaN", {}),
        (Decimal, "key;row\n1;1,200", {"--decimal-mark ,": [Decimal("1.2")]}),
        (Decimal, "key;row\n1;(1.200)", {"--decimal-mark .": [Decimal("-1.2")]}),
        (Decimal, "key;row\n1;1.200\n2;1 250,5", {}),
        *((Decimal, f"key;row\n1;{cell}", {}) for cell in ("1,25,000", "1,250,5", "(-4)", "1 25")),
        *((date, f"key;row\n1;{cell}", {}) for cell in ("14/03/26", "2026/14/03", "4 Mrz 2026", "31/02/2026")),
        (date, "key,row\n1,14/03/2026\n2,03/14/2026", {}),
        (time, "key,row\n1,13:30 AM", {}),
        (int | str, "key,row\n1,2.0", {"--verbatim": ["2.0"]}),
        (Any, "key,row\n1,True", {"--verbatim": ["True"]}),
        (Any | None, "key,row\n1,True", {"--verbatim": ["True"]}),
        (bool | str | None, "key,row\n1,False", {"--verbatim": ["False"]}),
        (date, "key,row\n1,2030-01-31 00:00:01", {}),
        (frozenset[str], "key,row\n1,{'tea'}", {}),
        (list[str], "key,row\n1,['a' 'b']", {}),
        (list[str | bytes], "key,row\n1,[b'a']", {}),
        (int, '[{"key":1,"row":1},', {}),
        (int, '[{"key":1,"row":1}', {}),
        (int, '[{"key":1,"row":1},{"key":2,"row":1,"row":2}]', {}),
        (int, '[{"key":1,"row":1},{"key":2,"row":1,"other":2}]', {}),
        (int | None, '[{"key":1,"row":1},{"key":2}]', {}),
    ],
)
def test_a_doubtful_file_is_refused_with_the_options_that_decide(
    run_import: Import, hint: Any, text: str, readings: dict[str, list[Any]]
) -> None:
    refusal = run_import(target := service(int, hint), "rows", text)
    assert (refusal.code, state_of(target)) == (2, {})
    for option, values in readings.items():
        assert option in refusal.err
        run_import(target := service(int, hint), "rows", f"{text}\n", *shlex.split(option))
        assert list(target.rows(target.table).values()) == values


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hint", "cell", "options", "values"),
    [
        (str | None, r"\\N", "--format text", [r"\N"]),
        (str, r"a\b\f\n\r\t\vz", "--format text", ["a\b\f\n\r\t\vz"]),
        (int, "1.000", "", []),
        (list[str | None], '{"NULL",NULL}', "", [["NULL", None]]),
        (Decimal, "1.234", "", []),
        (Decimal, "1.234", "--verbatim", [Decimal("1.234")]),
        (bytes, "00ff00ff", "--format text", []),
        (bytes, r"\\000", "--format text --verbatim", [rb"\000"]),
        (list[bytes], r'{"\\\\000"}', "--format text", [[b"\0"]]),
        (str | None, r"\N", "--format text --null NULL", []),
    ],
)
def test_options_decide_a_cell_between_tabs(
    run_import: Import, hint: Any, cell: str, options: str, values: list[Any]
) -> None:
    done = run_import(target := service(int, hint), "rows", f"key\trow\n1\t{cell}\n", *options.split())
    assert (done.code, list(target.rows(target.table).values())) == (0 if values else 2, values)


@pytest.mark.parametrize(("text", "options"), [("key\trow\n1\t125", "--format text"), ('"key",row\n"1",125', "")])
def test_an_export_that_ends_inside_a_line_is_refused(run_import: Import, text: str, options: str) -> None:
    done = run_import(target := service(int, int), "rows", text, *options.split())
    assert (done.code, state_of(target), "cut off" in done.err) == (2, {}, True)


def test_doubled_backslashes_that_copy_cannot_have_written_need_no_option(run_import: Import) -> None:
    done = run_import(target := service(int, bytes), "rows", r'[{"key":1,"row":"\\x00ff"}]')
    assert target.rows(target.table) == {1: b"\0\xff"}, done.err


def test_bytes_that_release_0_4_exported_as_text_come_back(run_import: Import) -> None:
    run_import(target := service(bytes, list[bytes]), "rows", """{"key":"b'a'","row":["X'00'"]}\n""")
    assert target.rows(target.table) == {b"b'a'": [b"X'00'"]}


def test_a_validator_that_reads_the_context_checks_the_rows(run_import: Import) -> None:
    class Country(pydantic.BaseModel, frozen=True):
        code: str

        @pydantic.field_validator("code")
        @classmethod
        def check(cls, value: str, info: pydantic.ValidationInfo) -> str:
            assert len(value) <= (info.context or {}).get("length_max", 2)
            return value

    assert run_import(service(int, Country), "rows", "key,code\n1,DE\n").code == 0
    assert run_import(service(int, Country), "rows", "key,code\n1,GER\n").code == 2


def test_a_flat_object_may_have_a_field_named_row(run_import: Import) -> None:
    run_import(target := service(int, seat := record(row=int, number=int)), "rows", '{"key":1,"row":2,"number":3}')
    assert target.rows(target.table) == {1: seat(2, 3)}


@attrs.frozen
class Order:
    customer_id: int
    note: str | None = "none"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "is_refused"),
    [
        ("key,customer_id\n1,9\n", True),
        ('{"key":1,"customer_id":9}', True),
        ('{"key":1,"row":{"customer_id":9}}', True),
        ("key,customer_id\n2,9\n", False),
        ("key,customer_id,note\n1,9,none\n", False),
        ('{"key":1,"row":{"customer_id":9,"note":"none"}}', False),
    ],
)
def test_overwriting_resets_no_field_that_the_file_leaves_out(run_import: Import, text: str, is_refused: bool) -> None:
    rows = {1: Order(7, "fragile"), 2: Order(8)}
    done = run_import(target := service(int, Order, rows), "rows", text, "--overwrite")
    assert (done.code, target.rows(target.table) == rows) == ((4, True) if is_refused else (0, False)), done.err
    assert run_import(target, "rows", text, "--skip-existing").code == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [
        '{"id":1,"CustomerId":7}\n{"Note":null,"CustomerId":8.0,"id":2}\n',
        '[\n {\n "id": 1,\n "customer_id":\n 7\n },{"id":2,"customer_id":"8","note":null}]',
        'id;"Customer\nid";note\n1;7;none\n2;8;\n',
    ],
)
def test_names_find_their_fields(run_import: Import, text: str) -> None:
    done = run_import(target := service(int, Order), "rows", text, "--key", "id")
    assert target.rows(target.table) == {1: Order(7), 2: Order(8, None)}, done.err


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "cells"),
    [
        ('{"key":"k","tag":"abc","took":5000}', ["1, column 1", "1, column 2", "1, column 3"]),
        ('{"key":"0x00","tag":"abc","took":5000}', ["1, column 2", "1, column 3"]),
        ("key,tag,took\nk,00FF00FF,NA\n", ["2, column 2", "2, column 3"]),
        ("key,tag,took\nk,NA,#REF!\n", ["2, column 2", "2, column 3"]),
        (
            "key;tag;took\n" + "".join(f"k{at};NA;1\n" for at in range(30)) + "l;00FF00FF;1.200\n",
            [*(f"{line}, column 2" for line in range(2, 22)), "32, column 2", "32, column 3"],
        ),
    ],
    ids=["key and fields", "fields", "by the node and the client", "by the client", "after many others"],
)
def test_the_check_names_each_kind_of_cell_that_verbatim_would_decide_once(
    run_import: Import, text: str, cells: list[str]
) -> None:
    done = run_import(service(bytes, record(tag=bytes | None, took=timedelta | None)), "rows", text)
    assert (done.code, re.findall(r"line (\d+, column \d)", done.err)) == (2, cells)


def test_a_foreign_line_with_key_and_row_gets_the_option_that_reads_it(run_import: Import) -> None:
    target, text = service(int, timedelta), '{"key":1,"row":"P0DT0H0M5S"}'
    assert "--key key" in run_import(target, "rows", text).err
    run_import(target, "rows", text, "--key", "key")
    assert target.rows(target.table) == {1: timedelta(seconds=5)}


def test_all_unmatched_columns_are_named_at_once(run_import: Import) -> None:
    done = run_import(service(int, int), "rows", "key,a,row,b\n")
    assert (done.code, "--ignore a" in done.err, "--ignore b" in done.err) == (2, True, True)


def test_a_flat_object_may_have_only_a_tuple_key_and_a_field_named_data(run_import: Import) -> None:
    run_import(target := service(tuple[int, int], row := record(data=list[int])), "rows", '{"key":[1,2],"data":[3]}')
    assert target.rows(target.table) == {(1, 2): row([3])}


@pytest.mark.slow
def test_an_export_of_foreign_spellings_comes_back(run_import: Import) -> None:
    row, texts = record(text=str | None, data=list[bytes]), ["NA", "b'a'", "X'00'", "\\x00", "\\x0", "é", "00FF00FF"]
    assert_comes_back(run_import, bytes, row, {text.encode(): row(text, [text.encode()]) for text in texts})


@pytest.mark.slow
@pytest.mark.parametrize("start", ["", "key,row\n"])
def test_a_file_without_line_ends_is_refused_in_little_memory(run_import: Import, start: str) -> None:
    target, content = service(int, int), (start + "12," * 10**6).encode()
    tracemalloc.start()
    try:
        assert run_import(target, "rows", content).code == 2
        assert tracemalloc.get_traced_memory()[1] < 8 * len(content)
    finally:
        tracemalloc.stop()


def test_the_node_can_pause_inside_an_array(run_import: Import) -> None:
    paused_after = [0]

    def steps(items: Any, _view: Any) -> Any:
        for item in items:
            paused_after.append(read.call_count)
            yield item

    with (
        mock.patch.object(csv_cells, "_integer", wraps=csv_cells._integer) as read,
        mock.patch("replog.service.context._in_steps", steps),
    ):
        assert run_import(service(str, list[int]), "rows", "key;row\na;{1,2,3}").code == 0
    assert {1, 2} <= set(paused_after)


def test_a_partial_answer_is_not_taken_for_one_of_release_0_4(run_import: Import) -> None:
    with mock.patch.object(import_check, "_ANSWER_BYTES", 0):
        done = run_import(target := service(int, int), "rows", '[{"key":1,"row":2},{"key":3,"row":4}]')
    assert target.rows(target.table) == {1: 2, 3: 4}, done.err


def test_a_row_with_two_invalid_cells_counts_as_one_row(run_import: Import) -> None:
    with mock.patch.object(TableImport, "_compare_lines", autospec=True) as compare:
        run_import(service(int, record(a=int, b=int)), "rows", "key,a,b\n1,x,y\n")
    report = compare.call_args.args[0].report
    assert (report.invalid.count, report.outside_prefix) == (2, 0)


@pytest.mark.parametrize("word", ["NA", r"\N"])
def test_the_advice_to_pass_null_says_what_an_empty_cell_becomes(run_import: Import, word: str) -> None:
    target, text = service(int, str | None), f"key,row\n1,{word}\n2,\n"
    assert "an empty cell is then an empty string" in run_import(target, "rows", text).err
    run_import(target, "rows", text, "--null", word)
    assert target.rows(target.table) == {1: None, 2: ""}


@pytest.mark.parametrize(
    ("hint", "cell", "options", "advice"),
    [
        (int, "x", [], "correct the file."),
        (int, "", [], "correct the file."),
        (int, "x", ["--null", "NA"], "correct the file."),
        (str | None, "NA", [], "correct the file, or pass the options that the messages name."),
        (str, "NA", ["--null", "NA"], "correct the file. --null NA applies to every column."),
    ],
)
def test_the_last_line_of_a_refusal_fits_its_problems(
    run_import: Import, hint: Any, cell: str, options: list[str], advice: str
) -> None:
    assert run_import(service(int, hint), "rows", f"key,row\n1,{cell}\n", *options).err.rstrip().endswith(advice)
