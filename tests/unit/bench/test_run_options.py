"""What can't be measured is refused with the command line, before anything is started."""

from __future__ import annotations

import inspect
from pathlib import Path

import attrs
import cyclopts
import pytest

from bench.app import COMMANDS, build_app
from bench.errors import BenchError
from bench.run_options import VALUE_BYTES_LARGEST, RunOptions


def refusal(*words: str) -> str:
    """What is said of a command line; nothing is run."""
    with pytest.raises(cyclopts.CycloptsError) as caught:
        build_app(words).parse_args(words)
    return str(caught.value)


@pytest.mark.parametrize(
    "words", [("reads", "--clients", ","), ("recovery", "--kinds", ""), ("failover", "--faults", " , ")]
)
def test_a_list_of_nothing_is_refused(words: tuple[str, ...]) -> None:
    """It would be measured in no time, with an empty table."""
    assert "names nothing" in refusal(*words)


@pytest.mark.parametrize("words", [("members", "--changes"), ("backup", "--orders"), ("compare", "--kills")])
def test_less_than_none_is_refused(words: tuple[str, ...]) -> None:
    """0 leaves something out; there is nothing below it."""
    assert "from 0 on" in refusal(*words, "-1")
    build_app(words).parse_args([*words, "0"])


@pytest.mark.parametrize("words", [("reads", "--value-bytes"), ("throughput", "--value-bytes")])
def test_a_value_that_no_command_can_hold_is_refused(words: tuple[str, ...]) -> None:
    """No replica would take it, and every window would be one of errors."""
    build_app(words).parse_args([*words, str(VALUE_BYTES_LARGEST)])
    assert "do not fit into a command" in refusal(*words, str(VALUE_BYTES_LARGEST + 1))


def test_a_mistyped_data_folder_is_refused(tmp_path: Path) -> None:
    """It is not made: what is measured would be another disk than the one that was meant."""
    mistyped = tmp_path / "dtaa"
    assert str(mistyped) in refusal("codec", "--data", str(mistyped))
    assert not mistyped.exists()


def test_no_measurement_begins_whose_result_has_no_place(tmp_path: Path) -> None:
    """A folder that is not there yet is one, and is not made before there is a result."""
    (tmp_path / "file").touch()
    new = tmp_path / "new" / "results"
    with RunOptions(results=new, data=tmp_path).data_folder():
        assert not new.parent.exists()
    with (
        pytest.raises(BenchError, match="name another folder"),
        RunOptions(results=tmp_path / "file" / "results", data=tmp_path).data_folder(),
    ):
        pass


@pytest.mark.parametrize("command", [name for _group, name, _target, _summary in COMMANDS if name != "plot"])
def test_a_commands_own_defaults_stay_when_another_option_is_given(
    command: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """An hour is an hour with --json, too, and its help says so."""
    words = [command, *(["."] if command == "against" else [])]
    function, bound, _ = build_app(words).parse_args([*words, "--json"])
    own = inspect.signature(function).parameters["options"].default
    assert attrs.asdict(bound.arguments["options"]) == attrs.asdict(own) | {"as_json": True}
    build_app(words)([command, "--help"])
    assert f"[default: {own.seconds}]" in " ".join(capsys.readouterr().out.replace("│", "").split())
