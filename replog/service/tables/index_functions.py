"""Inspects the function of an index, without calling it."""

import inspect
from collections.abc import Callable
from operator import attrgetter, itemgetter
from typing import Any

from replog.service.values.code_objects import code_objects
from replog.service.values.lazy_annotations import signature_of


def names_used_by(function: Callable[..., Any]) -> list[str]:
    """Return the names and strings of a function, or the name of a built-in one."""
    if isinstance(function, (attrgetter, itemgetter)):
        return list(map(str, function.__reduce__()[1]))
    if not inspect.isfunction(function):
        return [str(getattr(function, "__name__", type(function).__name__))]
    names = []
    for code in code_objects(function.__code__):
        names += [*code.co_names, *(one for one in code.co_consts if type(one) is str and one != function.__doc__)]
    return names


def takes_key(function: Callable[..., Any]) -> bool:
    """Return whether a function has two required positional parameters, which get the key and the row.

    A decorated function counts with the parameters of its wrapper, which may supply an argument itself.
    """
    if isinstance(function, staticmethod):  # as the body of its class sees it
        function = function.__func__
    try:
        parameters = signature_of(function, follow_wrapped=False).parameters.values()
    except TypeError, ValueError:  # some built-in functions have no signature
        return False
    return sum(one.default is one.empty and one.kind <= one.POSITIONAL_OR_KEYWORD for one in parameters) == 2
