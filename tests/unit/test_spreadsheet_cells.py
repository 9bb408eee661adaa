"""The rules about cells that both importers share."""

import pytest

from replog.cli.kit import is_error_value

ERRORS = ["#REF!", "#¡REF!", "#¿NOMBRE?", "#¡DIV/0!", "#ИМЯ?", "#DĚLENÍ_NULOU!", "#N/A", "#N/D", "Err:502", "########"]
TEXTS = ["#wow!", "#привет!", "#1", "#FFAA00", "#TODO", "REF!", "see #REF!", "##"]


@pytest.mark.parametrize("cell", ERRORS + TEXTS)
def test_error_values_are_known_in_any_language(cell: str) -> None:
    assert is_error_value(cell) == (cell in ERRORS)
