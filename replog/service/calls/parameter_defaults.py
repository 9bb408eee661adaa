"""Replaces the two kinds of default that a command or query must not get as Python would pass them.

- A ``set``, also inside another value, iterates in the order of hashes, which differs between replicas. The method gets
  an ordered copy, as it does for a set that the caller passes.
- ``pydantic.Field(5, gt=0)`` describes the default, and is not the default itself. The method gets 5.

The replacement wraps the function, so it also applies to a timer and to a direct call from another method. Below
cluster version 12 the function's own defaults apply.
"""

import copy
import functools
import sys
from collections.abc import Callable
from typing import Any, NoReturn

from replog.service.values.codec_rules import has_rules_of_version_12
from replog.service.values.lazy_annotations import signature_of
from replog.service.values.ordered_sets import ORDERED
from replog.service.values.record_kinds import has_constant_default, is_field_info, mutable_ids, nested_values


def with_usable_defaults(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return a wrapper that passes the replaced defaults, or ``function`` itself if it has none of those."""
    parameters = list(signature_of(function).parameters.values())
    replaced = [
        (sys.maxsize if one.kind is one.KEYWORD_ONLY else position, one, _supplier(function, one.name, one.default))
        for position, one in enumerate(parameters)
        if is_field_info(one.default) or any(type(value) in ORDERED for value in nested_values(one.default))
    ]
    if not replaced:
        return function

    @functools.wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        for position, one, supply in replaced if has_rules_of_version_12() else ():
            if one.kind is one.POSITIONAL_ONLY:
                args += tuple(skipped.default for skipped in parameters[len(args) : position + 1])
            if position < len(args):
                if args[position] is one.default:
                    args = (*args[:position], supply(), *args[position + 1 :])
            elif kwargs.get(one.name, one.default) is one.default:
                kwargs[one.name] = supply()
        return function(*args, **kwargs)

    if getattr(function, "__annotate__", None) is None:  # `wraps` omits assigned annotations
        wrapper.__annotations__ = getattr(function, "__annotations__", {})
    return wrapper


def as_written(function: Any) -> Any:
    """Return a function without the wrapper of ``with_usable_defaults``, for a tool that reads its bytecode."""
    return function.__wrapped__ if function.__globals__ is globals() else function


def _supplier(function: Callable[..., Any], name: str, default: Any) -> Callable[[], Any]:
    """Return a function that returns the replaced default, or raises ``TypeError`` if only a caller can supply it."""
    if is_field_info(default):
        if not has_constant_default(default):
            reason = "has no default" if default.is_required() else "has a default factory, which replicas cannot run"

            def refuse() -> NoReturn:
                raise TypeError(f"{function.__qualname__} needs the argument {name}, whose Field {reason}")

            return refuse
        default = default.get_default(call_default_factory=True)
    value = _with_ordered_sets(default, {})
    return functools.partial(copy.deepcopy, value) if any(mutable_ids(value)) else lambda: value


def _with_ordered_sets(value: Any, memo: dict[int, Any]) -> Any:
    """Return a deep copy of a value in which each set is an ordered one. ``memo`` is that of ``copy.deepcopy``."""
    for one in nested_values(value):
        if type(one) in ORDERED and id(one) not in memo:
            ordered_class = ORDERED[type(one)]
            memo[id(one)] = ordered_class(_with_ordered_sets(item, memo) for item in one)
    return copy.deepcopy(value, memo)
