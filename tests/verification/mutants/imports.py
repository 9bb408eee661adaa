"""Mutants of the import of other programs' files."""

from .mutation import Change, Mutant

TESTS = ("tests/unit/cli/data/test_import_foreign_files.py",)

MUTANTS = (
    Mutant(
        "an import reads an escaped backslash and N as None",
        0,
        (Change("cli/table_files/import_csv.py", "if cell != null]", "if copy_text.unescaped(cell) != null != cell]"),),
        tests=TESTS,
    ),
    Mutant(
        "an import reads 1.000 as the integer 1",
        0,
        (Change("service/tools/json/csv_cells.py", "(?!000$)0+", "0+"),),
        tests=TESTS,
    ),
    Mutant(
        "an import reads a quoted NULL in an array as None",
        0,
        (
            Change(
                "service/tools/json/csv_cells.py",
                "            yield re.sub(",
                '            yield None if quoted == "NULL" else re.sub(',
            ),
        ),
        tests=TESTS,
    ),
    Mutant(
        "an import accepts a JSON array that is cut off",
        0,
        (Change("cli/table_files/import_json.py", 'not in ("lines", "end")', 'not in ("lines", "end", "after item")'),),
        tests=TESTS,
    ),
    Mutant(
        "an import asks about thousands only between semicolons",
        0,
        (Change("cli/table_files/import_csv.py", 'self._separator in ";\\t"', 'self._separator == ";"'),),
        tests=TESTS,
    ),
    Mutant(
        "an import forgets a decimal comma of an earlier query",
        0,
        (Change("operations/data/table_import.py", "_has_comma |= marks", "_has_comma = marks"),),
        tests=("tests/unit/cli/data/test_import_evidence.py",),
    ),
)
