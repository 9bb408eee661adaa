"""Converts stored rows, replies and timers to the plain data that a service reads from them, for a comparison.

A record loses its dropped fields, and gains the defaults that its encoding omits. No constructor runs, because one
could make two different values equal. What does not fit the declared types stays as it is, and so does a field that the
class neither has nor has dropped.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple

from replog.service.calls.methods import Method, decode_request, is_rejection
from replog.service.tables.stored_form import StoredTable
from replog.service.values.record_codecs import Record
from replog.service.values.value_codecs import ANY, Fixed, Items, Pairs, Shape, Union, pack, unpack
from replog.state_machine import StateMachine

from .stored_values import layouts_of

_MALFORMED: Final = (ValueError, TypeError, LookupError, RecursionError, OverflowError)
_GRANT: Final = ("replog.recipes.job", "Grant")
"""The record in which a queue's reply carries a job as a stored row. This layer cannot import the recipes."""


class RecordFields(dict[str, Any]):
    """The fields of a record, by their stored names.

    Attributes:
        old_defaults, new_defaults: The fields with ``Stored(default=...)`` that have that value, and those that have
            the default of the class. If the class has no constant default, any other value counts as new.
    """

    def __init__(self, fields: Mapping[str, Any]) -> None:
        super().__init__(fields)
        self.old_defaults: set[str] = set()
        self.new_defaults: set[str] = set()


class TimerCall(NamedTuple):
    """The call that a timer makes.

    Attributes:
        request: The items of the request, or its bytes if it is no call of the service.
        has_changed_fields: Whether a record among the parameters has dropped a field or changed a default. Earlier code
            may then have given the timer another name, because the name contains the arguments.
        has_dropped_value: Whether an argument has a value in a dropped field, so that this code cannot name the timer.
    """

    request: Any
    has_changed_fields: bool = False
    has_dropped_value: bool = False


class ComparableValues:
    """Decodes the values of one state machine while ``version`` is in force. Other bytes are returned as they are."""

    def __init__(self, machine: StateMachine, version: int) -> None:
        newest = next(layouts_of(machine), None)
        self._layout = newest
        self._version = version
        tables = () if newest is None else newest.at(version).tables.values()
        self._tables = {table._prefix: table for table in tables}

    def row(self, stored_key: bytes, data: bytes | None) -> Any:
        """Decode a stored value."""
        table = self._tables.get(stored_key.partition(b"/")[0] + b"/")
        if table is not None and data is not None:
            with suppress(*_MALFORMED):
                return _Reader().row(StoredTable(table), data)
        return _untyped(data)

    def reply(self, payload: bytes, data: bytes | None) -> Any:
        """Decode the reply to the command ``payload``."""
        if self._layout is not None and data is not None and not is_rejection(data):
            with suppress(*_MALFORMED):
                request = decode_request(payload)
                method = self._layout.form(request.method, self._version, request.version)
                status, plain = unpack(data)
                return status, _Reader(method.part).read(method.result, plain)
        return _untyped(data)

    def timer(self, payload: bytes) -> TimerCall:
        """Decode the payload of a timer."""
        if self._layout is not None:
            with suppress(*_MALFORMED):
                method = self._layout.timer_method(decode_request(payload), self._version)
                name, given, *rest = unpack(payload)
                reader = _Reader()
                arguments = {key: reader.read(method.parameters.get(key, ANY), one) for key, one in given.items()}
                return TimerCall((name, arguments, *rest), _takes_changed_fields(method), reader.has_dropped_value)
        return TimerCall(_untyped(payload))


def _untyped(data: bytes | None) -> Any:
    """Return MessagePack data in a tuple, so that it equals no other bytes."""
    try:
        return data and (unpack(data),)
    except _MALFORMED:
        return data


def _takes_changed_fields(method: Method) -> bool:
    return any(map(_has_changed_fields, method.parameters.values()))


def _has_changed_fields(shape: Shape) -> bool:
    records = [part for part in shape.walk() if isinstance(part, Record)]
    has_changed_default = any(field.own_default is not None for record in records for field in record.fields)
    return has_changed_default or any(record.dropped for record in records)


class _Reader:
    """Converts plain data. ``part`` is the part whose reply it is, if any."""

    def __init__(self, part: Any = None) -> None:
        self._part = part
        self.has_dropped_value = False

    def row(self, table: StoredTable, data: bytes) -> tuple[int, Any]:
        row_version, plain = unpack(data)
        return row_version, self.read(table.row_shape(row_version), plain)

    def read(self, shape: Shape, plain: Any) -> Any:
        if type(plain) not in (list, dict):
            return plain
        match shape, plain:
            case Record() as record, dict():
                return self._record(record, plain)
            case Union() as union, [str(name), value]:
                return [name, self.read(union.member(name), value)]
            case Items(), list():
                items = [self.read(shape.parts[0], item) for item in plain]
                if shape.first_class in (set, frozenset) and _has_changed_fields(shape):
                    by_encoding = {pack(item): item for item in items}  # a dropped field may have ordered them
                    return [by_encoding[encoding] for encoding in sorted(by_encoding)]
                return items
            case Fixed(), list():
                return [self.read(part, item) for part, item in zip(shape.parts, plain, strict=True)]
            case Pairs(), list():
                keys, values = shape.parts
                return [[self.read(keys, key), self.read(values, value)] for key, value in plain]
        if len(shape.parts) == 1:  # an optional type, or one that a migration converts
            return self.read(shape.parts[0], plain)
        return plain

    def _record(self, record: Record, plain: dict[str, Any]) -> RecordFields:
        for name in record.dropped & plain.keys():
            filler = record.fillers.get(name)
            self.has_dropped_value |= filler is None or filler.default != pack(plain[name])
        defaults = {field.name: unpack(field.default) for field in record.fields if field.default}
        stored = defaults | plain
        kept_names = sorted(stored.keys() - record.dropped)
        fields = RecordFields({name: self.read(record.shapes.get(name, ANY), stored[name]) for name in kept_names})
        for field in record.fields:
            if field.own_default is None:
                continue
            if field.name not in plain:
                fields.old_defaults.add(field.name)
            elif field.own_default in (b"", pack(plain[field.name])):
                fields.new_defaults.add(field.name)
        is_grant = (record.first_class.__module__, record.name) == _GRANT
        if is_grant and (jobs := getattr(self._part, "_jobs", None)) is not None:
            fields["row"] = self.row(StoredTable(jobs), plain["row"])
        return fields
