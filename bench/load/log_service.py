"""The service of ``bench log``, and the cheapest store for it."""

from typing import IO

import replog
from replog.recipes import Log, LogRecord


class Events(replog.Service):
    events = Log[bytes]()


class PositionStore:
    """A store without state, whose result for a record is its position."""

    def apply(self, record: LogRecord[bytes]) -> int:
        return record.position

    def snapshot(self, file: IO[bytes]) -> None:
        pass

    def restore(self, file: IO[bytes]) -> None:
        pass
