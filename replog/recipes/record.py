"""The records, cursors and errors of a ``Log``, which the replicas and the readers share."""

import re
from datetime import datetime
from typing import Any, Final

import msgspec
from crc32c import crc32c

from replog.apply.deploys.versions import CLEAR_LOG_REFUSALS
from replog.errors import Rejected, ReplogError
from replog.service.context import has_cluster_version, running

RECORD_PAGE_BYTES: Final = 2**18
"""A page ends with the record that brings it to this size."""
LOSSY_SUFFIX: Final = "-lossy"
"""Ends the cursors that a store gets after it has lost a field. A store on disk thus keeps that fact over a restart."""
_CURSOR: Final = re.compile(r"([0-9]{1,18})-[0-9a-f]{1,16}-[0-9a-f]{1,16}-([0-9a-f]{8})")


class LogRecord[ValueT = Any](msgspec.Struct, frozen=True):
    """One appended value of a ``Log``.

    Attributes:
        position: The record's number. Positions start at 1 and have no gaps.
        value: The value.
        time: The log time of the append, in UTC.
        cursor: Pass it as ``after`` to continue after this record. Unlike a position, it detects a restore that has
            replaced the record.
    """

    position: int
    value: ValueT
    time: datetime
    cursor: str


class PositionMismatch(Rejected):
    """A conditional append has found another last position, which is ``args[0]``. Nothing was appended."""

    def __str__(self) -> str:
        is_position = len(self.args) == 1 and type(self.args[0]) is int
        if not is_position or (running.get(None) is not None and not has_cluster_version(CLEAR_LOG_REFUSALS)):
            return super().__str__()
        return f"the log's last position is {self.args[0]}, and not the expected one; nothing was appended"


class Trimmed(Rejected):
    """The next record that a reader needs has been trimmed.

    Attributes:
        first_position: The first position that the log still has.
    """

    def __init__(self, message: str, *, first_position: int = 0) -> None:
        super().__init__(message)
        self.first_position = first_position


class HistoryReplaced(Rejected):
    """A reader has seen a record that this log does not have, because the cluster was restored or recreated."""


class ResultLost(ReplogError):
    """A submitted record is committed, but this process has no result of ``apply`` for it. Do not submit it again.

    Attributes:
        position: The record's position.
    """

    def __init__(self, message: str, *, position: int = 0) -> None:
        super().__init__(message)
        self.position = position


def cursor_suffix(log_name: str, history: int, time_ms: int) -> str:
    """Return what follows the position in a cursor.

    ``history`` changes with each restore. The time also tells records apart after a cluster was created again, or
    after all its disks were rolled back.
    """
    return f"-{history:x}-{time_ms:x}-{crc32c(log_name.encode()):08x}"


def stamp_of(cursor: str) -> tuple[int, int]:
    """Return the history and the time in a valid cursor."""
    _, history, time_ms, _ = cursor.split("-")
    return int(history, 16), int(time_ms, 16)


def without_suffix(after: int | str) -> int | str:
    """Return an ``after`` argument without ``LOSSY_SUFFIX``, which only stores use."""
    return after.removesuffix(LOSSY_SUFFIX) if isinstance(after, str) else after


def position_of(log_name: str, after: int | str) -> int:
    """Return the position in an ``after`` argument. Raise ``TypeError`` or ``ValueError`` if it is invalid."""
    if type(after) is int:
        if not 0 <= after < 10**18:
            raise ValueError(f"after must be a position from 0 to 10**18, not {after}")
        return after
    if not isinstance(after, str):
        raise TypeError(f"after must be a record's position or cursor, not {type(after).__name__}")
    if (found := _CURSOR.fullmatch(after)) is None:
        raise ValueError(f"after={after!r:.100} is not a cursor; pass record.cursor unchanged, or a position as an int")
    if int(found[2], 16) != crc32c(log_name.encode()):
        raise ValueError(f"the cursor {after!r} belongs to another log than {log_name}")
    return int(found[1])
