"""Run a command and convert its result or exception to an exit code and an error message.

All commands share this handler, so errors have one format on stderr: an ``error:`` line with the cause, then ``next:``
lines with advice. A traceback is printed only for a bug in the program. With ``--json``, the error is also printed to
stdout as a JSON object.
"""

import errno
import gc
import importlib
import os
import re
import signal
import sys
import threading
import traceback
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TypeGuard

import cyclopts

from replog.errors import COMMAND_ADVICE, ReplogError, leaves
from replog.process.operating_system import set_soft_limit
from replog.process.resource_limits import exhaustion_errno, remedy_of

from .advice import named_endpoints, with_endpoints
from .exit_codes import NEXT_STEPS, ExitCode
from .printing import flush_or_discard, print_json, print_note, ready_streams

GARBAGE_OBJECTS = 50_000
"""The generation 0 threshold that ``tune_gc`` sets: net object allocations between garbage collections."""
_STARTING_GARBAGE_OBJECTS = 200_000
"""The threshold until then. A command imports most of its modules when it runs, and they leave little garbage."""

_BUG_ERRNOS = (None, errno.EBADF, errno.EFAULT, errno.EINVAL, errno.ENOTSOCK)
"""The errno values that indicate a bug in this program rather than a problem in its environment."""

_ASSERTIONS_DISABLED = (
    "replog checks its invariants with assert, which python -O and PYTHONOPTIMIZE disable.",
    "run it without -O and without PYTHONOPTIMIZE.",
)

_NOT_UTF8 = "is not valid UTF-8; type it again."

_TRANSIENT_ERRNOS = {errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.EAGAIN}
"""The errno values for resource exhaustion that may be over by the next start, so a supervisor should retry."""


def new_app(name: str, summary: str, *, version: Callable[[], str] | None = None) -> cyclopts.App:
    """Create a cyclopts application, or a command group if ``version`` is None. It leaves error handling to ``run``."""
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
        default_parameter=cyclopts.Parameter(validator=_refuse_dash),
    )


def _refuse_dash(_type: object, value: object) -> None:
    """Keep ``-`` from becoming a file's name. A parameter that takes it for a stream sets ``validator=None``."""
    if value == Path("-"):
        raise ValueError("This command cannot use standard input or output. Give a file named - by its absolute path.")


def add_command(
    app: cyclopts.App,
    target: str,
    name: str,
    summary: str,
    *,
    group: cyclopts.Group | None = None,
    tokens: Sequence[str],
) -> None:
    """Register a command whose module is imported only if the command line contains its name.

    Args:
        app: The application or command group to add the command to.
        target: The command's function as ``module:function``. Its docstring is the command's help.
        name: The command's name.
        summary: The text shown in the command list when the module is not imported.
        group: The section of the command list to show it in.
        tokens: The command-line arguments.
    """
    if name in tokens:
        module_name, _, function = target.partition(":")
        app.command(getattr(importlib.import_module(module_name), function), name=name, group=group)
    else:
        app.command(target, name=name, help=summary, group=group)


def tune_gc() -> None:
    """Tune the garbage collector for a long-running server. Call this once, when startup is complete.

    It freezes the objects created so far, which live as long as the process, and raises the collection threshold. A
    large batch or a web page allocates thousands of short-lived objects. At Python's default threshold of 700, a busy
    node spends a quarter of its time collecting, and one response in a hundred waits for a collection.
    """
    gc.set_threshold(GARBAGE_OBJECTS)
    gc.freeze()


def disable_core_dumps() -> None:
    """Disable core dumps, which would contain the application state, private keys and session secrets."""
    set_soft_limit("RLIMIT_CORE", 0)


