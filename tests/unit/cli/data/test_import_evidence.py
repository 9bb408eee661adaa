"""The other cells of a file decide a cell with two readings. ``replog table import`` asks only if they cannot."""

import csv
import io
from datetime import date
from decimal import Decimal
from random import Random
from typing import Any, NotRequired, TypedDict

import pytest

from replog.cli.table_files import import_dates
from replog.operations.data import table_import
from replog.service.tools.queries.import_check import AskImport

from .test_table_import import Import, record, service, state_of
from .test_table_import import run_import as run_import

Part = record(name=str | None, weight=float | None, price=Decimal | None)
NAMES = ["bolt", "NA", '5" nail', '"a"', '"', "a\tb", "a|b;c", "a\nb", "a\\nb", "C:\\x", "1.5"]


@pytest.fixture(autouse=True)
def one_row_a_query(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the evidence and the doubtful cell in different queries."""
    monkeypatch.setattr(table_import, "_QUERY_RECORDS_MAX", 1)


def parts_file(*lines: str) -> str:
    return "\n".join(["key\tname\tweight\tprice", *lines, ""])


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_a_file_of_the_csv_module_arrives_wherever_its_evidence_is(run_import: Import, seed: int) -> None:
    random = Random(seed)
    rows: list[tuple[Any, ...]] = [
        (random.choice(NAMES), random.randrange(-(10**5), 10**5) / 1000, Decimal(random.randrange(10**5)).scaleb(-3))
        for _ in range(random.randrange(1, 4))
    ]
    rows += [('say "hi"', 1.234, 1), ("nut", random.choice([34.02, 0.125, 1234.567, 1.5e-9]), 1), ("nut", None, 1)]
    random.shuffle(rows)
    file = io.StringIO()
    writer = csv.writer(file, delimiter=random.choice("\t\t;|"), lineterminator=random.choice(["\n", "\r\n"]))
    writer.writerows([("key", "name", "weight", "price"), *((key, *row) for key, row in enumerate(rows))])
    done = run_import(target := service(int, Part), "rows", file.getvalue())
    assert list(target.rows(target.table).values()) == [Part(*row) for row in rows], done.err


@pytest.mark.slow
@pytest.mark.parametrize(
    ("lines", "option"),
    [
        (["1\ta\t1.200\t1", "2\ta\t950\t28.801"], "--decimal-mark"),
        (["1\t1.5\t1.200\t1"], "--decimal-mark"),
        (["1\ta\t1.5\t1.200", "2\t1.019,90\t1\t1"], "--decimal-mark"),
        (["1\t19,90\t1\t1", "2\ta\t1.5\t1.200"], "--decimal-mark"),
        (['1\t"a"\t1\t1'], "--format"),
        (['1\t"a""b"\t1\t1', '2\t5" nail\t1\t1'], "--format"),
        (['1\t"\t1\t1', '2\t""\t1\t1', '3\t"\t1\t1'], "--format"),
        (['1\t"a""b"\t\\N\t1'], "--format text"),
        (["1\tNA\t1\t1", "2\t\t1\t1"], "--null NA"),
        (["1\tNA\t\t1", "2\ta\tNULL\t1"], "--null NA"),
    ],
)
def test_missing_or_contrary_evidence_needs_an_option(run_import: Import, lines: list[str], option: str) -> None:
    done = run_import(target := service(int, Part), "rows", parts_file(*lines))
    assert (done.code, state_of(target), option in done.err) == (2, {}, True), done.err


@pytest.mark.slow
@pytest.mark.parametrize(
    ("lines", "first"),
    [
        (["1\t1,2\t1.200\t1", "2\ta\t1.5\t1"], Part("1,2", 1.2, 1)),
        (['"1"\t"a"\t\t"1"'], Part("a", None, 1)),
    ],
    ids=["own column against a comma", "every value has quotes"],
)
def test_other_evidence_decides(run_import: Import, lines: list[str], first: Any) -> None:
    done = run_import(target := service(int, Part), "rows", parts_file(*lines))
    assert target.rows(target.table).get(1) == first, done.err


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_one_date_anywhere_shows_the_order_of_day_and_month(run_import: Import, seed: int) -> None:
    random = Random(seed)
    form = random.choice(["%d/%m/%Y", "%m/%d/%Y", "%d.%m.%Y", "%m-%d-%Y"])
    header, line = random.choice([("key,row\n", "{},{}\n"), ("", '{{"key":{},"row":"{}"}}\n')])
    days = [date(2030, random.randint(1, 6), random.randint(7, 12)) for _ in range(3)]

    def imported() -> list[date]:
        text = header + "".join(line.format(key, day.strftime(form)) for key, day in enumerate(days))
        run_import(target := service(int, date), "rows", text, "--key", "key")
        return list(target.rows(target.table).values())

    assert imported() == []
    days.insert(random.randint(0, 3), date(2030, 3, random.randint(13, 31)))
    assert imported() == days


def test_only_a_part_of_the_file_waits_for_the_order_of_dates(
    run_import: Import, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(import_dates, "_HELD_CHARACTERS_MAX", 1)
    done = run_import(target := service(int, date), "rows", "key,row\n1,01/02/2030\n2,14/02/2030\n")
    assert (done.code, state_of(target), "1 problem:" in done.err) == (2, {}, True), done.err


def test_a_cell_that_is_not_imported_raises_no_doubt(run_import: Import) -> None:
    target, text = service(str, float), 'key\trow\tnote\na\t1\t"x"\nb\t1.200\tx\\ny\n'
    done = run_import(target, "rows", text, "--ignore", "note", "--prefix", "a")
    assert target.rows(target.table) == {"a": 1}, done.err


def test_the_node_refuses_the_cell_for_a_client_of_release_0_5(
    run_import: Import, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(table_import, "AskImport", lambda *fields, **_: AskImport(*fields))
    assert run_import(service(int, float), "rows", "key;row\n1;1.200\n2;1.5\n").code == 2


class Sparse(TypedDict):
    name: str | None
    count: NotRequired[int | None]


def test_an_empty_cell_for_a_missing_key_does_not_show_how_none_is_written(run_import: Import) -> None:
    done = run_import(target := service(int, Sparse), "rows", "key,name,count\n1,NULL,\n")
    assert (done.code, state_of(target), "--null NULL" in done.err) == (2, {}, True), done.err


@pytest.mark.parametrize(("header", "is_blamed"), [("key|row", True), ('"key"|"row"', False), ("key,row", False)])
def test_a_row_of_the_wrong_width_is_blamed_on_a_program_that_does_not_quote(
    run_import: Import, header: str, is_blamed: bool
) -> None:
    done = run_import(service(int, str), "rows", f"{header}\n1\n")
    assert (done.code, "the row has 1 cells" in done.err) == (2, True), done.err
    assert ("without quoting" in done.err) == is_blamed
