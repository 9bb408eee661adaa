"""Every exception from a command becomes one exit code and one message."""

import errno
import json
import os
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Annotated

import pytest
from cyclopts import Parameter

import replog.errors
from replog.cli.kit import ExitCode, new_app, run
from replog.cli.kit.options import WholeNumber
from replog.errors import Damaged, OutcomeUnknown, ReplogError, Unavailable
from tests.unit.cli.conftest import Replog


def raising(error: BaseException) -> Callable[[Sequence[str]], object]:
    def app(tokens: Sequence[str]) -> object:
        raise error

    return app


def error_classes() -> list[type[ReplogError]]:
    found = [value for value in vars(replog.errors).values() if isinstance(value, type)]
    return [value for value in found if issubclass(value, ReplogError)]


@pytest.mark.parametrize("kind", error_classes(), ids=lambda kind: kind.__name__)
def test_every_error_class_has_an_exit_code(kind: type[ReplogError]) -> None:
    """Every error class has an exit code that is a member of ``ExitCode``."""
    assert kind.exit_code in set(ExitCode)


def test_an_expected_error_prints_a_message_and_advice_but_no_traceback(capsys: pytest.CaptureFixture[str]) -> None:
    """An expected error prints a message and a next step on stderr, and sets the exit code."""
    code = run(raising(Unavailable("1 of 3 replicas reachable, 2 needed.")), [])
    output = capsys.readouterr()
    assert code == 3
    assert output.out == ""
    assert output.err.splitlines() == [
        "error: 1 of 3 replicas reachable, 2 needed.",
        "next:  run `replog status` to see which nodes are up; it is safe to retry the command.",
    ]


def test_a_note_on_an_error_replaces_the_general_next_step(capsys: pytest.CaptureFixture[str]) -> None:
    """A note on the exception replaces the default next step for its error class."""
    error = OutcomeUnknown("no reply within 2 s.")
    error.add_note("shop order show o-7 tells whether it was placed.")
    assert run(raising(error), []) == 6
    assert "next:  shop order show o-7 tells whether it was placed." in capsys.readouterr().err


def test_with_json_an_error_is_printed_as_one_object(capsys: pytest.CaptureFixture[str]) -> None:
    """Stdout holds exactly one object, also when the command failed."""
    assert run(raising(Damaged("slot 7 fails its checksum.")), ["--json"]) == 5
    fields = json.loads(capsys.readouterr().out)
    assert fields["schema"] == 1
    assert fields["error"]["kind"] == "Damaged"
    assert fields["error"]["exit_code"] == 5
    assert fields["error"]["message"] == "slot 7 fails its checksum."


def test_an_error_in_an_exception_group_is_unwrapped(capsys: pytest.CaptureFixture[str]) -> None:
    """An error wrapped in groups is reported as if it came alone."""
    group = BaseExceptionGroup("outer", [BaseExceptionGroup("inner", [Unavailable("nobody answered.")])])
    assert run(raising(group), []) == 3
    assert "error: nobody answered." in capsys.readouterr().err


def test_an_unexpected_error_in_an_exception_group_is_reported_as_a_bug(capsys: pytest.CaptureFixture[str]) -> None:
    """An exception group that contains an unexpected error is reported as a bug, with a traceback."""
    group = ExceptionGroup("both", [Unavailable("nobody answered."), KeyError("slot")])
    assert run(raising(group), []) == 1
    assert "Traceback" in capsys.readouterr().err


def test_ctrl_c_exits_with_130_and_no_traceback(capsys: pytest.CaptureFixture[str]) -> None:
    """Ctrl-C ends with 130 and without a traceback, also from inside a nursery."""
    assert run(raising(KeyboardInterrupt()), []) == 130
    assert run(raising(BaseExceptionGroup("nursery", [KeyboardInterrupt()])), []) == 130
    assert "Traceback" not in capsys.readouterr().err