def run(app: Callable[[Sequence[str]], object], tokens: Sequence[str]) -> int:
    """Run ``app`` on the command-line arguments, report any error, and return the exit code.

    Args:
        app: A cyclopts application from ``new_app``. Its commands return None or an exit code.
        tokens: The arguments after the program name.
    """
    ready_streams()
    is_json = "--json" in tokens
    try:
        if not __debug__:
            return _report_error("Usage", *_ASSERTIONS_DISABLED, ExitCode.USAGE, is_json=is_json)
        if not gc.isenabled():  # see ``command_start``
            gc.freeze()
            gc.set_threshold(_STARTING_GARBAGE_OBJECTS)
            gc.enable()
        _restore_sigint_handler()
        code = app(tokens)
        sys.stdout.flush()
        return code if isinstance(code, int) else ExitCode.OK
    except BaseException as error:
        with _ignoring_sigint():
            return _report(error, is_json=is_json)
    finally:
        named_endpoints.set(())
        flush_or_discard()


def _restore_sigint_handler() -> None:
    """Make Ctrl-C raise ``KeyboardInterrupt`` again. During startup, Ctrl-C kills the process outright."""
    if threading.current_thread() is threading.main_thread() and signal.getsignal(signal.SIGINT) is signal.SIG_DFL:
        signal.signal(signal.SIGINT, signal.default_int_handler)


@contextmanager
def _ignoring_sigint() -> Iterator[None]:
    """Ignore SIGINT inside the block, so that a second Ctrl-C cannot cut off the final error message."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    before = signal.signal(signal.SIGINT, signal.SIG_IGN)
    try:
        yield
    finally:
        # None: the previous handler was not installed from Python
        signal.signal(signal.SIGINT, before or signal.SIG_DFL)


def _report_group(group: BaseExceptionGroup[BaseException], *, is_json: bool) -> int:
    """Report the main cause inside a nursery's exception group, or the whole group if it contains a bug."""
    cause = cause_of(group)
    return _report(cause, is_json=is_json) if _is_expected(cause) else _report_defect(group)


def cause_of(error: BaseException) -> BaseException:
    """Pick the exception in a group that sets the exit code: a bug first, then Ctrl-C, then any other error."""
    return min(leaves(error), key=lambda leaf: (_is_expected(leaf), not isinstance(leaf, KeyboardInterrupt)))


def _is_expected(error: BaseException) -> bool:
    expected = (ReplogError, cyclopts.CycloptsError, KeyboardInterrupt, BrokenPipeError, SystemExit)
    return isinstance(error, expected) or is_trouble(error) or _is_invalid_utf8(error)


def _is_invalid_utf8(error: BaseException) -> TypeGuard[UnicodeEncodeError]:
    """Return whether ``error`` was caused by invalid UTF-8 in an argument or environment variable.

    Python decodes such bytes to surrogates, which have no other source here. File names may legitimately contain them.
    """
    return isinstance(error, UnicodeEncodeError) and error.reason == "surrogates not allowed"


def is_trouble(error: BaseException) -> bool:
    """Return whether ``error`` is an OS failure or resource exhaustion rather than a bug, and needs no traceback."""
    is_named = isinstance(error, OSError) and (error.filename is not None or error.errno not in _BUG_ERRNOS)
    return is_named or exhaustion_errno(error) != 0


def _report(error: BaseException, *, is_json: bool) -> int:
    match error:
        case BaseExceptionGroup():
            return _report_group(error, is_json=is_json)
        case SystemExit(code=int() | None as code):
            return code or ExitCode.OK
        case SystemExit():  # an application has called sys.exit with a message, which means a failure
            return _report_error("SystemExit", str(error), "", ExitCode.BUG, is_json=is_json)
        case KeyboardInterrupt():
            _print_error("interrupted", kind="")
            return ExitCode.INTERRUPTED
        case BrokenPipeError():
            return ExitCode.PIPE_CLOSED
        case ReplogError():
            message = str(error).removesuffix(COMMAND_ADVICE)
            return _report_error(type(error).__name__, message, next_step(error), error.exit_code, is_json=is_json)
        case cyclopts.CycloptsError():
            return _report_error("Usage", *_usage(error), ExitCode.USAGE, is_json=is_json)
        case UnicodeEncodeError() if _is_invalid_utf8(error):
            return _report_error("Usage", f"{error.object[:100]!a} {_NOT_UTF8}", "", ExitCode.USAGE, is_json=is_json)
        case _ if is_trouble(error):
            return _report_error("SystemTrouble", *trouble_of(error), is_json=is_json)
    return _report_defect(error)


