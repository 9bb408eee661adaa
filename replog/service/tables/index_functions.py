"""Inspects the function of an index, without calling it."""

from __future__ import annotations

import dis
import inspect
from collections.abc import Callable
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
    """Return the length of the tuples that a function always returns, or 0 unless its code shows that it does.

    The answer may differ between versions of Python, so no replicated result may depend on it.
    """
    if isinstance(function, (attrgetter, itemgetter)):
        count = len(function.__reduce__()[1])
        return count if count > 1 else 0
    if not inspect.isfunction(function):
        return 0
    lengths = {
        before.argval if before.opname == "BUILD_TUPLE" and _returns_only_it(last) else 0
        for before, last in pairwise(dis.get_instructions(function))
        if last.opname.startswith("RETURN_")
    }
    return lengths.pop() if len(lengths) == 1 else 0


def _returns_only_it(instruction: dis.Instruction) -> bool:
    """Return whether an instruction always returns the result of the one before it."""
    return instruction.opname == "RETURN_VALUE" and not instruction.is_jump_target
