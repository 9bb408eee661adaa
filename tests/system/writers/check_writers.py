"""Every imported value equals its source, or the import is refused with advice that then gives the right values.

``make writers`` installs the tools and runs this. Each file has one typed column and few rows, so that the refusal of
one cell does not hide a misread one. Set ``WRITERS_SEED`` for other values.
"""

import os
import re
import shlex
from collections.abc import Callable, Iterator, Mapping
from random import Random
from typing import Any, NamedTuple

import pytest

from tests.unit.cli.data.test_table_import import Import, record, service
from tests.unit.cli.data.test_table_import import run_import as run_import

from .columns import COLUMNS
from .tools import PostgreSql, write_with_pandas, write_with_sqlite

pytestmark = pytest.mark.filterwarnings("ignore:.*epoch")
SEED = os.environ.get("WRITERS_SEED", "0")


class Form(NamedTuple):
    """One way to export a table.

    Attributes:
        answers: The options that are true of the file. The test passes one only after a message has named it.
        rewrites: For a piece of advice, the form that follows it.
        loses: Whether the tool writes a value exactly like another one, so that no reader could restore it.
    """

    tool: str
    arguments: tuple[str, ...]
    answers: tuple[str, ...] = ()
    rewrites: Mapping[str, str] = {}
    loses: Callable[[Any], bool] = lambda _: False
    options: Mapping[str, Any] = {}


def is_empty(value: Any) -> bool:
    return value == ""


def is_null_marker(value: Any) -> bool:
    return value == r"\N"


def is_cut_blob(value: Any) -> bool:
    return type(value) is bytes and b"\0" in value


def is_csv_cell(value: Any) -> bool:
    """Return whether a text is exactly what a CSV writer makes of another text that contains a quote."""
    return type(value) is str and re.fullmatch(r'"[^"]*(""[^"]*)+" *', value) is not None


def needs_quoting(value: Any) -> bool:
    """Without quoting, an empty value looks like NULL, a line end like the row's, and quotes like those of CSV."""
    text = value.decode("latin-1") if type(value) is bytes else str(value)
    is_like_csv = text.startswith('"') and any(one in text[1:] for one in '\n\t|"') and text != '"a"'
    return (
        not text or is_cut_blob(value) or is_like_csv or not text.splitlines()[-1].strip('|\t "') or text[-1] in "\r\n"
    )


