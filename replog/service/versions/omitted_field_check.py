"""Fails a command that would reset a field which a caller without classes has left out of its JSON.

An HTTP caller that does not know ``User.is_blocked`` saves a user's new address, and the field gets its default. But
such a caller also leaves out fields that it knows and does not need. So this check is narrower than
``lost_field_check``: it looks only at a row that an argument replaces, and at no item of a list or dict in that row.
"""

from collections.abc import Mapping
from typing import Any

from replog.service.calls.methods import Method
from replog.service.calls.optional_fields import fields_not_in, maps_in, may_be_record
from replog.service.values.record_codecs import Record, records_in
from replog.service.values.value_codecs import Shape, Union, pack, unpack


class OmittedField(TypeError):
    """The name of this class is frozen. A failure has no code, so the gateway recognises it by that name."""


class OmittedFieldCheck:
    """Compares the rows that one command has overwritten. ``named`` lists the optional fields that its caller sent."""

    def __init__(self, method: Method, arguments: Mapping[str, Any], named: bytes) -> None:
        self._method = method
        self._omitted = set(fields_not_in(method.parameters, named))
        maps = maps_in(arguments.values())
        records = records_in(*method.parameters.values())
        self._sent = {record.classes[0]: _sent_values(record, maps) for record in records}
        """For each record class of the parameters, the packed values of the fields that all its arguments have."""

    def check(self, table_name: str, shape: Shape, old: Any, new: Any) -> None:
        """Raise ``OmittedField`` if an argument has replaced a row and reset a field. The rows are plain data."""
        if field := self._reset_field(shape, old, new, is_in_argument=False):
            raise OmittedField(
                f"{self._method.name} would overwrite a row of the table {table_name} and reset {field}, which the "
                "call leaves out. Send that field, with its present value or a new one"
            )

    def _reset_field(self, shape: Shape, old: Any, new: Any, *, is_in_argument: bool) -> str:
        """Return the name of an omitted field that ``old`` stores and ``new`` does not, or ""."""
        shape = shape.present
        match shape, old, new:
            case Union() as union, [old_member, old_value], [member, value] if member == old_member:
                shape = union.member(member)
                old = old_value
                new = value
        if not (isinstance(shape, Record) and type(old) is type(new) is dict):
            return ""
        cls = shape.classes[0]
        is_in_argument = is_in_argument or self._is_argument(cls, old, new)
        if not is_in_argument and not cls.__module__.startswith("replog."):  # a recipe's row wraps the caller's value
            return ""
        for field in shape.fields:
            if field.has_own_default_in(old):
                continue
            if is_in_argument and field.has_own_default_in(new) and (cls, field.name) in self._omitted:
                return f"{shape.name}.{field.name}"
            before, after = (one.get(field.name, unpack(field.default or pack(None))) for one in (old, new))
            if inner := self._reset_field(field.shape, before, after, is_in_argument=is_in_argument):
                return inner
        return ""

    def _is_argument(self, cls: type, old: dict[str, Any], new: dict[str, Any]) -> bool:
        """Return whether an argument has replaced a record. It has not if the record keeps a value that none has.

        Suppose that ``add_address`` gets the street "High St", and also clears ``is_main`` in the row of "Low St". That
        row keeps its street, so the command has edited it, and has reset the field on purpose.
        """
        if (sent := self._sent.get(cls)) is None:
            return False
        shared = sent.keys() & old.keys() & new.keys()
        kept = (name for name in shared if new[name] == old[name])
        return all(pack(new[name]) in sent[name] for name in kept)


def _sent_values(record: Record, maps: list[dict[str, Any]]) -> Mapping[str, set[bytes]] | None:
    """Return the packed values of the fields that every such record in ``maps`` has, or None if there is no record."""
    records = [one for one in maps if may_be_record(one, record)]
    if not records:
        return None
    shared = set(records[0]).intersection(*records)
    return {name: {pack(one[name]) for one in records} for name in shared}
