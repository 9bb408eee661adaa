"""Runs a command and turns whatever comes out of it into an exit code and a sentence.

One handler for all commands, so that an error looks the same wherever it comes from: what happened and why on the
first line, what to do next on the second, both on stderr. A traceback means a defect of the program and nothing
else; with ``--json`` the error is also one JSON object on stdout, since whoever asked for JSON reads that.
"""

from __future__ import annotations

import errno
import gc
import importlib
import os
import resource
import signal
import sys
import threading
import traceback
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, TypeGuard

import cyclopts

from replog.errors import ReplogError, leaves
from replog.process.resources import lack_of, remedy_of

from .exit_codes import NEXT_STEPS, ExitCode
from .printing import leave_what_is_full, note, print_json, ready_streams

GARBAGE_OBJECTS = 50_000
"""Python looks for cycles whenever so many more objects live than when it looked last."""

_OUR_MISTAKES = (None, errno.EBADF, errno.EFAULT, errno.EINVAL, errno.ENOTSOCK)
"""What the system says to a call that makes no sense."""

_UNCHECKED = (
    "replog checks its own invariants with assert, which python -O and PYTHONOPTIMIZE take out.",
    "run it without them.",
)

_NO_TEXT = "its bytes are no UTF-8. Type it anew."

_PASSING = {errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.EAGAIN}
"""What is used up now may be there at the next start, so a supervisor must not give up."""


def new_app(name: str, summary: str, *, version: Callable[[], str] | None = None) -> cyclopts.App:
    """An application (or, without a version, a group of commands) whose errors are left to ``run``."""
    return cyclopts.App(
        name=name,
        help=summary,
        version=version,
        version_flags=("--version",) if version else (),
        help_format="markdown",
        result_action="return_value",
        exit_on_error=False,
        print_error=False,
        suppress_keyboard_interrupt=False,
    )


def add_command(
    app: cyclopts.App,
    target: str,
    name: str,
    summary: str,
    *,
    group: cyclopts.Group | None = None,
    tokens: Sequence[str],
) -> None:
    """Add a command whose module is imported only if the command line names it.

    A command that is not imported is listed with ``summary``; its own help is the whole docstring of its function.

    Parameters
    ----------
    target: ``module:function``.
    tokens: the words of the command line.
    """
    groups: dict[str, Any] = {} if group is None else {"group": group}
    if name in tokens:
        module_name, _, function = target.partition(":")
        app.command(getattr(importlib.import_module(module_name), function), name=name, **groups)
    else:
        app.command(target, name=name, help=summary, **groups)


def settle_in() -> None:
    """To be called once by a command that serves others for long, when it is ready.

    What is there lives as long as the process. A slot of a thousand commands, or a page, makes thousands of objects
    that all end with it; with Python's usual threshold of 700 a quarter of a busy node's time went into looking for
    cycles among them, and one answer of a hundred waited for that.
    """
    gc.set_threshold(GARBAGE_OBJECTS)
    gc.freeze()


def write_no_core_dumps() -> None:
    """They would hold all that this process knows: the state, keys, secrets of sessions."""
    _, hard = resource.getrlimit(resource.RLIMIT_CORE)
    resource.setrlimit(resource.RLIMIT_CORE, (0, hard))


def run(app: Callable[[Sequence[str]], object], tokens: Sequence[str]) -> int:
    """Run ``app`` on the words of the command line; returns the exit code.

    Parameters
    ----------
    app: a cyclopts application made by ``new_app``; its commands return None or an exit code.
    tokens: the words after the program's name.
    """
    ready_streams()
    is_json = "--json" in tokens
    try:
        if not __debug__:
            return _report_error("Usage", *_UNCHECKED, ExitCode.USAGE, is_json=is_json)
        gc.enable()  # see ``command_start``
        _hear_interrupts()
        code = app(tokens)
        sys.stdout.flush()
        return code if isinstance(code, int) else ExitCode.OK
    except BaseException as error:
        with _undisturbed():
            return _report(error, is_json=is_json)
    finally:
        leave_what_is_full()


def _hear_interrupts() -> None:
    """From here on Ctrl-C is told in a sentence; ``command_start`` has let it end the process without a word."""
    if threading.current_thread() is threading.main_thread() and signal.getsignal(signal.SIGINT) is signal.SIG_DFL:
        signal.signal(signal.SIGINT, signal.default_int_handler)


