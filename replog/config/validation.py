"""Convert raw configuration values to the settings classes without type coercion, and describe what is invalid.

Each field's type and range are checked independently, so all errors in a file are reported together. A hook raises
``TypeError`` with a phrase that follows the key ("must be a whole number, not '3'"), or ``ValueError`` with a complete
sentence. ``problems`` turns these exceptions into one line each, with the origin, the key and a fix.
"""

import difflib
import functools
import sys
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final

import attrs
import cattrs
from cattrs import ClassValidationError, ForbiddenExtraKeysError
from cattrs.gen import make_dict_structure_fn, override

from replog.node.bootstrap_options import as_entries
from replog.node.interface.authorization import Role, rules_checked
from replog.node.settings import ReplicaConfig
from replog.paxos.ballot import NodeId, parse_node

from .keys import TABLES

_BOUNDS: Final = {">": "above", ">=": "at least"}

type Structure = Callable[[Any, Any], Any]


@functools.cache
def converter() -> cattrs.Converter:
    """Return a strict converter for ``ReplicaConfig``. By default, cattrs would accept "3" as 3 and 1 as true."""
    strict = cattrs.Converter(forbid_extra_keys=True)
    strict.register_structure_hook(int, _strictly(int, "a whole number"))
    strict.register_structure_hook(str, _strictly(str, 'text in quotes, like "text"'))
    strict.register_structure_hook(bool, _strictly(bool, "true or false"))
    strict.register_structure_hook(float, _number)
    strict.register_structure_hook(Path, _path)
    strict.register_structure_hook_func(lambda kind: kind == dict[NodeId, str], _members)
    strict.register_structure_hook_func(lambda kind: kind == dict[str, frozenset[Role]], _access)
    strict.register_structure_hook_func(lambda kind: kind == tuple[str, ...], lambda value, _kind: as_entries(value))
    for kind in (*TABLES.values(), ReplicaConfig):
        strict.register_structure_hook(kind, _table(strict, kind))
    return strict


def _strictly(kind: type, words: str) -> Structure:
    def structure(value: object, _kind: object) -> object:
        if type(value) is not kind:
            raise TypeError(f"the setting must be {words}, not {value!r}")
        return value

    return structure


def _number(value: object, _kind: object) -> float:
    if type(value) not in (int, float) or not abs(value) <= sys.float_info.max:  # type: ignore[arg-type]
        raise TypeError(f"the setting must be a number, not {value!r:.100}")
    return float(value)  # type: ignore[arg-type]


def _path(value: object, _kind: object) -> Path:
    if not isinstance(value, str | Path) or not str(value):
        raise TypeError(f'the setting must be a path in quotes, like "/var/lib/replog", not {value!r}')
    return Path(value)


def _members(value: object, _kind: object) -> dict[NodeId, str]:
    if not isinstance(value, Mapping):
        raise TypeError('the setting must be a table, like members = {n1 = "10.0.0.1:7101", n2 = "10.0.0.2:7101"}')
    members: dict[NodeId, str] = {}
    for name, address in value.items():
        try:
            node = parse_node(str(name))
        except ValueError:
            raise TypeError(
                f"the setting has the invalid node name {name!r}; nodes are called n1, n2 and so on"
            ) from None
        if not isinstance(address, str):
            raise TypeError(f'the setting must give {name} an address like "host:port", not {address!r}')
        if node in members:
            raise TypeError(f"the setting names n{node} twice; name each node once")
        members[node] = address
    if not members:
        raise TypeError('the setting is empty; name every node, like n1 = "10.0.0.1:7101"')
    return dict(sorted(members.items()))


def _access(value: object, _kind: object) -> dict[str, frozenset[Role]]:
    """Validate the ``[access]`` table. An empty table is rejected, because it would admit no client."""
    if not isinstance(value, Mapping) or not value:
        raise TypeError(
            'the setting must be a table that grants at least one role, like "client/shop-*" = ["read", "write"]'
        )
    return rules_checked(value)


