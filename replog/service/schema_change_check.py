"""Detects, when a node starts, a code change that would reinterpret the stored rows.

A node stores a description of its code's tables beside the state, outside the digest, and compares the next code with
it. Snapshots and backups carry the description along. It is a flat list of *facts* per table, such as ``row.price`` is
``int``. New code must keep every fact, and may add only those that old rows satisfy: a field with a default, a member
of an enum or union, or a whole table. A rollback may remove such an addition again, as long as no row uses it.
"""

from __future__ import annotations

import enum
from collections.abc import Iterator
from itertools import islice
from typing import Any, Final, NamedTuple

import msgspec

from replog.errors import SchemaChanged

from . import keys, value_codecs
from .class_members import Layout
from .context import Frame
from .record_codecs import Record
from .value_codecs import Shape

_ROW_VERSION: Final = "the row version"
_POSITION: Final = "'s position"
_FLAGS: Final = "a set of flags"
_REMOVED: Final = "was removed"
_ADDED_FIELDS: Final = "_replog_added_fields"
"""The attribute in which a row class of replog lists the fields that an earlier release lacks. They always count as
additions, so that a node can go back to that release even if it has never run it."""
SAMPLED_ROWS: Final = 16
"""How many rows of a table are looked up in its indexes, to notice a changed index function."""


class Fact(NamedTuple):
    text: str
    required_by: str = ""
    """The path of the fact that this one cannot be added to, as a field without a default cannot be added to a row."""
    is_addition: bool = False
    """Whether a deploy added the fact without a new version."""


Schema = dict[str, dict[str, Fact]]
"""The facts by table and path."""


def describe(layout: Layout, described: bytes | None = None) -> bytes:
    """Return the key and row types of a service's tables as JSON, for each service version at which they change.

    ``described`` is the result for the code that last ran on this state. Facts that it lacks are marked as additions.
    """
    schemas = {version: _schema(layout.at(version), version) for version in _steps(layout)}
    for version, stored in _decode(described or b"{}").items():
        for name, before in stored.items():
            facts = schemas.get(version, {}).get(name, {})
            for path, fact in facts.items():
                is_new = path not in before or before[path].is_addition
                # A flag is stored as a bit, which still decodes after the flag is gone.
                is_flag = facts.get(path.partition(" == ")[0], fact).text == _FLAGS and " == " in path
                if is_new and path.startswith(("key", "row")) and not is_flag:
                    facts[path] = fact._replace(is_addition=True)
    return msgspec.json.encode(schemas)


def _decode(described: bytes) -> dict[int, Schema]:
    return msgspec.json.decode(described, type=dict[int, Schema])


def _steps(layout: Layout) -> list[int]:
    steps = {1, *(index._since for index in layout.indexes)}
    steps |= {migration.to for table in layout.tables.values() for migration in table._migrations}
    if layout.previous is not None:
        steps |= {layout.previous.version + 1, *_steps(layout.previous)}
    return sorted(steps)


def _schema(layout: Layout, version: int) -> Schema:
    schema = {}
    for name, table in layout.tables.items():
        facts = schema[name] = dict(_facts(table._codec.key, "key", ()))
        facts |= _facts(table._row_shape(version), "row", ())
        facts[_ROW_VERSION] = Fact(str(table._row_version_at(version)))
        for index in layout.indexes_of(table, version):
            facts[f"the index {index.name}"] = Fact("unique" if index._is_unique else "not unique", "row")
        for migration in table._migrations:
            if layout.oldest < migration.to <= version:
                facts[f"the migration to version {migration.to}"] = Fact("declared", "row")
    return schema


