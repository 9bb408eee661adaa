"""Adapts to Python's lazy evaluation of annotations (PEP 649) and of imports (PEP 810).

An annotation is evaluated in the scope of the finished class. The author of ``def list(self) -> list[str]`` means the
built-in class, but the annotation sees the method. So does ``due: date`` see the default of a later field ``date``. All
annotations in a class look names up in one dict, through the closure cell ``__classdict__``. This module puts a copy
without such attributes there.
"""

import builtins
import inspect
import typing
from annotationlib import Format
from collections import ChainMap
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from types import CellType, FunctionType, LazyImportType, ModuleType
from typing import Any, Final

# An annotation may name a class that the module defines further down.
signature_of = partial(inspect.signature, annotation_format=Format.FORWARDREF)
annotations_of = partial(inspect.get_annotations, format=Format.FORWARDREF)

_TYPE_CLASSES: Final = (type, ModuleType, typing.TypeAliasType, typing.NewType, typing.TypeVar)


def annotating_class(cls: type, name: str) -> type:
    """Return the first class in the MRO of ``cls`` whose body annotates ``name``, or ``cls`` if there is none."""
    return next((owner for owner in cls.__mro__ if name in annotations_of(owner)), cls)


def resolved(value: Any) -> Any:
    """Return what a lazy import stands for. Return any other value, and an import that fails, unchanged.

    Python resolves such an import when code uses its name, but not when code reads the dict of a module.
    """
    if type(value) is LazyImportType:
        with suppress(Exception):  # a client need not have every library of its service
            return value.resolve()
    return value


def unhide_types(cls: type) -> None:
    """Make the annotations of ``cls`` and its bases skip the attributes that hide a type of the same name."""
    for owner in cls.__mro__:
        annotated: list[Any] = [owner, *filter(inspect.isfunction, vars(owner).values())]
        annotated = [one for one in annotated if inspect.isfunction(getattr(one, "__annotate__", None))]
        scopes = [*_class_scopes(one.__annotate__) for one in annotated]
        were_hidden = [_filter_scope(*scope) for scope in scopes]
        if any(were_hidden):
            for one in annotated:
                one.__annotate__ = one.__annotate__  # drops the annotations that a decorator has made Python cache


def _class_scopes(annotate: FunctionType) -> Iterator[tuple[CellType, ChainMap[str, Any]]]:
    """Yield the cell with the class's names that an ``__annotate__`` function reads, with the names outside the class.

    The function of a ``NamedTuple`` only calls the one that the compiler has made.
    """
    cells = dict(zip(annotate.__code__.co_freevars, annotate.__closure__ or (), strict=True))
    variables = {name: _content(cell) for name, cell in cells.items()}
    if "__classdict__" in cells:
        yield cells["__classdict__"], ChainMap(variables, annotate.__globals__, vars(builtins))
    for inner in filter(inspect.isfunction, variables.values()):
        if inner.__code__.co_name == "__annotate__":
            yield from _class_scopes(inner)


def _content(cell: CellType) -> Any:
    try:
        return cell.cell_contents
    except ValueError:  # a local class that is defined further down
        return object


def _filter_scope(cell: CellType, outer: ChainMap[str, Any]) -> bool:
    """Remove the hiding attributes from a class's names, and return whether there were any."""
    declared = cell.cell_contents
    hiding = [name for name, value in declared.items() if name in outer and _hides(value, outer[name])]
    if hiding:
        cell.cell_contents = {name: value for name, value in declared.items() if name not in hiding}
    return bool(hiding)


def _hides(attribute: object, outer: object) -> bool:
    """Return whether an annotation means ``outer``, although its class has an attribute of the same name."""
    if _is_type(attribute):
        return False
    is_ours = any(base.__module__.startswith("replog.") for base in type(attribute).__mro__)  # a table, index or part
    return is_ours or hasattr(type(attribute), "__get__") or _is_type(resolved(outer))


def _is_type(value: object) -> bool:
    """Return whether a value is a type, or a module that may have types."""
    return issubclass(type(value), _TYPE_CLASSES) or typing.get_origin(value) is not None