@contextmanager
def _undisturbed() -> Iterator[None]:
    """Ctrl-C is often struck twice: what ends anyhow says its last word whole."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    before = signal.signal(signal.SIGINT, signal.SIG_IGN)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, before or signal.SIG_DFL)  # None: what is not Python's can't be set again


def _report_group(group: BaseExceptionGroup[BaseException], *, is_json: bool) -> int:
    """A nursery wraps what happened in it; a person wants the cause, not the nursery."""
    cause = cause_of(group)
    return _report(cause, is_json=is_json) if _is_expected(cause) else _report_defect(group)


def cause_of(error: BaseException) -> BaseException:
    """What decides how a command ends, of all that is wrapped in ``error``: a defect first, then Ctrl-C."""
    return min(leaves(error), key=lambda leaf: (_is_expected(leaf), not isinstance(leaf, KeyboardInterrupt)))


def _is_expected(error: BaseException) -> bool:
    expected = (ReplogError, cyclopts.CycloptsError, KeyboardInterrupt, BrokenPipeError, SystemExit)
    return isinstance(error, expected) or is_trouble(error) or _is_no_text(error)


def _is_no_text(error: BaseException) -> TypeGuard[UnicodeEncodeError]:
    """Whether bytes of the command line, or of a variable, were no text where text was meant: Python keeps them as
    surrogates, which come from nowhere else. Names of files may be such."""
    return isinstance(error, UnicodeEncodeError) and error.reason == "surrogates not allowed"


def is_trouble(error: BaseException) -> bool:
    """Whether the system said no to something that was right to ask for: the message then needs no traceback."""
    is_named = isinstance(error, OSError) and (error.filename is not None or error.errno not in _OUR_MISTAKES)
    return is_named or lack_of(error) != 0


def _report(error: BaseException, *, is_json: bool) -> int:
    match error:
        case BaseExceptionGroup():
            return _report_group(error, is_json=is_json)
        case SystemExit():
            return error.code if isinstance(error.code, int) else ExitCode.OK
        case KeyboardInterrupt():
            _say("interrupted", kind="")
            return ExitCode.INTERRUPTED
        case BrokenPipeError():
            return ExitCode.PIPE_CLOSED
        case ReplogError():
            return _report_error(type(error).__name__, str(error), next_step(error), error.exit_code, is_json=is_json)
        case cyclopts.CycloptsError():
            return _report_error("Usage", *_usage(error), ExitCode.USAGE, is_json=is_json)
        case UnicodeEncodeError() if _is_no_text(error):
            return _report_error(
                "Usage", f"{error.object[:100]!a} is no text: {_NO_TEXT}", "", ExitCode.USAGE, is_json=is_json
            )
        case _ if is_trouble(error):
            return _report_error("SystemTrouble", *trouble_of(error), is_json=is_json)
    return _report_defect(error)


def trouble_of(error: BaseException) -> tuple[str, str, ExitCode]:
    """What the system said no to, what to do, and what to end with."""
    code = ExitCode.UNREACHABLE if lack_of(error) in _PASSING else ExitCode.USAGE
    remedy = remedy_of(error)
    step = remedy and f"{remedy}."
    if not isinstance(error, OSError):
        return str(error) or "out of memory.", step, code
    name = os.fsdecode(error.filename) if isinstance(error.filename, bytes) else error.filename
    text = error.strerror or str(error)
    return (text if name is None else f"{name}: {text}"), step, code


def next_step(error: ReplogError) -> str:
    """What to do: the notes the raiser added, or what is always right for this class of error."""
    notes: list[str] = getattr(error, "__notes__", [])
    return "\n".join(notes) or NEXT_STEPS.get(type(error).__name__, "")


def _usage(error: cyclopts.CycloptsError) -> tuple[str, str]:
    """What is wrong with the command line, and where its words are explained."""
    folder, program = os.path.split(sys.argv[0])
    name = f"python -m {os.path.basename(folder)}" if program == "__main__.py" else program or "replog"
    return _usage_text(error), f"{' '.join([name, *(error.command_chain or ())])} --help"


def _usage_text(error: cyclopts.CycloptsError) -> str:
    words = error.root_input_tokens or []
    behind = words[words.index("--") + 1 :] if "--" in words else []
    match error:
        case cyclopts.UnusedCliTokensError(unused_tokens=[word, *_]):
            return f"{word!r} is one word too many; put in quotes what belongs together."
        case cyclopts.UnknownOptionError(token=token) if (token.keyword or token.value) in behind:
            return f"{token.keyword or token.value} stands behind --, where no options are; write it before that."
    error.verbose = False
    return str(error).strip()


def _report_error(kind: str, text: str, next_step: str, code: int, *, is_json: bool) -> int:
    if is_json:
        with suppress(OSError):
            error = {"kind": kind, "message": text, "next": next_step, "exit_code": int(code)}
            print_json({"error": error}, is_line=True)  # it may end a stream of lines
    _say(text, kind=kind, next_step=next_step)
    return code


def _say(text: str, *, kind: str, next_step: str = "") -> None:
    first, *others = (text or kind).splitlines()
    note(("error:" if kind else "stopped:", "bold red"), f" {first}")
    for line in others:
        note(line)
    for line in next_step.splitlines():
        note(("next:", "bold"), f"  {line}")


def _report_defect(error: BaseException) -> int:
    with suppress(OSError, ValueError):
        traceback.print_exception(error)
    _say("this is a defect of the program, not of what you asked for.", kind="Bug")
    return ExitCode.BUG
