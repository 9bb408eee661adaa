"""Inspects the function of an index, without calling it."""

from __future__ import annotations

import dis
import inspect
from collections.abc import Callable, Iterator
from itertools import pairwise
from operator import attrgetter, itemgetter
from typing import Any

from replog.service.values.lazy_annotations import signature_of


def takes_key(function: Callable[..., Any]) -> bool:
    """Return whether a function has two required positional parameters, which get the key and the row.

    A decorated function counts with the parameters of its wrapper, which may supply an argument itself.
    """
    if isinstance(function, staticmethod):  # as the body of its class sees it
        function = function.__func__
    try:
        parameters = signature_of(function, follow_wrapped=False).parameters.values()
    except (TypeError, ValueError):  # some built-in functions have no signature
        return False
    return sum(one.default is one.empty and one.kind <= one.POSITIONAL_OR_KEYWORD for one in parameters) == 2


def tuple_length(function: Callable[..., Any]) -> int:
    """Return the length of the tuples that a function returns, or 0 unless its code shows one length. None is ignored.

    A command's result depends on the answer, so it must be the same on every version of Python. It therefore follows
    jumps, and does not depend on how the compiler has arranged the branches.
    """
    if isinstance(function, (attrgetter, itemgetter)):
        count = len(function.__reduce__()[1])
        return count if count > 1 else 0
    if not inspect.isfunction(function):
        return 0
    lengths = {
        result.argval if result.opname == "BUILD_TUPLE" else 0
        for result in _results(list(dis.get_instructions(function)))
        if not ("_CONST" in result.opname and result.argval is None)
    }
    return lengths.pop() if len(lengths) == 1 else 0


def _results(code: list[dis.Instruction]) -> Iterator[dis.Instruction]:
    """Yield each instruction after which the function may return without computing anything more."""
    exits = {one.offset for one in code if one.opname == "RETURN_VALUE"}
    for one in reversed(code):
        if one.opname == "JUMP_FORWARD" and one.argval in exits:
            exits.add(one.offset)
    for one, following in pairwise([*code, code[0]]):
        target = one.argval if one.opcode in dis.hasjrel else None
        is_last = one.opname == "RETURN_CONST" or following.offset in exits or target in exits
        if is_last and one.offset not in exits:
            yield one
