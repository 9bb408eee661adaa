"""Notices when a command changes a variable that belongs to one process, as if it were replicated (D5).

That is an iterator in a class body, such as ``itertools.count()``, or a module's variable that the command invalidates
(``invalidations``). A proxy replaces each such iterator, and ``sys.monitoring`` reports each such line. Code without
either runs at full speed. Both only add to ``refusals``, and ``AttributeGuard`` then fails the command.
"""

import ast
import linecache
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from contextvars import ContextVar
from functools import cache
from sys import monitoring
from types import CodeType, FunctionType, MethodType, MethodWrapperType
from typing import Any, Final

from .invalidations import can_be_invalidated, find_invalidations
from .owners import builtin_base, class_of, unwrapped

refusals: Final[ContextVar[list[str]]] = ContextVar("replog.refusals")
"""Why the running command must fail. It is not set outside a guarded command."""

_TOOLS: Final = (3, 4, 5, 2, 1, 0)
"""The ids of ``sys.monitoring``. No kind of tool has reserved the first two."""
_RICH_METHODS: Final = frozenset({"__call__", "__enter__", "__getitem__", "__len__"})
"""An iterator that has one of these, such as a file or a mock, is no mere sequence of values."""
_CANDIDATE: Final = re.compile(r"(\w+)\s*\.(?:pop|discard|remove|difference_update|cache_clear)\(|\bdel\b(.*)")
"""Matches every line that may invalidate a variable, so that few modules must be parsed."""
_watched_lines: Final[dict[tuple[CodeType, int], str]] = {}
"""The name of the variable that each watched line invalidates."""


def _refuse(action: str) -> None:
    if refusals.get(None) == []:  # one reason suffices, and a command may advance an iterator millions of times
        refusals.get().append(
            f"a command cannot {action}: only the leader runs it, so no other node would have the change. Keep the "
            "data in a table. If it is only a cache, keep it in an attribute with `cache` in its name"
        )


class _WatchedIterator:
    """Stands for an iterator, and notes when a command advances it."""

    def __init__(self, iterator: Iterator[Any], name: str) -> None:
        self._replog_iterator = iterator
        self._replog_name = name

    def __iter__(self) -> Iterator[Any]:
        return self

    def __next__(self) -> Any:
        _refuse(f"advance the iterator {self._replog_name}")
        return next(self._replog_iterator)

    def __getattr__(self, name: str) -> Any:
        if name == "send":
            _refuse(f"advance the iterator {self._replog_name}")
        return getattr(object.__getattribute__(self, "_replog_iterator"), name)


def watch_iterators(owner: object, attributes: dict[str, Any]) -> bool:
    """Put a proxy in place of each iterator among ``attributes`` of a class or object. Return whether there is one.

    An iterator's bound ``__next__`` counts too, and so do the iterators among the values of a dict.
    """
    base = builtin_base(owner)
    title = class_of(owner).__name__
    has_iterator = False
    for name, member in attributes.items():
        if (proxy := _proxy(member, f"{title}.{name}")) is not None:
            base.__setattr__(owner, name, proxy)
            has_iterator = True
        value = unwrapped(member)
        for key, item in list(value.items()) if type(value) is dict else ():
            if (proxy := _proxy(item, f"{title}.{name}")) is not None:
                value[key] = proxy
                has_iterator = True
    return has_iterator


def _proxy(value: Any, name: str) -> object | None:
    """Return what must stand for ``value``, or None if it is no iterator."""
    cls = type(value)
    if cls is _WatchedIterator:
        return value  # type: ignore[no-any-return]
    if cls in (MethodWrapperType, MethodType) and getattr(value, "__name__", "") == "__next__":
        proxy: Any = _proxy(value.__self__, name)
        return None if proxy is None else proxy.__next__
    if not hasattr(cls, "__next__") or _RICH_METHODS.intersection(dir(cls)):
        return None
    return _WatchedIterator(value, name)


def watch_invalidations(functions: Iterable[FunctionType]) -> bool:
    """Monitor the lines of these functions that invalidate a module-level cache. Return whether there is such a line.

    Such a line calls ``cache_clear()``, or removes a method's argument from a dict or set (see ``invalidations``).
    """
    by_file: dict[str, list[FunctionType]] = {}
    for function in functions:
        by_file.setdefault(function.__code__.co_filename, []).append(function)
    has_line = False
    for path, found in by_file.items():
        names_by_line = _invalidations_in(path, found[0].__globals__)
        codes = [function.__code__ for function in found] if names_by_line else []
        for code in codes:
            codes += [one for one in code.co_consts if isinstance(one, CodeType)]  # the loop visits nested code too
            for _, _, line in code.co_lines():
                if line in names_by_line and names_by_line[line] in code.co_names:
                    _watch_line(code, line, names_by_line[line])
                    has_line = True
    return has_line


def _invalidations_in(path: str, variables: dict[str, Any]) -> dict[int, str]:
    """Return the result of ``find_invalidations`` for a file, which is empty if its source cannot be read."""
    linecache.checkcache(path)
    has_loader = variables.get("__spec__") is not None  # otherwise linecache warns
    source = "".join(linecache.getlines(path, variables if has_loader else None))
    words = re.findall(r"\w+", " ".join(map(" ".join, _CANDIDATE.findall(source))))
    if any(can_be_invalidated(variables.get(word)) for word in words):
        with suppress(SyntaxError, RecursionError):  # the file has changed since its import, or is deeply nested
            return find_invalidations(ast.parse(source), variables.copy())
    return {}


def _watch_line(code: CodeType, line: int, name: str) -> None:
    if (tool := _claim_tool()) is not None:
        _watched_lines[code, line] = name
        monitoring.set_local_events(tool, code, monitoring.events.LINE)


@cache
def _claim_tool() -> int | None:
    for tool in _TOOLS:
        with suppress(ValueError):
            monitoring.use_tool_id(tool, "replog variables")
            monitoring.register_callback(tool, monitoring.events.LINE, _on_line)
            return tool
    return None


def _on_line(code: CodeType, line: int) -> object:
    if (name := _watched_lines.get((code, line))) is None:
        return monitoring.DISABLE
    _refuse(f"invalidate the module's variable {name} ({code.co_name}, line {line})")
    return None
