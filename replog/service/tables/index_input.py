"""Decodes only those fields of a newly written row that its index functions read.

An index function must get the row as it will be read back, so that a later write finds its entries again. The assigned
row can differ: it may have an int for a float, or a time zone where only the offset is stored. But
``lambda order: (order.customer, order.placed)`` cannot tell whether the order's lines were decoded.

This changes no result. If a function uses its row in any other way, the table decodes the whole row.
"""

import dis
from collections.abc import Callable
from functools import lru_cache
from itertools import pairwise
from types import FunctionType
from typing import Any, Final, TypedDict

import msgspec

from replog.service.values.record_codecs import Record
from replog.service.values.value_codecs import Shape

from .index import Index
from .row_contents import is_fully_listed

type _Decode = Callable[[bytes], Any]

WHOLE_ROW: Final = "*"
"""Stands for any use of a row other than reading one attribute."""
_READERS_OF_LOCALS: Final = ("locals", "vars", "eval", "exec", "f_locals", "super")
"""With these, a function reaches its argument without naming it."""


@lru_cache(maxsize=1024)
def index_input_decoders(layout: Any) -> dict[tuple[str, Shape], _Decode | None]:
    """Return the decoder for the indexes of each table of a ``Layout``, by the table's name and the shape of its rows.

    A service calls this when it is created. Otherwise a replica's first write would need more stack than later ones.
    """
    return {
        (name, table._codec.row): _decoder(table._codec.row, layout.by_table[name])
        for name, table in layout.tables.items()
    }


def _decoder(row: Shape, indexes: list[Index[Any, Any, Any]]) -> _Decode | None:
    """Return a function that makes the input of these indexes from a stored row, or None if they need whole rows."""
    if not isinstance(row, Record) or not is_fully_listed(row):  # decoding another type can fail, which must show
        return None
    row_class: Any = row.classes[0]
    if row_class.__getattribute__ is not object.__getattribute__:  # reading one field may then read others
        return None
    names = set()
    for index in indexes:
        names |= attributes_read(index._value_of, 1 if index._takes_key else 0)
    stored_names = {field.name for field in row.fields if field.attribute in names}
    return _partial_decoder(row, stored_names) if len(stored_names) == len(names) else None


def _partial_decoder(row: Record, names: set[str]) -> _Decode:
    """Return a function that decodes the named fields of a stored row, and skips the others.

    It must read the bytes. The strings of the assigned row itself could pass a test with ``is`` that decoded ones fail.
    """
    fields = TypedDict("fields", dict.fromkeys(names, Any), total=False)  # type: ignore[misc]
    unpack_fields = msgspec.msgpack.Decoder(tuple[int, fields]).decode
    structure = row.partial_structure(names)
    return lambda data: structure(unpack_fields(data)[1])


def attributes_read(function: Callable[..., Any], position: int) -> set[str]:
    """Return the attributes that a function reads from one positional argument, with ``WHOLE_ROW`` for other uses."""
    if type(function) is not FunctionType or position >= function.__code__.co_argcount:
        return {WHOLE_ROW}
    row = function.__code__.co_varnames[position]
    names = set()
    for instruction, following in pairwise(dis.get_instructions(function)):
        match instruction.argval:
            case str(name) if name == row and following.opname == "LOAD_ATTR":
                names.add(following.argval)
            case str(name) if name in (row, *_READERS_OF_LOCALS):
                names.add(WHOLE_ROW)
            case tuple(variables) if row in variables:  # one instruction can load two
                names.add(WHOLE_ROW)
    return names
