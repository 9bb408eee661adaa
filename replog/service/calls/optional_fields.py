"""Lists the optional fields of the records in a command's parameters, so that a node can tell which a caller lacks.

A request leaves out a field that has its default, so the arguments alone do not show that. The list has a two-byte
checksum for each optional field. It covers the field's name and the names of its record's required fields, which stay
the same when a class is renamed or gains a field.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator, Mapping

from replog.service.values.record_codecs import Record
from replog.service.values.value_codecs import Shape


def list_optional_fields(parameters: Mapping[str, Shape]) -> bytes | None:
    """Return the list for a request, or None if the parameters contain no record."""
    return b"".join(sorted({checksum for checksum, _, _ in _fields(parameters)})) if _records(parameters) else None


def fields_not_in(parameters: Mapping[str, Shape], listed: bytes) -> list[tuple[type, str]]:
    """Return the class and name of each optional field that a caller has not ``listed``."""
    known = {listed[start : start + 2] for start in range(0, len(listed), 2)}
    return [(cls, name) for checksum, cls, name in _fields(parameters) if checksum not in known]


def _records(parameters: Mapping[str, Shape]) -> list[Record]:
    return [part for shape in parameters.values() for part in shape.walk() if isinstance(part, Record)]


def _fields(parameters: Mapping[str, Shape]) -> Iterator[tuple[bytes, type, str]]:
    for record in _records(parameters):
        required = sorted(field.name for field in record.fields if field.is_required)
        for field in record.fields:
            if not field.is_required:
                checksum = zlib.crc32(" ".join([*required, field.name]).encode()) & 0xFFFF
                yield checksum.to_bytes(2), record.classes[0], field.name
