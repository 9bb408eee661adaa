"""Fails a command that would erase data which its caller cannot see.

A client with an earlier record class reads a row, changes it and sends it back. The fields that its class lacks arrive
with their defaults. So after such a client's command, the node compares the written rows with the stored ones:

- A field with a default can be added without a version. A request therefore lists the caller's optional fields, and
  the command fails if it resets a field that is not in that list.
- A migration can add a field too. The command fails if the stored row has data that ``down`` would lose, and the
  written row no longer has such data.

Only commands that take the record as an argument are checked. A deletion is never refused. ``omitted_field_check``
has the rule for a caller that writes JSON.
"""

from collections.abc import Iterator
from typing import Any

from replog.apply.deploys.versions import LOST_FIELD_CHECKS, OMITTED_FIELD_CHECKS, STORED_VALUE_COMPARISONS
from replog.service.calls.methods import Method, Request, decode_request
from replog.service.calls.optional_fields import fields_not_in
from replog.service.context import Frame, has_cluster_version, suppress_all_but
from replog.service.tables.down_check import reads_back
from replog.service.tables.table import Table
from replog.service.values.record_codecs import LOCAL_ERRORS
from replog.service.values.value_codecs import unpack

from .converted_methods import ConvertedMethod
from .omitted_field_check import OmittedFieldCheck


def check_lost_fields(frame: Frame, method: Method, request: Request, data: bytes) -> None:
    """Raise ``TypeError`` if the command that has just run has reset a field that its caller's classes lack.

    ``data`` is the encoded request. Running the method has replaced the plain arguments in ``request`` with objects.
    """
    if not method.is_command or frame.state.versions.cluster < LOST_FIELD_CHECKS:
        return
    if isinstance(method, ConvertedMethod) and frame.version >= method.until:
        for table in method.argument_tables:
            for old, new in _overwritten(frame, table):
                if _needs_version(table, old, method.until) and not _needs_version(table, new, method.until):
                    raise _refusal(method, table, f"data that version {method.until - 1} of the service does not have")
    _check_omitted_fields(frame, method, request, data)
    if type(request.fields) is not bytes or request.fields == method.optional_fields:
        return
    for cls, field in fields_not_in(method.parameters, request.fields):
        for table in frame.layout.tables.values():
            if any(cls in shape.classes for shape in table._codec.row.walk()):
                for old, new in _overwritten(frame, table):
                    if _count(unpack(new), field) < _count(unpack(old), field):
                        raise _refusal(method, table, f"{cls.__name__}.{field}, which the client's class lacks")


def _check_omitted_fields(frame: Frame, method: Method, request: Request, data: bytes) -> None:
    match request.fields:
        case [bytes(named)] if named != method.optional_fields and has_cluster_version(OMITTED_FIELD_CHECKS):
            check = OmittedFieldCheck(method, decode_request(data).arguments, named)
        case _:
            return
    for table in frame.layout.tables.values():
        for old, new in _overwritten(frame, table):
            version, plain = unpack(new)
            check.check(table.name, table._row_shape(version), unpack(old)[1], plain)


def _refusal(method: Method, table: Table[Any, Any], what: str) -> TypeError:
    return TypeError(
        f"{method.name} would overwrite a row of the table {table.name} and reset {what}. Nothing was written. Upgrade "
        "the client"
    )


def _overwritten(frame: Frame, table: Table[Any, Any]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the stored and the new form of each existing row that the command has written."""
    state = frame.staged
    for key, new in state.staged.items():
        if new is not None and key.startswith(table._prefix) and (old := state.get_unchanged(key)) is not None:
            yield old, new


def _count(plain: Any, field: str) -> int:
    """Count the records in a row that store ``field``. Only records are maps, and they leave out their defaults."""
    if type(plain) is dict:
        return (field in plain) + sum(_count(value, field) for value in plain.values())
    return sum(_count(item, field) for item in plain) if type(plain) is list else 0


def _needs_version(table: Table[Any, Any], data: bytes, version: int) -> bool:
    """Return whether a row holds data that the versions below ``version`` cannot represent."""
    if unpack(data)[0] < version:
        return False
    with suppress_all_but(*LOCAL_ERRORS):
        row = table._decode_row(data)
        restored = table._decode_row(table._encode_row(row, version - 1))
        if has_cluster_version(STORED_VALUE_COMPARISONS) and reads_back(table._codec.row, row, lambda: restored):
            return False  # ``!=`` is true for a NaN, and for a time in a repeated hour
        return bool(restored != row)
    return True  # ``down`` refuses the row