def _facts(shape: Shape, path: str, outer: tuple[Shape, ...]) -> Iterator[tuple[str, Fact]]:
    """Describe a key or row type for the stored schema: yield a path and a description of it and each nested type.

    ``path`` locates the type, as in ``row.owner``. ``outer`` holds the enclosing types, to detect recursion.
    """
    inner = (*outer, shape)
    if shape in outer:
        yield path, Fact(f"the type {len(outer) - outer.index(shape)} levels up")
    elif isinstance(shape, Record) and not path.startswith("key"):
        yield path, Fact("a record")
        for field in shape.fields:
            (at, own), *rest = _facts(field.shape, f"{path}.{field.name}", inner)
            default = f" with the default {_unpack_default(field.default)!a}" if field.default else ""
            is_addition = field.name in getattr(shape.classes[0], _ADDED_FIELDS, ())
            yield at, Fact(own.text + default, path if field.is_required else "", is_addition)
            yield from ((below, fact._replace(is_addition=True) if is_addition else fact) for below, fact in rest)
    elif isinstance(shape, value_codecs.Choice):
        yield path, Fact(_FLAGS if isinstance(shape, value_codecs.Bits) else "a choice")
        for value in shape.values:
            name, content = (value.name, value.value) if isinstance(value, enum.Enum) else (value, value)
            yield f"{path} == {name!a}", Fact(ascii(content) if _is_described(content, path) else "a member")
    elif isinstance(shape, value_codecs.Union):
        yield path, Fact("a union")
        for member in shape.parts:
            yield from _facts(member, f"{path}({member.name})", inner)
    else:
        is_tuple = isinstance(shape, (value_codecs.Fixed, Record))  # in a key, a named tuple is stored by position
        kind = "optional" if isinstance(shape, value_codecs.Nullable) else shape.name.partition("[")[0]
        yield path, Fact(f"a tuple of {len(shape.parts)}" if is_tuple else kind)
        for position, part in enumerate(shape.parts):
            yield from _facts(part, f"{path}[{position}]", inner)
        for position, field in enumerate(shape.fields if isinstance(shape, Record) else ()):
            yield f"{path}.{field.name}{_POSITION}", Fact(str(position))


def _unpack_default(packed: bytes) -> Any:
    """Decode a default into values whose ``repr`` is the same in every process."""
    return msgspec.msgpack.decode(packed, ext_hook=lambda _code, data: int.from_bytes(data, signed=True))


def _is_described(value: object, path: str) -> bool:
    """Return whether the schema includes the value of an enum member. A key stores the value, and a row the name."""
    try:
        return isinstance(value, (int, str)) or (path.startswith("key") and bool(keys.encode(value)))
    except (TypeError, ValueError):
        return False


def is_extension(old: Shape, new: Shape) -> bool:
    """Return whether ``new`` equals ``old``, except for added fields with defaults and members of enums and unions."""
    return not any(_table_differences(dict(_facts(old, "value", ())), dict(_facts(new, "value", ())), oldest=1))


def _wrong_old(layout: Layout, name: str, version: int) -> str:
    """Return advice to correct the ``old=`` argument of the first migration of table ``name`` after ``version``.

    That argument must be the row type stored at ``version``. Returns "" if the table has no such migration.
    """
    table = layout.tables[name]
    to = next((migration.to for migration in table._migrations if migration.to > version), None)
    declaration = f"{name}.migrate(to={to}, old={table._row_shape(version).name})"
    return "" if to is None else f"old= in {declaration} must be the row type that version {version} stores"


def check_steps(layout: Layout) -> None:
    """Check that a service class can read the rows of the class that it names with the keyword ``previous=``.

    That class is the code of the earlier version. It runs until the new version is activated, so it wrote the rows.

    Raises:
        TypeError: A table has another key type, or another row type and no migration from the earlier one.
    """
    if layout.previous is None:
        return
    version = layout.previous.version
    before, after = _schema(layout.previous, version), _schema(layout, version)
    for name in before.keys() & after.keys():
        for path, problem in _table_differences(before[name], after[name], layout.oldest):
            if path.startswith(("key", "row")):
                advice = f"{name}.migrate(to={version + 1}, ...)" if path.startswith("row") else "a new table"
                cause = _wrong_old(layout, name, version) if path.startswith("row") else ""
                raise TypeError(
                    f"{layout.cls.__name__} cannot read the rows of {layout.previous.cls.__name__}: in the table "
                    f"{name}, {path} {problem}{f'; {cause}' if cause else f'. Declare {advice}'}"
                )


