"""Detects a command that changes a list, set or dict inside a row and does not store the change.

A table holds encoded rows, so such a change would be lost silently. A command's ``Frame`` therefore keeps a *loan* for
each mutable row that the command has read or assigned: the table, the row object and the bytes that it stood for.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from .annotations import field_names, is_record
from .context import Frame


def check_loans(frame: Frame) -> None:
    """Raise ``TypeError`` if the command changed a row in place and did not store it."""
    for stored_key, loans in frame.loans.items():
        for table, row, data in loans:
            if _is_changed(frame, table, row, data):
                raise _lost_change(table, stored_key)


def check_overwrite(frame: Frame, stored_key: bytes, new_row: object) -> None:
    """Raise ``TypeError`` if assigning ``new_row`` would lose a change to an earlier copy of the row.

    The new row may derive from the latest copy in any way. From an earlier copy it must share a container.
    """
    for table, row, data in frame.loans.get(stored_key, ())[:-1]:
        if _is_changed(frame, table, row, data) and set(_container_ids(row)).isdisjoint(_container_ids(new_row)):
            raise _lost_change(table, stored_key)


def _is_changed(frame: Frame, table: Any, row: object, data: bytes) -> bool:
    encoded = table._encode_row(row, frame.version)
    # A row that awaits its migration is stored in an older encoding.
    return bool(encoded != data and encoded != table._encode_row(table._decode_row(data), frame.version))


def _container_ids(value: Any) -> Iterator[int]:
    """Yield the identity of each list, set and dict in a value."""
    if isinstance(value, (list, set, dict)):
        yield id(value)
    if isinstance(value, (list, tuple, dict)):
        items = value.values() if isinstance(value, dict) else value
    else:
        items = [getattr(value, name) for name in field_names(type(value))] if is_record(type(value)) else ()
    for item in items:
        yield from _container_ids(item)


def _lost_change(table: Any, stored_key: bytes) -> TypeError:
    return TypeError(
        f"the command changed {table.name}[{table._key_of(stored_key)!r}] in place, which stores nothing; "
        "assign the changed row to the table, or change a copy"
    )