def trouble_of(error: BaseException) -> tuple[str, str, ExitCode]:
    """Return the message, the advice and the exit code for an OS failure or resource exhaustion."""
    code = ExitCode.UNREACHABLE if exhaustion_errno(error) in _TRANSIENT_ERRNOS else ExitCode.USAGE
    remedy = remedy_of(error)
    step = f"{remedy}." if remedy else ""
    if not isinstance(error, OSError):
        return str(error) or "out of memory.", step, code
    name = os.fsdecode(error.filename) if isinstance(error.filename, bytes) else error.filename
    text = error.strerror or str(error)
    if not remedy and error.errno is not None:
        text += "" if " (in " in text else f" (in {_failed_call(error)})"
        step = "check the device, and that its file system supports this call." if name else ""
    step = "\n".join(filter(None, [step, *getattr(error, "__notes__", [])]))
    return (text if name is None else f"{name}: {text}"), step, code


def _failed_call(error: OSError) -> str:
    """Return the name of the ``os`` function that raised ``error``, or else of the function that called it."""
    frames = traceback.extract_tb(error.__traceback__)
    for frame in reversed(frames[-2:]):  # the last frame may belong to a wrapper
        if called := re.search(r"\bos\.(\w+)\(", frame.line or ""):
            return called[1]
    return frames[-1].name if frames else "a system call"


def next_step(error: ReplogError) -> str:
    """Return the advice for ``error``: its notes, or else the default advice for its class."""
    notes: list[str] = getattr(error, "__notes__", [])
    return "\n".join(notes) or NEXT_STEPS.get(type(error).__name__, "")


def _usage(error: cyclopts.CycloptsError) -> tuple[str, str]:
    """Return the message for a usage error, and the ``--help`` command to suggest."""
    folder, program = os.path.split(sys.argv[0])
    name = f"python -m {os.path.basename(folder)}" if program == "__main__.py" else program or "replog"
    return _usage_text(error), f"{' '.join([name, *(error.command_chain or ())])} --help"


def _usage_text(error: cyclopts.CycloptsError) -> str:
    words = error.root_input_tokens or []
    behind = words[words.index("--") + 1 :] if "--" in words else []
    match error:
        case cyclopts.UnusedCliTokensError(unused_tokens=[word, *_]):
            return f"unexpected argument {word!r}; put quotes around an argument that contains spaces."
        case cyclopts.UnknownOptionError(token=token) if (token.keyword or token.value) in behind:
            return f"{token.keyword or token.value} comes after --, which ends the options; move it before --."
        case cyclopts.MissingArgumentError(argument=cyclopts.Argument(name=name), keyword=None) if (
            name.startswith("--") and name not in words and not error.unused_tokens
        ):
            return f"the option {name} is required."
    error.verbose = False
    return str(error).strip()


def _report_error(kind: str, text: str, next_step: str, code: int, *, is_json: bool) -> int:
    text, next_step = with_endpoints(text), with_endpoints(next_step)
    if is_json:
        with suppress(OSError):
            error = {"kind": kind, "message": text, "next": next_step, "exit_code": int(code)}
            print_json({"error": error}, is_line=True)  # it may end a stream of lines
    _print_error(text, kind=kind, next_step=next_step)
    return code


def _print_error(text: str, *, kind: str, next_step: str = "") -> None:
    first, *others = (text or kind).splitlines()
    print_note(("error:" if kind else "stopped:", "bold red"), f" {first}")
    for line in others:
        print_note(line)
    for line in next_step.splitlines():
        print_note(("next:", "bold"), f"  {line}")


def _report_defect(error: BaseException) -> int:
    with suppress(OSError, ValueError):
        traceback.print_exception(error)
    _print_error("this is a defect of the program, not a mistake in your command.", kind="Bug")
    return ExitCode.BUG
