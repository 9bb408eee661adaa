"""Every command's help has a valid example and describes its parameters."""

import re
import shlex

import pytest

from replog.cli.app import _COMMANDS, _GROUPS, build_app

from .conftest import Replog

COMMANDS = [
    *(name for _, name, _, _ in _COMMANDS),
    *(f"{group} {name}" for _, group, _, commands in _GROUPS for name, _, _ in commands),
]


@pytest.mark.slow
@pytest.mark.parametrize("command", COMMANDS)
def test_help_has_an_example_that_parses(command: str, replog: Replog, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "200")
    page = replog(*command.split(), "--help").out
    (example,) = re.findall(rf"^Example: replog ({command}\b.*)", page, re.MULTILINE)
    tokens = shlex.split(example)
    build_app(tokens).parse_args(tokens)
    assert not re.search(r'\[default: (""|)\]', page)
    assert "Args:" not in page
