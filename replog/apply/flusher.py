"""``Flusher`` makes the chosen state durable, one flush at a time, with what only memory had until then."""

from collections.abc import Iterator

from replog.paxos.ballot import Slot

from .buffer_meter import BufferMeter
from .executor import Executor
from .metadata import SESSION_PREFIX, BackupProgress, Meta, read_backup_progress, write_backup_progress, write_meta


class Flusher:
    """The flushes of the state that ``chosen`` has.

    Attributes:
        is_busy: Whether a flush has begun and not ended.
        backup_progress: What a backup or the archive is known to have.
        has_new_mark: Whether that has changed since the last flush began, so that a flush is due without a slot.
    """

    def __init__(self, chosen: Executor, buffer: BufferMeter) -> None:
        self._chosen = chosen
        self._store = chosen.store
        self._buffer = buffer
        self.is_busy = False
        self.backup_progress = read_backup_progress(chosen.store)
        self.has_new_mark = False

    def note_backup_progress(self, progress: BackupProgress, applied_through: Slot) -> None:
        """Record that a backup was made or the log was archived. The record becomes durable with the next flush."""
        self.backup_progress = self.backup_progress.joined(progress, applied_through)
        self.has_new_mark = True
        write_backup_progress(self._store, self.backup_progress)

    def begin(self, meta: Meta) -> bool:
        """Freeze the changes so far together with their position ``meta``. Return whether the store took them."""
        self._chosen.session_handler.write_settings()
        write_meta(self._store, meta)
        self.is_busy = self._store.begin_flush(meta.applied_through, self._changed_sessions())
        self.has_new_mark = False
        if self.is_busy:
            self._buffer.on_flush_begun()
            self._chosen.gate.on_flush_begun()
        return self.is_busy

    def _changed_sessions(self) -> Iterator[tuple[bytes, bytes | None]]:
        """Return the key and the stored form of each changed session. None marks a closed session."""
        changes = self._chosen.sessions.take_changes()
        return ((SESSION_PREFIX + number.to_bytes(8, "big"), data) for number, data in changes)

    def merge_refused(self) -> None:
        """Take back the changes of a flush that found no space, so that ``begin`` adds the newer ones to them."""
        self._store.merge_refused_flush()
        self.is_busy = False

    def end(self) -> None:
        """Complete a flush that the store has written."""
        self._store.end_flush()
        self._chosen.gate.on_flush_ended()
        self.is_busy = False
