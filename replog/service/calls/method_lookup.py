"""Finds the codec of a method that a caller names. Clients import only this module, which keeps their start fast."""

from types import MethodType
from typing import Any, Final

lazy from .methods import Method

METHOD_ATTRIBUTE: Final = "_replog_method"
"""The attribute of a service's function that holds its ``Method``."""


def method_of(target: Any) -> Method:
    """Return the ``Method`` of ``Service.method``, ``self.method`` or ``Service.part.method``.

    Raises:
        TypeError: ``target`` is not a command or query of a service.
    """
    method: Method | None = getattr(target, METHOD_ATTRIBUTE, None)
    if type(target) is MethodType and (of_part := getattr(target.__self__, "_replog_methods", None)):
        method = of_part.get(target.__func__)
    if method is None:
        raise TypeError(
            f"{getattr(target, '__qualname__', repr(target)):.100} is not a command or query of a service; pass a "
            "method marked with @replog.command or @replog.query, as in Flags.set, or App.locks.release for a part"
        )
    return method
