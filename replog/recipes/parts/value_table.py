"""``ValueTable``: a table of jobs or schedules, which keeps working if a deploy makes one of their values invalid.

For example, a stricter validator may refuse a job that is already stored. The queue must still be able to fail or
discard that job, and needs only the row's other fields for that. So such a value stays encoded, and is stored again
unchanged. Below cluster version 11, reading the row fails as in any table.
"""

from collections.abc import Iterator
from functools import cached_property
from typing import Any, cast

import attrs

from replog.apply.deploys.versions import FEWER_JOB_DECODINGS, UNDECODABLE_JOBS
from replog.service.context import Frame, current_frame, has_cluster_version
from replog.service.tables.down_check import checks_writes, round_trip
from replog.service.tables.table import Table
from replog.service.values.codec_rules import Mode, in_mode, mode
from replog.service.values.record_codecs import LOCAL_ERRORS, Record
from replog.service.values.value_codecs import Shape, pack, unpack


@attrs.frozen
class Undecodable:
    """Stands for a stored value that its class refuses. ``plain`` is that value as it is stored."""

    plain: Any
    row_version: int


def value_shape_of(table: Table[Any, Any]) -> Shape:
    """Return the codec of the field ``value`` in the rows of a recipe's table."""
    return next(field.shape for field in cast(Record, table._codec.row).fields if field.name == "value")


class ValueTable[K, V](Table[K, V]):
    """A table whose row class is generic in its field ``value``. A row that is read may have an ``Undecodable``."""

    @cached_property
    def _bare_row(self) -> Shape:
        """A codec for the row's other fields. It has an int as a placeholder for ``value``."""
        row_class: Any = self._codec.row.classes[0]
        return self._resolver.shape(row_class[int], f"the row of the table {self.name}")

    @cached_property
    def _is_simple(self) -> bool:
        """Whether a row can neither be changed in place nor be nested too deeply to decode."""
        is_recursive = any(shape in part.walk() for shape in self._codec.row.walk() for part in shape.parts)
        return not (self._codec.is_mutable or is_recursive)

    def _decode_row(self, data: bytes) -> V:
        token = mode.set(Mode.NO_RESTORING)  # a job is input to a worker, which must not get an invalid one
        try:
            return super()._decode_row(data)
        except LOCAL_ERRORS:
            raise
        except Exception:
            if not has_cluster_version(UNDECODABLE_JOBS):
                raise
        finally:
            mode.reset(token)
        row_version, plain = unpack(data)
        row = self._bare_row.structure(plain | {"value": 0})
        return attrs.evolve(row, value=Undecodable(plain["value"], row_version))  # type: ignore[no-any-return]

    def _encode_row(self, row: Any, version: int) -> bytes:
        if type(row.value) is Undecodable:  # a migration stops here, because a wrong ``up`` would lose every job
            plain = self._bare_row.unstructure(attrs.evolve(row, value=0)) | {"value": row.value.plain}
            row = in_mode(Mode.NO_RESTORING, super()._decode_row, pack((row.value.row_version, plain)))
        return super()._encode_row(row, version)

    def _lend(self, frame: Frame, stored_key: bytes, data: bytes) -> V:
        row: Any = super()._lend(frame, stored_key, data)
        if type(row.value) is Undecodable:
            # A lent row is encoded again to detect changes in place, which this row does not allow.
            frame.loans.pop(stored_key, None)
        return row  # type: ignore[no-any-return]

    def _lend_all(self, frame: Frame, rows: Iterator[tuple[bytes, bytes]]) -> Iterator[tuple[K, V]]:
        """Decode stored rows to keys and rows. Each passes through ``_lend``, which handles an ``Undecodable``."""
        decode_key = self._codec.decode_key
        return ((decode_key(stored_key), self._lend(frame, stored_key, data)) for stored_key, data in rows)

    def __setitem__(self, key: K, row: Any) -> None:
        if type(row.value) is Undecodable:
            self._store_with_value(key, row, row.value.plain, row.value.row_version)
        else:
            super().__setitem__(key, row)

    def _store_with_value(self, key: K, row: Any, value: Any, row_version: int) -> None:
        """Store the other fields of ``row`` with a value that is encoded already."""
        plain = self._bare_row.unstructure(attrs.evolve(row, value=0)) | {"value": value}
        self._write(current_frame("a table"), self._stored_key(key), pack((row_version, plain)))

    def is_lossy(self, key: K) -> bool:
        """Return whether an existing row does not survive the ``up`` and ``down`` of a version that is not active."""
        frame = current_frame("a table")
        if not checks_writes(frame, self):
            return False
        return round_trip(self, frame.state.get(self._stored_key(key), b""), frame.version) == "changed"

    def replace(self, key: K, old: Any, new: Any) -> None:
        """Store ``new``, or delete the row if it is None. ``old`` must be the row that is stored now, or None.

        The indexes get these two rows, which saves decoding them. So no index may read a field that storing changes.
        """
        frame = current_frame("a table")
        is_decoded = new is None or type(new.value) is not Undecodable
        # Until a migration is activated, a write passes its ``down`` conversion, and fails if that loses data.
        if self._migrations and new is not None and is_decoded and checks_writes(frame, self):
            if old is not None and old.value is new.value:  # an unchanged value skips ``down`` and that check
                stored = frame.state.get(self._stored_key(key), b"")
                row_version, plain = unpack(self._converted_up_to(stored, frame.version))
                self._store_with_value(key, new, plain["value"], row_version)
            else:
                self[key] = new
        elif self._is_simple and is_decoded and frame.state.versions.cluster >= FEWER_JOB_DECODINGS:
            # The fast path. It needs the cluster version, because older slots must replay as they first ran.
            data = None if new is None else self._encode_row(new, frame.version)
            self._write(frame, self._stored_key(key), data, old, new)
        elif new is None:
            del self[key]
        else:
            self[key] = new