def check(frame: Frame, layout: Layout, described: bytes) -> None:
    """Raise ``SchemaChanged`` if the service's tables or indexes no longer match the stored rows.

    ``described`` is the schema that was saved by the code that last ran on this state.
    """
    schemas = _decode(described)
    stored = schemas[max(version for version in schemas if version <= frame.version)]
    problems = list(_differences(frame, stored, layout)) or [(problem, "") for problem in _stale_indexes(frame)]
    if problems:
        name, new = layout.cls.__name__, max(frame.version + 1, layout.version)
        general = (
            f"Go back to the earlier code, or declare the change: class {name}(replog.Service, version={new}) "
            f"with table.migrate(to={new}, ...) for a changed row, index(..., since={new}) for a new index, or "
            "previous=OldClass for a changed or removed index or table."
        )
        advice = dict.fromkeys(f"The cause: {cause}." if cause else general for _, cause in problems)
        raise SchemaChanged(
            f"{name} does not match the stored rows of version {frame.version}: "
            f"{'; '.join(problem for problem, _ in problems)}. No row was changed. {' '.join(advice)}"
        )


def _differences(frame: Frame, stored: Schema, layout: Layout) -> Iterator[tuple[str, str]]:
    """Yield a message for each incompatible difference between the ``stored`` schema and the code's tables.

    Each message comes with its probable cause, or "" if that is unknown.
    """
    wanted = _schema(frame.layout, frame.version)
    for name, before in stored.items():
        if name not in wanted:
            if any(frame.state.scan(keys.stored_prefix(f"{name}/"))):  # an unused table can go, as in a rollback
                yield f"the table {name} was removed", ""
            continue
        reported: list[str] = []
        differences = list(_table_differences(before, wanted[name], layout.oldest))
        is_undoing = all(problem == _REMOVED and before[path].is_addition for path, problem in differences)
        if (
            differences
            and is_undoing
            and wanted[name].keys() < before.keys()
            and _rows_fit(frame, frame.layout.tables[name])
        ):
            continue
        for path, problem in differences:
            if not any(path.startswith((f"{one}.", f"{one}[", f"{one}(", f"{one} ")) for one in reported):
                reported.append(path)
                cause = _wrong_old(frame.layout, name, frame.version) if path.startswith("row") else ""
                if path == _ROW_VERSION and int(wanted[name][path].text) < int(before[path].text):
                    cause = f"without its migrate line, {name} needs Table[...](row_version={before[path].text})"
                yield f"in the table {name}, {path} {problem}", cause


def _rows_fit(frame: Frame, table: Any) -> bool:
    """Return whether the table's types can represent every stored key and row. This reads the whole table."""
    try:
        return all(
            table._stored_key(table._key_of(key)) == key
            and table._encode_row(table._decode_row(row), frame.version) == row
            for key, row in frame.state.scan(table._prefix)
        )
    except (LookupError, TypeError, ValueError):
        return False


def _table_differences(before: dict[str, Fact], after: dict[str, Fact], oldest: int) -> Iterator[tuple[str, str]]:
    for path, fact in before.items():
        if path not in after:
            is_finished = path.startswith("the migration") and int(path.rpartition(" ")[2]) <= oldest
            if not (is_finished or path.endswith(_POSITION)):  # a key's field can be renamed
                yield path, _REMOVED
        elif after[path].text != fact.text:
            yield path, f"was {fact.text} and is now {after[path].text}"
        elif after[path].required_by and not fact.required_by:
            yield path, "was optional and is now required"
    for path, fact in after.items():
        if path not in before and fact.required_by in before:
            yield path, "is new" if path.startswith("the ") else "is new and has no constant default"


def _stale_indexes(frame: Frame) -> Iterator[str]:
    layout: Layout = frame.layout
    for index in layout.indexes:
        table: Any = layout.tables[index._table.name]
        rows = islice(frame.state.scan(table._prefix), SAMPLED_ROWS) if index._source(frame) == b"" else ()
        entries = (index._entry(key[len(table._prefix) :], table._decode_row(data)) for key, data in rows)
        if any(frame.state.get(entry) is None for entry in entries):
            yield f"the index {index.name} computes other values than it has stored"
