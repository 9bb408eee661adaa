"""Fails a command that would erase data before an activation, because ``down`` does not undo ``up``.

Between a deploy and its activation, a class with ``down=`` converts each row that it reads with ``up``, and each row
that it writes with ``down``. If the new row type lacks a field, that round trip resets the field, and a rollback could
not bring it back. The declarations look the same for a renamed field and a removed one, but the rows do not.

So from cluster version 12 on, a command that stores a converted row fails if a value does not survive the round trip.
The values are the rows that it replaces, and those that it may have copied: the rows that it has read, and the rows in
its arguments. A command that only reads or deletes is never refused. An operator's repair or import is refused if the
row that it replaces does not survive.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Literal

from replog.apply.deploys.versions import CLUSTER_VERSION_12
from replog.service.calls.methods import Method, decode_request
from replog.service.context import Frame
from replog.service.tables.table import Table
from replog.service.values.codec_rules import NEEDS_VERSION_12
from replog.service.values.record_codecs import LOCAL_ERRORS
from replog.service.values.value_codecs import pack, unpack

from .converted_methods import ConvertedMethod


def round_trip(table: Table[Any, Any], data: bytes, version: int) -> Literal["kept", "changed", "unreadable"]:
    """Return what happens to a stored row that is read and stored again while ``version`` is active."""
    try:
        row_version, plain = unpack(data)
        row = table._row_shape(row_version).structure(plain)
        for migration in table._migrations:
            row = migration.up(row) if row_version < migration.to <= version else row
        as_the_old_code_stores_it = pack((table._row_version_at(version), table._row_shape(version).unstructure(row)))
        row = Table._decode_row(table, data)  # a recipe's table would hide the error
    except LOCAL_ERRORS:
        raise
    except Exception:
        return "unreadable"
    try:
        return "kept" if table._encode_row(row, version) == as_the_old_code_stores_it else "changed"
    except LOCAL_ERRORS:
        raise
    except Exception:
        return "changed"


def overwrite_refusal(frame: Frame, table: Table[Any, Any], data: bytes | None) -> str:
    """Return why an operator's repair or import must not replace the stored row ``data``, or "" if it may."""
    is_checked = table._awaits_activation(frame.version) and frame.state.versions.cluster >= CLUSTER_VERSION_12
    if data is None or not is_checked or round_trip(table, data, frame.version) != "changed":
        return ""
    return (
        f"the stored row has a value that down= does not restore, so a rollback from version {frame.layout.version} "
        "would lose it; activate that version first, or delete the row"
    )


def check_round_trips(frame: Frame, method: Method, request: bytes) -> None:
    """Raise ``TypeError`` if the command that has just run may have stored a value that ``down`` did not restore.

    Also raise it for a timer that has caught the exception of a conversion. See ``postponed_timers``.
    """
    if frame.state.versions.cluster < CLUSTER_VERSION_12:
        return
    if frame.is_timer and frame.failed_conversion:
        raise TypeError(frame.failed_conversion)
    has_stored = any(_written_rows(frame)) or _has_set_converted_timer(frame)
    if has_stored and (what := lost_value(frame, method, request)):
        raise _refusal(frame, method, what)


def lost_value(frame: Frame, method: Method, request: bytes) -> str:
    """Name the first row or argument of the running command that does not survive the round trip, or return ""."""
    written = _written_rows(frame)
    for table, stored_key, data in [*written, *(frame.upgraded_rows or ())]:
        # No command can have used a row that ``up`` refuses. Overwriting it is how an application repairs it.
        if data is not None and round_trip(table, data, frame.version) == "changed":
            return f"{table.name}[{table._key_of(stored_key)!r:.100}]"
    if isinstance(method, ConvertedMethod) and method.until > frame.version:
        arguments = decode_request(request).arguments
        arguments.pop(NEEDS_VERSION_12, None)
        for name, plain in arguments.items():
            old, converting = method.parameters[name], method.converting.parameters[name]
            if pack(converting.unstructure(converting.structure(plain))) != pack(old.unstructure(old.structure(plain))):
                return f"its argument {name}"
    return ""


def _written_rows(frame: Frame) -> Iterator[tuple[Table[Any, Any], bytes, bytes | None]]:
    """Yield the table, the key and the earlier value of each row that the command has stored through ``down``."""
    state = frame.staged
    for stored_key, data in state.staged.items():
        table = frame.layout.tables.get(stored_key.partition(b"/")[0].decode(errors="replace"))
        if data is not None and table is not None and table._awaits_activation(frame.version):
            yield table, stored_key, state.get_unchanged(stored_key)


def _has_set_converted_timer(frame: Frame) -> bool:
    """Return whether the command has set a timer whose arguments hold a row that went through ``down``."""
    names = {decode_request(timer.payload).method for timer in frame.staged.timer_writes.values() if timer is not None}
    forms = (form for name in names & frame.layout.methods.keys() for form in frame.layout.methods[name].forms())
    return any(isinstance(form, ConvertedMethod) and form.argument_tables for form in forms)


def _refusal(frame: Frame, method: Method, what: str) -> TypeError:
    return TypeError(
        f"{method.name} would lose data of {what}, because down= does not restore what up= has converted, and version "
        f"{frame.version} is still active. Nothing was written. Activate version {frame.layout.version}, or keep the "
        "old class and name it with previous="
    )
