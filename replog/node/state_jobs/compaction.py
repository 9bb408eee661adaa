"""Schedule the steps of an online compaction of the state file, and keep its outcome for the status (sans-IO)."""

import math
from typing import Final

from replog.errors import Refused, StorageFull
from replog.node.event_log import EventLog
from replog.paxos.ballot import BEFORE_LOG
from replog.storage.state.interface import CompactionProgress

STEP_PAUSE_S: Final = 0.005
"""The pause between two steps, which leaves the disk and the GIL to the log."""
READER_PAUSE_S: Final = 0.25
"""The pause before a finished copy checks again whether the open snapshots have closed."""


class CompactionSchedule:
    """Tracks state file compaction: whether one runs, when its next step is due, and how the last one ended."""

    def __init__(self, log: EventLog) -> None:
        self._log = log
        self._was_bloated = False
        self.due_s = math.inf
        self.progress = CompactionProgress(0)
        self.ended = 0
        """The number of compactions that have finished or failed."""
        self.problem = ""
        """Why the last compaction failed; empty if it did not."""
        self.erased_through = BEFORE_LOG
        """``CompactionProgress.erased_through`` of the last compaction that finished."""

    @property
    def is_running(self) -> bool:
        """Whether a compaction has begun and not ended."""
        return self.due_s < math.inf

    def begin(self, cause: str) -> None:
        """Start a compaction, unless one is running."""
        if not self.is_running:
            self._log.info("compaction_started", cause=cause)
            self.due_s = 0.0
            self.progress = CompactionProgress(0)
            self.problem = ""

    def watch_readers(self, *, is_bloated: bool) -> None:
        """Start a compaction of the state file when another process's long LMDB read transaction has made it grow.

        The compaction writes a new file, and that process keeps the old one.
        """
        if is_bloated and not self._was_bloated:
            self.begin("long reader")
        self._was_bloated = is_bloated

    def stop(self) -> None:
        """Schedule no further step, because the node is shutting down."""
        self.due_s = math.inf

    def on_step(self, progress: CompactionProgress | None, error: Exception | None, now_s: float) -> None:
        """Record the result of a compaction step and schedule the next one.

        A full disk or a refusal by the store ends the compaction with a warning. Any other ``error`` is raised.
        """
        if isinstance(error, StorageFull | Refused):
            self._log.warning("compaction_failed", reason=str(error))
            self.due_s = math.inf
            self.ended += 1
            self.problem = str(error)
            return
        if error is not None:
            raise error
        assert progress is not None
        self.progress = progress
        if progress.is_done:
            self._log.info("compaction_finished", copied_bytes=progress.copied_bytes)
            self.due_s = math.inf
            self.ended += 1
            self.erased_through = progress.erased_through
        elif self.is_running:
            self.due_s = now_s + (READER_PAUSE_S if progress.is_waiting else STEP_PAUSE_S)
