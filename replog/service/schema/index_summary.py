"""Summarizes an index function by its names and strings, so that a check without rows can notice a changed function.

The summary comes from the bytecode, which differs between versions of Python. It therefore names its Python, and the
summary of another one is compared only in what all of them compile alike.
"""

import dis
import inspect
import sys
from collections.abc import Callable, Iterable
from operator import attrgetter, itemgetter
from types import CodeType
from typing import Any, Final

from replog.service.values.record_codecs import Record
from replog.service.values.value_codecs import NONE, Shape

from .code_objects import code_objects

_PYTHON: Final = " on Python "
_SEPARATOR: Final = ", "


def names_used_by(function: Callable[..., Any]) -> str:
    """Return the names and strings of a function, or the name of a built-in one."""
    if isinstance(function, (attrgetter, itemgetter)):
        return _SEPARATOR.join(map(str, function.__reduce__()[1]))
    if not inspect.isfunction(function):
        return str(getattr(function, "__name__", type(function).__name__))
    names = []
    for code in code_objects(function.__code__):
        names += [*code.co_names, *(one for one in code.co_consts if type(one) is str and one != function.__doc__)]
    return _SEPARATOR.join(dict.fromkeys(names))


def summary_of(function: Callable[..., Any], row: Shape = NONE) -> str:
    """Return the summary of an index function, as in ``email, lower on Python 3.15``.

    It has the stored name of each field of ``row`` that has been renamed.
    """
    fields = (field for shape in row.walk() if isinstance(shape, Record) for field in shape.fields)
    stored_names = {field.renamed_to: field.name for field in fields if field.renamed_to}
    names = _SEPARATOR.join(stored_names.get(name, name) for name in names_used_by(function).split(_SEPARATOR))
    return f"{names}{_PYTHON}{sys.version_info.major}.{sys.version_info.minor}"


def names_in(summary: str) -> str:
    """Return a summary without its Python. The summaries of release 0.13 name none."""
    return summary.rsplit(_PYTHON, 1)[0]


def matches(summary: str, function: Callable[..., Any]) -> bool:
    """Return whether some version of Python could have made this summary of ``function``.

    Python 3.11 lists the names of a comprehension last. Up to 3.13, the keys of a dict display are missing. From 3.14
    on, ``row.state in ("paid", "sent")`` leaves the unused constant "paid" behind.
    """
    if summary.startswith("fingerprint "):
        return True
    names = names_in(summary)
    own = summary_of(function)
    is_same_python = summary.removeprefix(names) == own.removeprefix(names_in(own))
    if is_same_python or not inspect.isfunction(function):
        return names == names_in(own)
    codes = code_objects(function.__code__)
    operations = {one.opname for code in codes for one in dis.get_instructions(code)}
    listed = _words([names])
    certain = _words(word for code in codes for word in _certain_words(code, has_dict="BUILD_MAP" in operations))
    possible = _words([names_in(own), *(word for code in codes for word in _folded_strings(code))])
    if not set(certain) <= set(listed) <= set(possible):
        return False
    has_comprehension = "LOAD_FAST_AND_CLEAR" in operations
    return has_comprehension or [word for word in listed if word in certain] == certain


def _words(texts: Iterable[str]) -> list[str]:
    """Return the distinct words of some texts. A string is split like a summary, which may contain it."""
    words = (word for text in texts for word in text.split(_SEPARATOR))
    return list(dict.fromkeys(filter(None, words)))


def _certain_words(code: CodeType, *, has_dict: bool) -> list[str]:
    """Return the names and strings that every version of Python lists for this code, in their order."""
    loaded = [one.argval for one in dis.get_instructions(code) if one.opcode in dis.hasconst]
    strings = [one for one in code.co_consts if type(one) is str and one in loaded]
    return [*code.co_names] if has_dict else [*code.co_names, *strings]


def _folded_strings(code: CodeType) -> list[str]:
    """Return the strings inside the constant tuples and sets of this code."""
    values = list(code.co_consts)
    for value in values:
        if type(value) in (tuple, frozenset):
            values += value
    return [value for value in values if type(value) is str]
