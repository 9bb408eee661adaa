"""The check of every row that is stored through a migration's ``down``.

Between a deploy and its activation, a class with ``down=`` converts each row that it reads with ``up``, and each row
that it writes with ``down``. Either direction can lose a value, so a write has two conditions:

- The replaced row *survives*: ``down`` restores exactly what ``up`` has converted. Otherwise a rollback loses data.
- The new row *reads back*: ``up`` restores what ``down`` has converted. Otherwise an acknowledged write is lost.

A command can also copy a value, so the rows that it has read and those in its arguments must survive too.
"""

from collections.abc import Callable
from itertools import cycle
from typing import Any, Literal, NoReturn, Protocol

from replog.apply.deploys.versions import CHECKED_DOWN_WRITES, ROUND_TRIP_CHECKS
from replog.service.context import Frame, suppress_all_but
from replog.service.values.record_codecs import LOCAL_ERRORS, Keyed, Record, records_in
from replog.service.values.value_codecs import Fixed, Items, Nullable, Pairs, Shape, pack


class ConvertingTable(Protocol):
    """What this check uses of a ``Table``. The underscores keep these methods out of the application's API."""

    name: str

    def _key_of(self, stored_key: bytes) -> object: ...
    def _awaits_activation(self, version: int) -> bool: ...
    def _row_shape(self, version: int) -> Shape: ...
    def _decode_or_raise(self, data: bytes) -> Any: ...
    def _encode_row(self, row: Any, version: int) -> bytes: ...
    def _converted_up_to(self, data: bytes, version: int) -> bytes: ...


def round_trip(table: ConvertingTable, data: bytes, version: int) -> Literal["kept", "changed", "unreadable"]:
    """Return what happens to a stored row that is read and stored again while ``version`` is active."""
    try:
        as_the_old_code_stores_it = table._converted_up_to(data, version)
        row = table._decode_or_raise(data)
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


def reads_back(shape: Shape, written: Any, read: Callable[[], Any]) -> bool:
    """Return whether ``read`` returns the value ``written``. It may spell a number differently, as 1.50 for 1.5."""
    with suppress_all_but(*LOCAL_ERRORS):
        return _is_same(shape, written, read())
    return False


def _is_same(shape: Shape, one: Any, other: Any) -> bool:
    if pack(shape.unstructure(one)) == pack(shape.unstructure(other)):
        return True
    match shape:  # the ``__eq__`` of a record, at any depth, may ignore some fields
        case _ if type(one) is not type(other):
            return bool(one == other)
        case Record() if not isinstance(shape, Keyed):
            return all(_is_same(f.shape, getattr(one, f.attribute), getattr(other, f.attribute)) for f in shape.fields)
        case Nullable():
            return _is_same(shape.parts[0], one, other)
        case Items() | Fixed() if isinstance(one, (list, tuple)):
            has_same_length = len(one) == len(other)
            return has_same_length and all(map(_is_same, cycle(shape.parts), one, other))
        case Pairs():
            has_same_keys = one.keys() == other.keys()
            if not has_same_keys:
                return False
            return all(_is_same(shape.parts[1], one[key], other[key]) for key in one)
    return bool(one == other) and all(isinstance(record, Keyed) for record in records_in(shape))


def write_refusal(frame: Frame, table: ConvertingTable, replaced: bytes | None, data: bytes, row: Any = ...) -> str:
    """Return why the encoded row ``data`` must not replace the stored row ``replaced``, or "" if it may.

    Args:
        row: The row that ``data`` was encoded from. A logged repair has none, because the query that has encoded it has
            checked it.
    """
    if not table._awaits_activation(frame.version):
        return ""
    # No command can have used a row that ``up`` refuses. Overwriting it is how an application repairs it.
    is_checked = frame.state.versions.cluster >= ROUND_TRIP_CHECKS
    if is_checked and replaced is not None and round_trip(table, replaced, frame.version) == "changed":
        return (
            f"the stored row has a value that down= does not restore, so a rollback from version "
            f"{frame.layout.version} would lose it; activate that version first, or delete the row"
        )
    if row is not ... and not reads_back(
        table._row_shape(frame.layout.version), row, lambda: table._decode_or_raise(data)
    ):
        return unstorable(frame, "the new row")
    return ""


def unstorable(frame: Frame, what: str) -> str:
    """Return the message for a value that does not read back."""
    return (
        f"{what} has a value that version {frame.version} cannot store, because up= does not restore what down= has "
        f"converted; activate version {frame.layout.version} first"
    )


def checks_writes(frame: Frame, table: ConvertingTable) -> bool:
    """Return whether the running command must pass its writes to ``table`` to ``check_write``."""
    is_converted = frame.time_ms is not None and table._awaits_activation(frame.version)
    return is_converted and frame.state.versions.cluster >= CHECKED_DOWN_WRITES


def check_write(frame: Frame, table: ConvertingTable, stored_key: bytes | None, data: bytes, row: Any) -> None:
    """Raise ``TypeError`` if the running command, timer or handler must not store ``row``. None is a new key."""
    replaced = frame.state.get(stored_key) if stored_key else None
    if refusal := write_refusal(frame, table, replaced, data, row):
        refuse(frame, _row_name(table, stored_key) if stored_key else table.name, refusal)
    check_sources(frame)


def check_sources(frame: Frame) -> None:
    """Raise ``TypeError`` if the running command has read a row, or got an argument, that does not survive."""
    reason = f"down= does not restore what up= has converted; activate version {frame.layout.version} first"
    for table, stored_key, data in tuple(frame.upgraded_rows or ()):
        if round_trip(table, data, frame.version) == "changed":
            refuse(frame, _row_name(table, stored_key), reason)
    if frame.find_lossy_argument is not None and (what := frame.find_lossy_argument()):
        refuse(frame, what, reason)
    frame.upgraded_rows = frame.find_lossy_argument = None  # later writes need not check them again


def refuse(frame: Frame, what: str, reason: str) -> NoReturn:
    """Fail the running command or handler, even if it catches this ``TypeError``. A timer is postponed."""
    frame.refused_write = (
        f"{frame.state.method} would lose data of {what}: {reason}. Nothing was written. A service that names its old "
        "class with previous= needs no down="
    )
    if frame.is_timer:
        frame.failed_conversion = frame.failed_conversion or f"it would lose data of {what}: {reason}"
    raise TypeError(frame.refused_write)


def _row_name(table: ConvertingTable, stored_key: bytes) -> str:
    return f"{table.name}[{table._key_of(stored_key)!r:.100}]"
