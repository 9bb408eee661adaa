"""Adapts to Python's lazy evaluation of annotations, which happens in the scope of the finished class (PEP 649).

The author of ``def list(self) -> list[str]`` means the built-in class, but the annotation sees the method. All
annotations in a class look names up in one dict, through the closure cell ``__classdict__``. This module puts a copy
without such members there.
"""

from __future__ import annotations

import builtins
import inspect
from annotationlib import Format
from collections.abc import Callable
from functools import partial

# An annotation may name a class that the module defines further down.
signature_of = partial(inspect.signature, annotation_format=Format.FORWARDREF)
annotations_of = partial(inspect.get_annotations, format=Format.FORWARDREF)


def unhide_types(cls: type) -> None:
    """Make the annotations of ``cls`` and its bases skip the methods and tables that hide an outer name."""
    for owner in cls.__mro__:
        members = vars(owner)
        functions = (getattr(member, "__annotate__", None) for member in members.values() if inspect.isfunction(member))
        for annotate in (members.get("__annotate_func__"), *functions):
            if inspect.isfunction(annotate) and "__classdict__" in annotate.__code__.co_freevars:
                _filter_scope(annotate)


def _filter_scope(annotate: Callable[[int], object]) -> None:
    code = annotate.__code__
    cell = (annotate.__closure__ or ())[code.co_freevars.index("__classdict__")]
    outer = (code.co_freevars, annotate.__globals__, vars(builtins))
    declared = cell.cell_contents.items()
    hiding = [name for name, one in declared if _is_member(one) and any(name in scope for scope in outer)]
    if hiding:
        cell.cell_contents = {name: one for name, one in cell.cell_contents.items() if name not in hiding}


def _is_member(value: object) -> bool:
    """Return whether a class attribute is a method, a descriptor, a table, an index or a part."""
    is_ours = any(base.__module__.startswith("replog.") for base in type(value).__mro__)
    return not isinstance(value, type) and (is_ours or hasattr(type(value), "__get__"))
