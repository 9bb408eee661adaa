"""Applies an operator's repair (``apply.repairs``) to a service, and keeps the indexes up to date.

The tables and timers of recipes cannot be repaired. For example, deleting a job's row would leave its timer and the
queue's counts behind. A recipe's class lists the commands to use instead in ``_replog_repair_with``.
"""

from collections.abc import Iterator
from typing import Any, Final

from replog.apply.repairs import RepairRefused, RowImport, RowRepair, etag_of, refusal_of_row

from .calls.methods import decode_request
from .context import Frame
from .tables.down_check import write_refusal
from .tables.index import COPY, Duplicate
from .tables.table import Table

_ADVICE_ATTRIBUTE: Final = "_replog_repair_with"


def _recipes(part: Any) -> Iterator[tuple[type, str]]:
    """Yield the recipe classes of a part, each with the advice for an operator."""
    for cls in type(part).__mro__:
        if _ADVICE_ATTRIBUTE in vars(cls):
            names = " or ".join(part._replog_path + name for name in vars(cls)[_ADVICE_ATTRIBUTE])
            yield cls, f"call {names} instead (see `replog call`)" if names else "it needs no repair"


def table_refusal(frame: Frame, table: Table[Any, Any]) -> str:
    """Return why a table must not be repaired, or "" if it may."""
    for part in frame.layout.parts:
        for cls, advice in _recipes(part):
            if any(vars(part).get(name) is table for name in vars(cls)):
                return f"the table {table.name} is internal to the {cls.__name__} recipe; {advice}"
    return ""


def timer_refusal(frame: Frame, payload: bytes) -> str:
    """Return why a timer must not be cancelled, or "" if it may.

    A recipe's own timers are protected. One that calls a public command, such as ``mail.push``, was set by the user.
    """
    try:
        method = frame.layout.methods.get(decode_request(payload).method)
    except ValueError:  # the timer was set by a plain state machine that this service has replaced
        return ""
    if method is not None and not method.is_public:
        for cls, advice in _recipes(method.part):
            if method.function.__name__ in vars(cls):
                return f"the timer {method.name} is internal to the {cls.__name__} recipe; {advice}"
    return ""


def entry_prefixes(table: Table[Any, Any]) -> tuple[bytes, bytes]:
    """Return the prefixes under which the entries of all indexes of a table are stored."""
    prefix = table._prefix[:-1] + b"#"
    return prefix, COPY + prefix


class ServiceRepairer:
    """Makes repairs in the running command ``frame``."""

    def __init__(self, frame: Frame) -> None:
        self._frame = frame

    def check_timer(self, payload: bytes) -> None:
        """Raise ``RepairRefused`` for the timer of a recipe."""
        if refusal := timer_refusal(self._frame, payload):
            raise RepairRefused(refusal)

    def write_row(self, repair: RowRepair) -> None:
        """Store or delete a row with its index entries."""
        table = self._table(repair.table, [repair.key])
        key = _key_of(table, repair.key)
        stored = self._frame.state.get(repair.key)
        if repair.row is not None and (refusal := write_refusal(self._frame, table, stored, repair.row)):
            raise RepairRefused(refusal)
        if repair.entries is not None:
            self._remove_undecoded(table, repair.key, repair.entries)
        try:
            if repair.row is not None:
                table[key] = table._decode_row(repair.row)
            elif key in table:
                del table[key]
        except Duplicate as duplicate:
            raise RepairRefused(duplicate_text(duplicate)) from None

    def import_rows(self, batch: RowImport) -> None:
        """Store rows with their index entries, in the given order. A row that is stored already is no conflict."""
        frame = self._frame
        table = self._table(batch.table, [stored_key for stored_key, _, _ in batch.rows])
        is_decoded_by_write = table.name not in frame.layout.unindexed
        for at, (stored_key, data, etag) in enumerate(batch.rows):
            if (old := frame.state.get(stored_key)) == data:
                continue
            if etag_of(old) != etag:
                raise refusal_of_row(at, "the table's row with this key has changed since the file was checked")
            if refusal := write_refusal(frame, table, old, data):
                raise refusal_of_row(at, refusal)
            _key_of(table, stored_key)
            if not is_decoded_by_write:
                table._decode_row(data)  # malformed bytes must fail the import, and not every later read
            try:
                table._write(frame, stored_key, data)
            except Duplicate as duplicate:
                raise refusal_of_row(at, duplicate_text(duplicate)) from None

    def _table(self, name: str, stored_keys: list[bytes]) -> Table[Any, Any]:
        table: Table[Any, Any] | None = self._frame.layout.tables.get(name)
        if table is None or not all(stored_key.startswith(table._prefix) for stored_key in stored_keys):
            raise RepairRefused(f"the service has no table {name!r} with such a key")
        if refusal := table_refusal(self._frame, table):
            raise RepairRefused(refusal)
        return table

    def _remove_undecoded(self, table: Table[Any, Any], stored_key: bytes, entries: list[bytes]) -> None:
        """Remove a row that the code cannot decode or index, with the index entries that a scan has found for it."""
        state = self._frame.state
        key = stored_key[len(table._prefix) :]
        if (migration := state.versions.migration) is not None and not migration.error:
            raise RepairRefused("a migration is moving the index entries of this row; wait until it ends or pauses")
        for entry in entries:
            if not entry.startswith(entry_prefixes(table)) or state.get(entry) != key:
                raise RepairRefused("the index entries of the row have changed meanwhile; try again")
            state.delete(entry)
        state.delete(stored_key)


def _key_of(table: Table[Any, Any], stored_key: bytes) -> Any:
    """Decode a key. Raise ``RepairRefused`` unless the table would store it as these bytes."""
    if table._stored_key(key := table._key_of(stored_key)) != stored_key:
        raise RepairRefused(f"the key is not one of the table {table.name}")
    return key


def duplicate_text(duplicate: Duplicate) -> str:
    """Return the message for a repair that would put a value into a unique index twice."""
    return f"another row has the value {duplicate.args[1]!r:.100} in the unique index {duplicate.args[0]}"
