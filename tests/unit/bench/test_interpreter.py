"""Tests of interpreter build detection, the ``--python`` option and the help output."""

import pytest

from bench.app import COMMANDS, build_app
from bench.python_build import build_of, chosen

PLAIN = {"CONFIG_ARGS": "'--enable-shared'", "PGO_PROF_USE_FLAG": "-fprofile-use -fprofile-correction"}


def test_the_option_of_a_profile_guided_build_is_recognized() -> None:
    """A build counts as profile-guided if it was configured with ``--enable-optimizations``."""
    guided = {**PLAIN, "CONFIG_ARGS": "'--enable-optimizations' '--with-lto'"}
    found = build_of("CPython 3.11.7", guided, distribution="")
    assert found.is_profile_guided
    assert found.has_lto
    assert found.words == "CPython 3.11.7 with PGO"
    assert build_of("CPython 3.11.7", PLAIN, distribution="").words == "CPython 3.11.7 without PGO"


def test_debians_pgo_build_is_recognized_by_its_empty_profile_flags() -> None:
    """Debian's PGO build is recognised by its empty profile flags, since it has no configure option."""
    stripped = {**PLAIN, "PGO_PROF_USE_FLAG": ""}
    assert build_of("CPython 3.11.2", stripped, distribution="debian").is_profile_guided
    assert not build_of("CPython 3.11.2", PLAIN, distribution="debian").is_profile_guided
    assert not build_of("CPython 3.11.2", stripped, distribution="").is_profile_guided


@pytest.mark.parametrize(
    ("words", "path"),
    [
        (["codec", "--python", "/usr/bin/python3"], "/usr/bin/python3"),
        (["codec", "--python=/usr/bin/python3", "--json"], "/usr/bin/python3"),
        (["codec", "--json"], ""),
        (["codec", "--python"], ""),
        ([], ""),
    ],
)
def test_the_python_option_is_read_before_argument_parsing(words: list[str], path: str) -> None:
    """``--python`` is read before parsing, because the parser must run in the chosen interpreter too."""
    assert chosen(words) == path


@pytest.mark.slow
def test_every_command_summary_fits_on_one_help_line(capsys: pytest.CaptureFixture[str]) -> None:
    """Each command's summary fits on one line of an 80-column help page."""
    build_app()(["--help"])
    said = capsys.readouterr().out
    for _group, name, _target, summary in COMMANDS:
        assert any(name in line and summary in line for line in said.splitlines()), name


@pytest.mark.slow
def test_shared_options_have_help_texts(capsys: pytest.CaptureFixture[str]) -> None:
    """The shared options have help texts too."""
    build_app(["reads"])(["reads", "--help"])
    said = " ".join(capsys.readouterr().out.split())
    for option, words in {
        "--rounds": "Number of times each",
        "--data": "Directory for the clusters",
        "--python": "Python interpreter",
    }.items():
        assert option in said
        assert words in said
