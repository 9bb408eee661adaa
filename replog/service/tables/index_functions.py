"""Inspects the function of an index, without calling it."""

from collections.abc import Callable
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
    except TypeError, ValueError:  # some built-in functions have no signature
        return False
    return sum(one.default is one.empty and one.kind <= one.POSITIONAL_OR_KEYWORD for one in parameters) == 2
