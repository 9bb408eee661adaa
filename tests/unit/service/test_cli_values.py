"""The results that ``replog call`` and ``replog watch`` print."""

from __future__ import annotations

from datetime import timedelta

import attrs
import pytest

from replog.recipes import Job
from replog.service.tools.json.cli_values import render


@attrs.frozen
class Mail:
    _id: int


@pytest.mark.parametrize(
    ("value", "printed"),
    [
        ({1: "a", 2: "b"}, {"1": "a", "2": "b"}),
        ({1: "a", "1": "b"}, [[1, "a"], ["1", "b"]]),
        ([{None: "a", "null": "b"}], [[[None, "a"], ["null", "b"]]]),
        (timedelta(minutes=1), 60.0),
        (timedelta(seconds=10**12, microseconds=1), "1000000000000.000001"),
    ],
)
def test_no_item_or_digit_is_lost(value: object, printed: object) -> None:
    assert repr(render(value)) == repr(printed)


def test_only_the_private_fields_of_the_library_are_left_out() -> None:
    printed = render(Job(1, Mail(7), "ready"))
    assert printed["value"] == {"_id": 7}
    assert [name for name in printed if name.startswith("_")] == []
