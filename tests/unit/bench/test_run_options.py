"""Tests that invalid benchmark options are rejected before anything starts."""

import inspect
from pathlib import Path

import attrs
import cyclopts
import pytest

from bench.app import COMMANDS, build_app
from bench.errors import BenchError
from bench.run_options import VALUE_BYTES_LARGEST, RunOptions


def refusal(*words: str) -> str:
    """Return the parser's error message for a command line, without running it."""
    with pytest.raises(cyclopts.CycloptsError) as caught:
        build_app(words).parse_args(words)
    return str(caught.value)


@pytest.mark.parametrize(
    "words", [("reads", "--clients", ","), ("recovery", "--kinds", ""), ("failover", "--faults", " , ")]
)
def test_an_empty_list_is_rejected(words: tuple[str, ...]) -> None:
    """An empty list is rejected, because it would silently produce an empty table."""
    assert "must contain at least one value" in refusal(*words)


@pytest.mark.parametrize("words", [("members", "--changes"), ("backup", "--orders"), ("compare", "--kills")])
def test_a_negative_count_is_rejected(words: tuple[str, ...]) -> None:
    """A count of 0 skips a step, and a negative count is rejected."""
    assert "must be an integer of at least 0" in refusal(*words, "-1")
    build_app(words).parse_args([*words, "0"])


@pytest.mark.parametrize("words", [("reads", "--value-bytes"), ("throughput", "--value-bytes")])
def test_a_value_too_large_for_one_command_is_rejected(words: tuple[str, ...]) -> None:
    """A value too large for one command is rejected, because every put would fail."""
    build_app(words).parse_args([*words, str(VALUE_BYTES_LARGEST)])
    assert "does not fit into a command" in refusal(*words, str(VALUE_BYTES_LARGEST + 1))


def test_a_missing_data_directory_is_rejected(tmp_path: Path) -> None:
    """A missing data directory is not created, because it could end up on the wrong disk."""
    mistyped = tmp_path / "dtaa"
    assert str(mistyped) in refusal("codec", "--data", str(mistyped))
    assert not mistyped.exists()


def test_an_unwritable_results_directory_is_rejected_up_front(tmp_path: Path) -> None:
    """An unwritable results directory is rejected up front. A missing one is accepted, but not yet created."""
    (tmp_path / "file").touch()
    new = tmp_path / "new" / "results"
    with RunOptions(results=new, data=tmp_path).data_folder():
        assert not new.parent.exists()
    with (
        pytest.raises(BenchError, match="choose another directory"),
        RunOptions(results=tmp_path / "file" / "results", data=tmp_path).data_folder(),
    ):
        pass


@pytest.mark.slow
@pytest.mark.parametrize(
    "command", [name for _group, name, _target, _summary in COMMANDS if name not in ("plot", "sitting")]
)
def test_a_commands_own_defaults_stay_when_another_option_is_given(
    command: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """A command keeps its own default duration when ``--json`` is given, and its help shows that default."""
    words = [command, *(["."] if command in ("against", "blocking", "startup") else [])]
    function, bound, _ = build_app(words).parse_args([*words, "--json"])
    own = inspect.signature(function).parameters["options"].default
    assert attrs.asdict(bound.arguments["options"]) == attrs.asdict(own) | {"as_json": True}
    build_app(words)([command, "--help"])
    assert f"[default: {own.seconds}]" in " ".join(capsys.readouterr().out.replace("│", "").split())
