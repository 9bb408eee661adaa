"""The reference pages match the code and describe all of it."""

import difflib
import re
from pathlib import Path

import pytest

import replog
from replog.cli.kit import ExitCode
from replog.config import environment_variables, load_config

from . import commands, log_events, settings
from .markdown import from_docstring
from .pages import FOLDER, PAGES, regenerated


@pytest.mark.slow
@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_a_generated_page_is_up_to_date(page: Path) -> None:
    changes = "\n".join(difflib.unified_diff(page.read_text().split("\n"), regenerated(page).split("\n"), n=0))
    assert not changes, f"docs/reference/{page.name} does not match the code; run `make map`\n{changes[:2000]}"


def test_every_setting_has_a_description() -> None:
    rows = [row for kind in settings.SECTIONS.values() for row in settings.rows(kind)]
    missing = [key for key, _, meaning in rows if not meaning.endswith(".")]
    assert not missing, "put a docstring after each of these fields"


@pytest.mark.slow
def test_every_log_event_has_a_description() -> None:
    missing = [name for name in log_events.logged_events() if not log_events.meanings().get(name)]
    assert not missing, "run `make map`, then fill in the last cell of these rows in docs/reference/log-events.md"


def test_every_argument_of_a_command_has_a_description() -> None:
    missing = [
        f"{name} {argument.name}"
        for name, command in commands.commands().items()
        for argument in commands.arguments(command)
        if not argument.parameter.help
    ]
    assert not missing, "describe these under Args in the command's docstring"


def test_every_public_name_is_in_the_api_reference() -> None:
    headings = re.findall(r"^## replog\.(\w+)$", "".join(map(Path.read_text, FOLDER.glob("api/*.md"))), re.MULTILINE)
    assert {*headings, "__version__"} == set(replog.__all__)


def test_every_exit_code_is_listed() -> None:
    codes = re.findall(r"^\| (\d+) \|", (FOLDER / "cli.md").read_text(), re.MULTILINE)
    assert list(map(int, codes)) == sorted(ExitCode)


def test_the_sample_configuration_loads(tmp_path: Path) -> None:
    (sample,) = re.findall(r"```toml\n(.*?)```", (FOLDER / "settings.md").read_text(), re.DOTALL)
    (tmp_path / "replica.toml").write_text(sample)
    config = load_config(tmp_path / "replica.toml")
    assert (config.bind, config.log.bytes_max, len(config.members)) == ("0.0.0.0:7101", 20_000_000_000, 3)


def test_every_environment_variable_in_the_manual_is_read() -> None:
    of_commands = {
        variable
        for command in commands.commands().values()
        for argument in commands.arguments(command)
        for variable in argument.parameter.env_var or ()
    }
    manual = "".join(page.read_text() for page in FOLDER.parent.rglob("*.md"))
    assert set(re.findall(r"REPLOG_[A-Z_]+[A-Z]", manual)) <= {*environment_variables(), *of_commands, "REPLOG_TLS"}


def test_a_google_style_docstring_becomes_markdown() -> None:
    docstring = """Return ``a`` * 2, like this::

        f(a * 1)

    Args:
        a: A value
            on two lines.
    """
    assert from_docstring(docstring) == (
        "Return `a` \\* 2, like this:\n\n```python\nf(a * 1)\n```\n\n**Parameters**\n\n- `a`: A value on two lines.\n\n"
    )