@pytest.mark.parametrize(("given", "code"), [(None, 0), (3, 3), ("bad row", 1)])
def test_sys_exit_ends_as_in_python(given, code: int, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(raising(SystemExit(given)), []) == code
    assert ("bad row" in capsys.readouterr().err) == (code == 1)


def test_a_bug_shows_its_traceback(capsys: pytest.CaptureFixture[str]) -> None:
    """An unexpected exception exits with 1 and prints its traceback."""
    assert run(raising(ZeroDivisionError("division")), []) == 1
    assert "ZeroDivisionError" in capsys.readouterr().err


def test_a_missing_file_is_a_usage_error(capsys: pytest.CaptureFixture[str]) -> None:
    """A missing file is a usage error: the command prints the path and exits with 2."""
    assert run(raising(FileNotFoundError(2, "No such file or directory", "replica.toml")), []) == 2
    assert "error: replica.toml: No such file or directory" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("number", "step"),
    [
        (errno.EEXIST, "use another path"),
        (errno.ENOTDIR, "give a directory"),
        (errno.EISDIR, "give a file"),
        (errno.EROFS, "mount that file system for writing"),
        (errno.ENOSPC, "free some space"),
    ],
)
def test_an_os_error_gets_advice_for_its_errno(capsys: pytest.CaptureFixture[str], number: int, step: str) -> None:
    """The operating system's error messages are terse, so the command adds advice for each errno."""
    assert run(raising(OSError(number, os.strerror(number), "place")), []) == 2
    assert f"error: place: {os.strerror(number)}\nnext:  {step}" in capsys.readouterr().err


@pytest.mark.parametrize(
    "lack",
    [
        MemoryError(),
        RuntimeError("can't start new thread"),
        *(OSError(number, os.strerror(number)) for number in (errno.ENOMEM, errno.EMFILE, errno.ENFILE, errno.EAGAIN)),
    ],
    ids=repr,
)
def test_resource_exhaustion_exits_with_the_retryable_code(capsys: pytest.CaptureFixture[str], lack: Exception) -> None:
    """Resource exhaustion exits with the retryable code, so that a supervisor restarts the node.

    A supervisor does not restart a node that exits with a usage error.
    """
    assert run(raising(ExceptionGroup("tasks", [lack])), []) == ExitCode.UNREACHABLE
    error, step = capsys.readouterr().err.splitlines()
    assert (error.startswith("error: "), step.startswith("next:  ")) == (True, True)


@pytest.mark.parametrize(
    ("lack", "is_of_threads"),
    [
        (RuntimeError("can't start new thread"), True),
        (OSError(errno.EAGAIN, "Resource temporarily unavailable"), True),  # fork() fails this way
        (OSError(errno.EAGAIN, "Resource temporarily unavailable", "file"), False),
    ],
)
def test_only_a_thread_or_process_failure_advises_a_higher_task_limit(
    capsys: pytest.CaptureFixture[str], lack: Exception, is_of_threads: bool
) -> None:
    """Only a failure to start a thread or process advises raising the task limit. No case advises more memory."""
    run(raising(lack), [])
    _, step = capsys.readouterr().err.splitlines()
    assert ("TasksMax, pids.max, ulimit -u" in step, "memory" in step) == (is_of_threads, False)


def test_markup_in_an_error_is_printed_literally(capsys: pytest.CaptureFixture[str]) -> None:
    """A word in square brackets is not parsed as rich markup."""
    run(raising(Unavailable("unknown key [options]")), [])
    assert "unknown key [options]" in capsys.readouterr().err


def test_a_commands_return_value_is_the_exit_code(capsys: pytest.CaptureFixture[str]) -> None:
    """A command's return value is the exit code, and None means 0."""
    app = new_app("words", "For this test.")
    app.command(lambda: 3, name="three")
    app.command(lambda: None, name="nothing")
    assert (run(app, ["three"]), run(app, ["nothing"])) == (3, 0)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "mentions"),
    [
        (["stauts"], 'Unknown command "stauts". Did you mean "status"?'),
        (["status", "--endpionts", "a:1"], "--endpionts"),
        (["status", "--endpoints", "nonsense"], "'nonsense' is not host:port"),
        (["status", "--timeout", "-1"], "'-1' is not a valid duration"),
        (["status", "--timeout", "nan"], "'nan' is not a valid duration"),
        (["dev", "--replicas", "0.6"], "'0.6' is not a whole number"),
        (["sim", "--seeds", "1", "--jobs", "1e3"], "'1e3' is not a whole number"),
        (["log", "tail", "--from", "1,5"], "'1,5' is not a whole number"),
        (["sim", "--seeds", "100,200"], "'100,200' is not a range"),
        (["history", "orders", "7"], "the option --state-machine is required."),
        (["history", "orders", "7", "--state-machine"], "requires an argument"),
        (["history", "orders", "7", "--state-machin", "a:B"], "Did you mean --state-machine"),
        (["sim", "--seeds", "9:3"], "'9:3' is empty"),
        (["submit", "reserve", "12A"], "unexpected argument '12A'; put quotes around an argument that contains spaces"),
        (["submit", "--", "-5", "--timeout", "3"], "--timeout comes after --, which ends the options"),
        (["submit", "--timeuot", "3", "--", "-5"], "Unknown option: --timeuot. Did you mean --timeout?"),
        (["init", "d", "--node", "n1"], "--member"),
        (["init", "d", "--node", "n4", "--member", "n1=h:1"], "--member n4=host:port"),
        (["init", "d", "--node", "n1", "--member", "n1=h"], "'h' is not host:port"),
        (["init", "d", "--node", "n1", "--member", "n1=h:1", "--member", "1=h:2"], "n1 is given twice"),
    ],
)
def test_a_usage_error_quotes_the_argument_and_exits_with_2(replog: Replog, words: list[str], mentions: str) -> None:
    """A usage error quotes the offending argument and prints no traceback."""
    done = replog(*words)
    assert done.code == 2, done
    assert mentions in done.err
    assert "Traceback" not in done.err


