"""What spreadsheets and data frames write into CSV files. ``replog table import`` and the shop share these rules."""

import re
from typing import Final

SEPARATORS: Final = ",;\t|"
"""The characters that may separate cells, the most common first."""

NULL_WORDS: Final = frozenset(
    {"NULL", "Null", "null", "(null)", "<null>", "[NULL]", "NA", "<NA>", "N/A", "n/a", "None", "NaN", "nan", "NaT"}
)
"""What databases and data frames write for a missing value."""

ROUNDED_NUMBER: Final = re.compile(r"-?[0-9](?:[.,]([0-9]+))?E\+([0-9]{2,})")
"""How a spreadsheet shows a long number, of which it then saves only the digits shown."""

FORMULA_START: Final = re.compile("[=+\\-@\uff1d\uff0b\uff0d\uff20]")
"""Starts a cell that a spreadsheet runs as a formula (CSV injection). An export puts an apostrophe before it."""

ERROR_VALUE: Final = re.compile(
    r"#[¡¿]?[^\W\d]+(/0)?[!?]|#(N/[ABD]|NV|I/T|YOK|HIÁNYZIK|NENÍ_K_DISPOZICI|\u041d/\u0414|\u0394/\u03a5)"
    r"|Err:5[0-9]{2}|###+"
)
"""What a spreadsheet shows for a failed formula, in any language, or for a column that is too narrow."""


def has_lost_digits(cell: str) -> bool:
    """Return whether a number such as ``1.23457E+17`` lacks digits before its point. ``1.2505E+03`` has them all."""
    found = ROUNDED_NUMBER.fullmatch(cell)
    if found is None:
        return False
    decimals, exponent = found.groups("")
    return len(decimals) < float(exponent)


def is_error_value(cell: str) -> bool:
    """Return whether a cell has a spreadsheet's error in place of its value. A hashtag such as ``#wow!`` has none."""
    is_hashtag = cell.startswith("#") and cell != cell.upper()
    return ERROR_VALUE.fullmatch(cell) is not None and not is_hashtag
