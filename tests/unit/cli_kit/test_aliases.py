"""Both spellings of the names that have an alias are public."""

from __future__ import annotations

import pytest

from replog import cli_kit


@pytest.mark.parametrize(
    ("alias", "original"),
    [
        ("disable_core_dumps", "write_no_core_dumps"),
        ("print_note", "note"),
        ("reporting_result", "done"),
        ("shell_command", "typed"),
        ("tune_gc", "settle_in"),
    ],
)
def test_an_alias_is_the_original_function(alias: str, original: str) -> None:
    assert getattr(cli_kit, alias) is getattr(cli_kit, original)
    assert {alias, original} <= set(cli_kit.__all__)
