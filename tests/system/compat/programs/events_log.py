"""Write a log of calls to ``events``, as ``catalog_log.py`` does for its service: ``events_log.py FILE``."""

from __future__ import annotations

import sys
from datetime import timedelta

from catalog_log import MILLISECOND, SECOND, Log
from catalog_samples import NOON, VALUES
from crc32c import crc32c
from events import Entry, Events, EventsV2, Reading

from replog.apply.submission_format import ActivateMachine


def cursor(position: int, *, history: int = 0, later_ms: int = 0, name: bytes = b"notes") -> str:
    return f"{position}-{history:x}-{int(NOON.timestamp()) * 1000 + later_ms:x}-{crc32c(name):08x}"


def append_read_and_trim(log: Log) -> None:
    notes = Events.notes

    def look() -> None:
        log.call(notes.last_position)
        others = (cursor(2, history=1), cursor(2, later_ms=9_000), cursor(2, name=b"entries"), "no cursor")
        for after in (0, 2, 3, -1, 99_999, cursor(2), cursor(3), *others):
            log.call(notes.read, after, 30)
            log.call(notes._page, after)

    look()
    for value in VALUES:
        log.call(notes.append, value)
    log.advance(SECOND)
    for expect in (0, 0, 3, None):
        log.call(Events.entries.append, Entry("one", "é"), expect=expect)
        log.call(Events.entries.extend, [Entry("two")], expect=expect and expect + 1)
        log.call(Events.entries.extend, [Entry("three")])
    log.call(Events.entries.extend, [])
    for name in ("both", ""):
        log.call(Events.note_entry, name)
    for limit in (0, 1, 2_000, 2_001):
        log.call(Events.entries.read, 0, limit)
    look()
    for through in (-1, 99_999, 0, 3, 2):
        log.call(notes.trim, through)
    look()
    log.call(notes.extend, [0] * 4_100)
    log.call(notes.trim, 4_090)
    for _ in range(3):  # timers delete the rows
        log.advance(10 * MILLISECOND)
    look()
    log.call(Events.entries.extend, [Entry("large", "x" * 140_000)] * 3)
    log.call(Events.entries._page, 0)


def use_checkpoints(log: Log) -> None:
    notes, checkpoints = Events.notes, Events.notes._checkpoints

    def upload(number: int, after: int | str, chunks: int = 1) -> None:
        log.call(notes._begin_upload, after)
        for _ in range(chunks):
            log.call(checkpoints.add_chunk, number, b"x")

    def finish(number: int, size: int = 1, trim_through: int = 0) -> None:
        log.call(notes._finish_upload, number, size, crc32c(b"x" * size), trim_through)
        log.call(checkpoints.current)
        log.call(checkpoints.chunk, number, 0)
        log.call(Events.stored_checkpoints)

    log.call(notes.discard_checkpoint)
    for after in (1, 99_999, cursor(4_095)):
        log.call(notes._begin_upload, after)
    upload(1, 4_091)
    log.call(notes.trim, 4_092)
    finish(1)  # the trim has overtaken it
    log.call(checkpoints.abandon, 1)
    upload(2, cursor(4_100, later_ms=1_000), 20)
    upload(3, 4_099)
    for size, trim_through in ((19, 0), (20, 4_101), (20, 4_095), (20, 0)):
        finish(2, size, trim_through)
    finish(3)  # it is older than the current one
    log.call(checkpoints.abandon, 2)
    log.call(checkpoints.chunk, 2, 20)
    log.call(notes.trim, 4_101)
    log.call(notes._begin_upload, 1)
    upload(4, 4_110, 0)
    finish(4, 0, 4_110)
    log.advance(10 * MILLISECOND)
    upload(5, 4_111)
    for minutes in (9, 9, 10):  # each chunk postpones the expiry
        log.advance(timedelta(minutes=minutes))
        log.call(checkpoints.add_chunk, 5, b"x")
    finish(5, 3)
    log.call(notes.discard_checkpoint)
    log.call(notes.trim, 4_112)
    upload(6, 4_113)
    finish(6)
    upload(7, 4_114)  # it stays unfinished during the migration


def migrate(log: Log) -> None:
    def use_both_versions() -> None:
        for readings, value in (
            (Events.readings, 1),
            (EventsV2.readings, Reading(2)),
            (EventsV2.readings, Reading(3, "kg")),
        ):
            log.call(readings.append, value)
            log.call(readings.extend, [value])
            log.call(readings.read, 595)
            log.call(readings._page, 595)

    log.call(Events.readings.extend, list(range(600)))
    log.call(Events.readings.trim, 10)
    log.deploy(EventsV2)
    use_both_versions()
    log.append("activate version 2", ActivateMachine(2, 1))
    while log.migrate():
        use_both_versions()
    log.call(EventsV2.readings.trim, 590)
    log.advance(timedelta(minutes=10))
    log.call(Events.stored_checkpoints)


def schedule_checkpoints(log: Log) -> None:
    """Make the calls of stores with ``kind`` and ``trim_after``. They need release 0.6."""
    from replog.recipes.checkpoint import Writer

    entries, checkpoints, age = Events.entries, Events.entries._checkpoints, timedelta(minutes=1)

    def step(replaced: int) -> None:
        for kind in ("copy", "other", ""):
            log.call(entries._replog_claim_checkpoint, kind, replaced, age, SECOND)
            log.call(entries._replog_trim_covered, kind, age)
            log.call(entries._replog_retention_of, kind)

    log.call(entries.extend, [Entry("young")] * 3)
    log.call(entries._replog_weigh_page, 0)
    log.call(entries._replog_page_ends, 0, 3)
    step(0)
    log.call(checkpoints.hold, 2 * SECOND, 1)
    log.call(entries._begin_upload, 14, writer=Writer("copy", "Copy", 1))
    log.call(checkpoints.add_chunk, 2, b"x")
    log.call(entries._finish_upload, 2, 1, crc32c(b"x"), 0)
    log.call(checkpoints.current)
    for writer in (None, Writer("other", "Copy", 1)):
        log.call(entries._begin_upload, 14, writer=writer)
    log.call(entries.trim, before=NOON + 2 * SECOND)
    for duration in (SECOND, SECOND, age):  # the hold expires, and then the young records are due
        log.advance(duration)
        step(0)
        step(2)


if __name__ == "__main__":
    log = Log(Events)
    for part in (append_read_and_trim, use_checkpoints, migrate):
        part(log)
    if hasattr(Events.entries, "_replog_retention_of"):
        schedule_checkpoints(log)
    log.save(sys.argv[1])
