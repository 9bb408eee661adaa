"""The results that ``replog call`` and ``replog watch`` print."""

from __future__ import annotations

import attrs

from replog.recipes import Job
from replog.service.tools.json.cli_values import render


@attrs.frozen
class Mail:
    _id: int


def test_only_the_private_fields_of_the_library_are_left_out() -> None:
    printed = render(Job(1, Mail(7), "ready"))
    assert printed["value"] == {"_id": 7}
    assert [name for name in printed if name.startswith("_")] == []