def test_a_whole_number_may_be_written_as_the_commands_print_it() -> None:
    app = new_app("words", "For this test.")

    @app.command
    def last_digit(*, slot: WholeNumber) -> int:
        return slot - 1_000_001_000

    assert run(app, ["last-digit", "--slot", "1,000,001,003"]) == 3


def test_a_usage_error_points_to_the_help_of_its_command(replog: Replog) -> None:
    """The next step is the ``--help`` of the subcommand, not of the whole program."""
    assert "next:  replog leader --help" in replog("leader", "tranfer").err
    assert "next:  replog init --help" in replog("init", "somewhere", "--node", "n1").err


def test_the_help_hint_names_the_program_as_it_was_started(replog: Replog, monkeypatch: pytest.MonkeyPatch) -> None:
    """The help hint names the program as it was started, such as ``python -m shop_sm``."""
    monkeypatch.setattr("sys.argv", ["/lib/shop_sm/__main__.py"])
    assert "next:  python -m shop_sm leader --help" in replog("leader", "tranfer").err


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "sentence"),
    [
        (["dev", "--help"], "With --json, one object is printed per line"),
        (["leader", "transfer", "--help"], "clients find the new leader automatically"),
        (["config", "check", "--help"], "Likely mistakes are printed as warnings on stderr."),
    ],
)
def test_subcommand_help_shows_the_full_description(replog: Replog, words: list[str], sentence: str) -> None:
    """A subcommand's ``--help`` shows its full description, not just the summary from the command list."""
    done = replog(*words)
    assert (done.code, sentence in " ".join(done.out.split())) == (0, True), done.out


@pytest.mark.parametrize("is_grouped", [False, True])
def test_an_argument_that_is_not_valid_utf8_is_a_usage_error(
    capsys: pytest.CaptureFixture[str], is_grouped: bool
) -> None:
    """An argument that is not valid UTF-8 is a usage error that quotes it, even from inside an exception group."""
    with pytest.raises(UnicodeEncodeError) as caught:
        "a\udcff".encode()
    raised = ExceptionGroup("tasks", [caught.value]) if is_grouped else caught.value
    assert run(raising(raised), []) == ExitCode.USAGE
    assert "error: 'a\\udcff' is not valid UTF-8; type it again." in capsys.readouterr().err


def test_a_failure_to_encode_valid_text_is_reported_as_a_bug(capsys: pytest.CaptureFixture[str]) -> None:
    """Failing to encode valid Unicode text is a bug in the program, not a mistake in the arguments."""
    with pytest.raises(UnicodeEncodeError) as caught:
        "\u20ac".encode("ascii")
    assert run(raising(caught.value), []) == ExitCode.BUG
    assert "defect of the program" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("words", "code"),
    [(["-"], 2), (["a", "--plan", "-"], 2), (["a", "--plan=-"], 2), (["a-", "--plan=b"], 0), (["a", "--stream=-"], 0)],
)
def test_a_dash_is_refused_as_a_path_unless_it_stands_for_a_stream(words: list[str], code: int) -> None:
    app = new_app("tool", "A tool.")

    @app.command
    def save(
        directory: Path, *, plan: Path | None = None, stream: Annotated[Path | None, Parameter(validator=None)] = None
    ) -> None:
        pass

    assert run(app, ["save", *words]) == code
