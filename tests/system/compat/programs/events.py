"""A user's service with logs, in two versions. It needs release 0.5.

Released code has written data for these classes, so what they store and reply must not change.
"""

from __future__ import annotations

import attrs

import replog
from replog.recipes import Log


@attrs.frozen
class Entry:
    name: str
    body: str = ""


@attrs.frozen
class Reading:
    amount: int
    unit: str = "g"


class _Common(replog.Service):
    entries = Log[Entry]()
    notes = Log()

    @replog.command
    def note_entry(self, name: str) -> int:
        """Append to two logs, or to neither."""
        self.notes.append(name)
        return self.entries.append(Entry(name), expect=None if name else 0)

    @replog.query
    def stored_checkpoints(self) -> int:
        """Count the checkpoints and uploads of ``notes`` that take up space."""
        return len({checkpoint for checkpoint, _ in self.notes._checkpoints._chunks})


class Events(_Common):
    readings = Log[int]()


class EventsV2(_Common, version=2):
    readings = Log[Reading]()
    readings.migrate(to=2, old=int, up=Reading, down=lambda reading: reading.amount)
