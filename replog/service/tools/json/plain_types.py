"""Describes the types that a tool can convert without the service's classes, and builds their codecs again.

A *plain* type is a scalar without constraints, or an optional value, a list or a dict of plain types. Its description
is the scalar's name, or a list such as ``["dict", "str", "int"]``.
"""

from typing import Any, Final

from replog.service.values.value_codecs import SCALARS, Items, Nullable, Pairs, Shape

_SCALARS: Final = {cls.__name__: shape for cls, shape in SCALARS.items()}
_NAMES: Final = {id(shape): name for name, shape in _SCALARS.items()}
"""By identity, because a scalar with constraints is a copy."""
_CONTAINERS: Final[dict[type, str]] = {Nullable: "optional", Items: "list", Pairs: "dict"}


def describe_plain(shape: Shape) -> Any:
    """Return the description of a type, or None if it is not plain."""
    if (kind := _CONTAINERS.get(type(shape))) is None:
        return _NAMES.get(id(shape))
    if shape.constraints or shape.alternatives or (kind == "list" and shape.classes not in ((list,), (tuple,))):
        return None
    parts = list(map(describe_plain, shape.parts))
    return None if None in parts else [kind, *parts]


def plain_shape(description: Any) -> Shape:
    """Return the codec of a described type. Raise ``LookupError`` for a type that a later release has added."""
    match description:
        case ["optional", inner]:
            return Nullable(plain_shape(inner))
        case ["list", item]:
            return Items(list, plain_shape(item), list)
        case ["dict", key, value]:
            return Pairs(plain_shape(key), plain_shape(value))
    return _SCALARS[str(description)]