COPY, ROWS = "COPY (SELECT * FROM {}) TO STDOUT", "SELECT row_to_json(t) FROM {}"
CSV = ("--format csv", "--decimal-mark .", "--ignore ''", "--verbatim")
JSON, TEXT = ("--format jsonl",), ("--format text", "--decimal-mark .", "--verbatim")
ARRAYS = {"as a JSON array": "row_to_json"}
BLOBS = {"0x and hex": "sqlite hex", "--encoding": "sqlite hex"}
FRAMES = {"Int64": "pandas Int64", "all its digits": "pandas Int64", "as a JSON array": "pandas iso"}
RECORDS = FRAMES | {"date_format='iso'": "pandas iso", "orient='records'": "pandas records"}
ESCAPE, HEX = "SET bytea_output = escape;", ARRAYS | {"bytea_output = hex": "copy csv"}
FORMS = {
    "copy csv": Form("postgresql", (f"{COPY} CSV HEADER",), CSV, ARRAYS),
    "copy NULL": Form("postgresql", (f"{COPY} CSV HEADER NULL 'NULL'",), ("--null NULL", *CSV), ARRAYS),
    "copy": Form("postgresql", (COPY,), (), {"with HEADER": "copy text"}, is_csv_cell),
    "copy text": Form("postgresql", (f"{COPY} (HEADER)",), TEXT, ARRAYS, is_csv_cell),
    "escaped text": Form("postgresql", (f"{ESCAPE} {COPY} (HEADER)",), TEXT, HEX, is_csv_cell),
    "escaped csv": Form("postgresql", (f"{ESCAPE} {COPY} CSV HEADER",), CSV, HEX),
    "copy json": Form("postgresql", (f"COPY ({ROWS}) TO STDOUT",), TEXT),
    "psql": Form("postgresql", ("SELECT * FROM {}",), (), {"again as CSV": "copy csv"}),
    "psql csv": Form("postgresql", ("SELECT * FROM {}", "--csv"), CSV, ARRAYS, is_empty),
    "row_to_json": Form("postgresql", (ROWS, "-At"), JSON),
    "json_agg": Form("postgresql", ("SELECT json_agg(t) FROM {}", "-At"), JSON),
    "sqlite csv": Form("sqlite", ("v", "-csv"), CSV, BLOBS, is_cut_blob),
    "sqlite list": Form("sqlite", ("v",), CSV, BLOBS | {"again as CSV": "sqlite csv"}, needs_quoting),
    "sqlite tabs": Form("sqlite", ("v", "-tabs"), CSV, BLOBS | {"again as CSV": "sqlite csv"}, needs_quoting),
    "sqlite json": Form("sqlite", ("v", "-json"), JSON, BLOBS | {"cast it to text": "sqlite cast"}),
    "pandas csv": Form("pandas", ("to_csv",), CSV, FRAMES, is_empty),
    "pandas tabs": Form("pandas", ("to_csv",), CSV, FRAMES, is_empty, {"sep": "\t", "index": False}),
    "pandas null": Form("pandas", ("to_csv",), (r"--null '\N'", *CSV), FRAMES, is_null_marker, {"na_rep": r"\N"}),
    "pandas json": Form("pandas", ("to_json",), JSON, RECORDS),
    "pandas records": Form("pandas", ("to_json",), JSON, RECORDS, options={"orient": "records"}),
    "pandas lines": Form("pandas", ("to_json",), JSON, RECORDS, options={"orient": "records", "lines": True}),
}
ADVISED_FORMS = {
    "sqlite hex": Form("sqlite", ("iif(v IS NULL, NULL, '0x' || hex(v))", "-csv")),
    "sqlite cast": Form("sqlite", ("CAST(v AS TEXT)", "-json")),
    "pandas Int64": Form("pandas", ("to_csv", "Int64"), CSV),
    "pandas iso": Form(
        "pandas", ("to_json",), JSON, options={"orient": "records", "date_format": "iso", "date_unit": "us"}
    ),
}


@pytest.fixture(scope="module")
def tools() -> Iterator[dict[str, Callable[..., bytes]]]:
    with PostgreSql.running() as server:
        yield {"postgresql": server.write, "sqlite": write_with_sqlite, "pandas": write_with_pandas}


@pytest.mark.parametrize("column_name", COLUMNS)
@pytest.mark.parametrize("form_name", FORMS)
def test_the_values_arrive(run_import: Import, tools: dict[str, Any], form_name: str, column_name: str) -> None:
    random, column = Random(f"{SEED} {form_name} {column_name}"), COLUMNS[column_name]
    for _ in range(8 if column_name == "text" else 1):
        form, options = FORMS[form_name], []
        values = [one for one in (column.draw(random) for _ in range(40)) if not form.loses(one)][:3]
        if random.random() < 0.5 or form_name in (
            "copy NULL",
            "pandas null",
        ):  # only a NULL shows that an empty cell is not one
            values.append(None)
        target = service(int, record(item_value=column.hint | None))
        for _ in range(6):
            file = tools[form.tool](column, values, *form.arguments, **form.options)
            done = run_import(target, "rows", file, "--key", "id", *shlex.split(" ".join(options)))
            if done.code != 2:
                break
            if advised := [name for advice, name in form.rewrites.items() if advice in done.err]:
                form, options = (FORMS | ADVISED_FORMS)[advised[0]], []
            else:
                options += [one for one in form.answers if one in done.err and one not in options][:1]
        assert [row.item_value for row in target.rows(target.table).values()] == values, f"{file} {options} {done.err}"
