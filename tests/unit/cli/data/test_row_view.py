"""How the command line compares two rows."""

from typing import Any

import pytest

from replog.cli.views.row_view import changed_text


@pytest.mark.parametrize(
    ("before", "after", "text"),
    [
        ({"a": 1, "b": 2}, {"a": 1, "b": 3}, "b"),
        ({"a": 1}, {"a": 1}, "nothing"),
        ({"a": 1, "b": [0]}, {"a": True, "b": [False]}, "a, b"),
        ({"a": None}, {"b": None}, "a, b"),
        (None, {"a": 1}, ""),
    ],
)
def test_the_changed_fields_are_named(before: Any, after: Any, text: str) -> None:
    assert changed_text(before, after) == text