def _table(strict: cattrs.Converter, kind: type) -> Structure:
    checked: dict[str, Any] = {
        field.name: override(struct_hook=_in_range(strict, field)) for field in attrs.fields(kind)
    }
    fields: Structure = make_dict_structure_fn(kind, strict, _cattrs_forbid_extra_keys=True, **checked)

    def structure(value: object, wanted: object) -> Any:
        if not isinstance(value, Mapping):
            raise TypeError("the setting must be a table: a [heading] followed by key = value lines")
        return fields(value, wanted)

    return structure


def _in_range(strict: cattrs.Converter, field: attrs.Attribute[Any]) -> Structure:
    """Return a structure hook that converts a field's value and then runs the field's validator on it."""

    def structure(value: object, kind: Any) -> Any:
        found = strict.structure(value, kind)
        if field.validator is not None:
            try:
                field.validator(None, field, found)
            except ValueError:
                bound = _bound(field.validator)
                if not bound:
                    raise
                raise TypeError(f"the setting must be {bound}, not {found}") from None
        return found

    return structure


def _bound(validator: Any) -> str:
    """Describe a validator's lower bound, such as "at least 1". Return "" for any other kind of validator."""
    number = getattr(validator, "validator", validator)
    words = _BOUNDS.get(getattr(number, "compare_op", ""))
    return f"{words} {number.bound}" if words else ""


_MISSING: Final = {
    "data_dir": 'data_dir is missing; name a directory that `replog init` formatted: data_dir = "/var/lib/replog".',
}


@attrs.frozen
class Problem:
    """One configuration error.

    Attributes:
        table: The table that contains the key, or "" for a top-level key.
        key: The invalid, missing or unknown key.
        text: A sentence that describes the error and names the key.
    """

    table: str
    key: str
    text: str

    def line(self, origins: Mapping[str, str], file: str) -> str:
        """Format the error, prefixed with the value's origin from ``origins``, or else with ``file``."""
        if not self.table:
            return f"{origins.get(self.key, file)}: {self.text}"
        origin = origins.get(f"{self.table}.{self.key}", file)
        return f"{origin}: [{self.table}] {self.text}"


def problems(error: BaseException, place: tuple[str, ...] = ()) -> Iterator[Problem]:
    """Yield a ``Problem`` for each failure inside a cattrs validation error.

    Args:
        error: The cattrs error, or an exception nested in it.
        place: The field names that lead to ``error``, outermost first.
    """
    match error:
        case ClassValidationError():
            noted, others = error.group_exceptions()
            for inner, note in noted:
                yield from problems(inner, (*place, note.name))
            for inner in others:
                yield from problems(inner, place)
        case ForbiddenExtraKeysError():
            for name in sorted(error.extra_fields):
                yield Problem("".join(place), name, _unknown(name, error.cl))
        case _:
            yield _of_a_field(error, place)


def _of_a_field(error: BaseException, place: tuple[str, ...]) -> Problem:
    """Convert a validation exception to a ``Problem`` that names the setting at fault.

    If the failed check spans several settings, the first word of its message is taken as the setting's key.
    """
    *tables, key = place if place and place[-1] not in TABLES else (*place, "")
    table = "".join(tables)
    complaint = str(error).removeprefix("the setting ")  # the key takes the place of these words
    match error:
        case KeyError():
            return Problem(table, key, _MISSING[key])
        case TypeError() if key:
            return Problem(table, key, f"{key} {complaint}.")
        case TypeError():
            return Problem("", table, f"[{table}] {complaint}.")
    text = str(error)
    return Problem(table, key or text.split(" ", 1)[0], text if text.endswith(".") else f"{text}.")


def _unknown(name: str, kind: type) -> str:
    """Return the message about a key that the options class ``kind`` does not have."""
    for table, other in TABLES.items():
        if name in attrs.fields_dict(other):
            return f"{name} is in the wrong place; it belongs under [{table}]."
    if kind is not ReplicaConfig and name in attrs.fields_dict(ReplicaConfig):
        return f"{name} is in the wrong place; it belongs at the top of the file, before every [table]."
    close = difflib.get_close_matches(name, attrs.fields_dict(kind), n=1)
    if close:
        return f"{name} is not a setting; did you mean {close[0]}?"
    return f"{name} is not a setting; remove it, and `replog config check` lists the valid ones."
