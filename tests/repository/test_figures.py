"""The README repeats the figures of the performance page exactly."""

import re

from tests.repository.imports import ROOT

README = (ROOT / "README.md").read_text()
PAGE = (ROOT / "docs/reference/performance.md").read_text()


def table_after(heading, text):
    """Return the rows of the first table after a heading, each as a dict by the column's heading."""
    lines = re.search(r"(^\|.*\n)+", text.partition(f"\n## {heading}\n")[2], re.MULTILINE)[0].splitlines()
    headings, _, *rows = ([cell.strip() for cell in line[1:-1].split("|")] for line in lines)
    return [dict(zip(headings, row, strict=True)) for row in rows]


def test_the_readme_has_every_ratio_of_writes_and_says_which_are_level():
    published = {
        (row["Work"], row["Compared with"], row["Load"]): row["Ratio"].partition(" (")[0]
        for row in table_after("Writes against other systems", PAGE)
    }
    repeated = {
        (row["Work"], row["Compared with"], load): cell
        for row in table_after("Measure it", README)
        for load, cell in list(row.items())[2:]
        if cell
    }
    assert repeated == published
    assert "64 clients" in {load for _, _, load in published}


def test_a_ratio_is_level_exactly_if_one_lies_strictly_inside_its_interval():
    ratios = re.findall(r"\| \d+\.\d\d(, level)? \((\d+\.\d+)\N{EN DASH}(\d+\.\d+)\)", PAGE)
    assert len(ratios) > 20
    assert [bool(level) for level, _, _ in ratios] == [float(low) < 1 < float(high) for _, low, high in ratios]


def test_the_headline_is_rounded_from_the_page():
    rows = {(row["Load"], row["Callers"]): row for row in table_after("Shop orders and raw puts", PAGE)}
    rate = int(rows["shop orders", "256"]["Commands a second"].replace(",", ""))
    assert f"about {round(rate, -2):,} durable orders a second" in README
    typed_rate = int(rows["typed orders", "256"]["Commands a second"].replace(",", ""))
    assert f"about {round(typed_rate, -2):,} typed orders a second" in README
    limit_s = float(re.search(r"fail over in less than ([\d.]+) s", README)[1])
    assert float(rows["shop orders, leader killed", "16"]["Longest pause, ms"]) < 1000 * limit_s
