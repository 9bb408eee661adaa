"""Finds the line of the application that is responsible for a nondeterministic call, by walking up the stack."""

import gc
import inspect
import os
from collections.abc import Sequence
from itertools import takewhile
from pathlib import PurePath
from types import FrameType
from typing import Final, NamedTuple

from .sources import ENVIRON, Kind, Source

_REPLOG: Final = os.path.dirname(os.path.dirname(os.path.dirname(__file__))) + os.sep
_STANDARD: Final = (os.path.dirname(os.__file__) + os.sep, "<frozen ")
_HARMLESS_PACKAGES: Final = frozenset({
    *("logging", "structlog", "loguru", "warnings", "_py_warnings", "traceback", "linecache"),
    *("opentelemetry", "prometheus_client", "sentry_sdk"),
    *("pdb", "bdb", "ipdb", "pudb", "IPython", "debugpy", "pydevd", "_pydevd_bundle", "coverage", "_pytest"),
    *("_strptime", "weakref"),
})  # fmt: skip
"""Logging, telemetry, debuggers and Python's own housekeeping. What they read does not reach a command's result."""
_HARMLESS_MODULES: Final = frozenset({"importlib._bootstrap", "_frozen_importlib", "pydantic.plugin._loader"})
"""The code that runs a first import, and pydantic's search for its plugins."""
_HOST_TABLES: Final = frozenset({"mimetypes", "gettext", "locale", "platform", "sysconfig"})
"""Modules that read files in which the host describes itself, such as /etc/mime.types. That is the environment."""
_ANY_ARGUMENTS: Final = inspect.CO_VARARGS | inspect.CO_VARKEYWORDS
_RECORD_PACKAGES: Final = frozenset({"pydantic", "pydantic_core", "attr", "attrs", "msgspec", "tzdata"})
"""The installed packages that replog itself calls during a command."""
_INDEX_FUNCTION_CALLERS: Final = frozenset({"Index._changes", "Index._entries", "Index._values", "ItemIndex._values"})
ZONE_FILE_ACTION: Final = "calls ZoneInfo()"


class CallSite(NamedTuple):
    """A line of the application that makes a nondeterministic call.

    Attributes:
        path: The file's full path.
        module: The module's name.
        action: What the line does, such as ``calls uuid4()``.
    """

    path: str
    line: int
    module: str
    action: str
    kind: Kind

    @property
    def place(self) -> str:
        """The file, relative to the import path, and the line: ``app/billing.py:41``."""
        parts = PurePath(self.path).parts
        count = self.module.count(".") + 1 + self.path.endswith("__init__.py")
        return f"{PurePath(*parts[-count:])}:{self.line}"


def call_site(stack: Sequence[FrameType], source: Source) -> CallSite | None:
    """Return the line that is responsible for a use of ``source``, or None if the use is harmless or replog's own.

    Args:
        stack: The frames of the command, innermost first.
    """
    frames = list(takewhile(lambda frame: not is_replog(frame), stack))
    own = _application_frame(frames)
    if own is None:
        return None
    called = frames[: frames.index(own)]
    callers = stack[frames.index(own) :]
    if any(map(_is_harmless, called)):
        return None
    if any(_is_harmless(frame) and not _is_decorator(frame) for frame in callers):
        return None
    is_zone_file = any(_package(frame) == "zoneinfo" for frame in called)
    if is_zone_file:
        action = ZONE_FILE_ACTION
        kind = Kind.TIME_ZONE
    else:
        action = _action(called, source)
        kind = Kind.ENVIRONMENT if _HOST_TABLES.intersection(map(_package, called)) else source.kind
    return CallSite(own.f_code.co_filename, own.f_lineno or 0, _module(own), action, kind)


def is_replog(frame: FrameType) -> bool:
    """Return whether a frame runs replog's own code."""
    return frame.f_code.co_filename.startswith(_REPLOG)


def is_in_index_function(stack: Sequence[FrameType]) -> bool:
    """Return whether the innermost frames compute the value of an index."""
    caller = next(filter(is_replog, stack), None)
    return caller is not None and caller.f_code.co_qualname in _INDEX_FUNCTION_CALLERS


def is_application_file(path: str) -> bool:
    """Return whether a file belongs neither to Python, nor to replog, nor to an installed package."""
    return not path.startswith((_REPLOG, *_STANDARD)) and not _is_installed(path)


def is_interruptible_file(path: str) -> bool:
    """Return whether a file belongs neither to Python nor to replog, whose locks and caches must stay consistent."""
    return not path.startswith(_REPLOG) and (not path.startswith(_STANDARD) or _is_installed(path))


def _is_harmless(frame: FrameType) -> bool:
    """Return whether everything that this frame calls is harmless. A garbage collection can interrupt any line."""
    return (
        _package(frame) in _HARMLESS_PACKAGES
        or _module(frame) in _HARMLESS_MODULES
        or frame.f_code.co_name == "__del__"
        or any(getattr(callback, "__code__", None) is frame.f_code for callback in gc.callbacks)
    )


def _is_decorator(frame: FrameType) -> bool:
    """Return whether this is the wrapper of a decorator such as ``@sentry_sdk.trace``, which passes a result on."""
    code = frame.f_code
    return "<locals>" in code.co_qualname and code.co_flags & _ANY_ARGUMENTS == _ANY_ARGUMENTS


def _application_frame(frames: Sequence[FrameType]) -> FrameType | None:
    """Return the innermost frame outside of libraries. An installed application is the package that replog called."""
    written = [frame for frame in frames if not is_standard(frame) and not is_generated(frame)]
    if local := [frame for frame in written if is_application_file(frame.f_code.co_filename)]:
        return local[0]
    packages = [_package(frame) for frame in written if _package(frame) not in _RECORD_PACKAGES]
    return next((frame for frame in written if _package(frame) in packages[-1:]), None)


def _action(called: Sequence[FrameType], source: Source) -> str:
    """Describe what the application called. If that is not in the standard library, add what it called in turn."""
    standard = list(takewhile(is_standard, called))
    if source is ENVIRON and all(_module(frame) in ("os", "collections.abc", "_collections_abc") for frame in standard):
        inner = "reads os.environ"
    else:
        inner = f"calls {_function_name(standard[-1]) if standard else source.name}()"
    return inner if len(standard) == len(called) else f"calls {_function_name(called[-1])}(), which {inner},"


def _function_name(frame: FrameType) -> str:
    code = frame.f_code
    if code.co_name == "__init__" and code.co_argcount:
        return type(frame.f_locals.get(code.co_varnames[0])).__name__
    return code.co_qualname.partition(".<locals>")[0] if code.co_name[0] in "_<" else code.co_name


def _module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", ""))


def _package(frame: FrameType) -> str:
    return _module(frame).partition(".")[0]


def _is_installed(path: str) -> bool:
    return any(f"{os.sep}{name}-packages{os.sep}" in path for name in ("site", "dist"))


def is_standard(frame: FrameType) -> bool:
    """Return whether a frame runs code of the standard library."""
    return frame.f_code.co_filename.startswith(_STANDARD) and not _is_installed(frame.f_code.co_filename)


def is_generated(frame: FrameType) -> bool:
    """Return whether this is the constructor that ``dataclasses`` or ``attrs`` has written for a class."""
    return frame.f_code.co_name == "__init__" and frame.f_code.co_filename.startswith(("<string>", "<attrs "))
