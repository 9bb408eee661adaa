"""``Checkpoints``: the part of a ``Log`` that stores the snapshots of an application's own store, in chunks.

A checkpoint is *uploading*, *current* or *discarded*. Several can be uploading, and at most one is current. Every
checkpoint but the current one has a timer that deletes it, so no crash of an uploader leaves chunks behind.

A *hold* is a lease during which no store begins a scheduled checkpoint. It is stored as an upload without chunks, so it
expires and is abandoned like one.
"""

from datetime import timedelta
from typing import Final

import attrs
from crc32c import crc32c

from replog.apply.deploys.versions import CHECKPOINT_KINDS, CHECKPOINT_OWNERS
from replog.errors import Rejected
from replog.recipes.checkpoint import Checkpoint, Writer
from replog.service.calls.methods import command, query
from replog.service.context import allow_on_full_disk, has_cluster_version, next_id
from replog.service.service import Part
from replog.service.tables.table import Table

from .cluster_version_gate import added_in

UPLOAD_IDLE_MAX: Final = timedelta(minutes=10)
"""An upload that gets no chunk for this long is discarded."""
SWEEP_PAUSE: Final = timedelta(milliseconds=10)
"""The time between two steps of a large deletion."""
SWEEP_CHUNKS: Final = 16
"""How many chunks one step deletes."""
HOLD_MAX: Final = timedelta(hours=1)
"""The longest time for which a crashed store can postpone the scheduled checkpoints."""


class Checkpoints(Part):
    """The checkpoints of one log. The log itself decides which positions may have one."""

    _replog_repair_with = ()

    _headers = Table[int, Checkpoint](name="headers")
    _chunks = Table[tuple[int, int], bytes](name="chunks")
    _last_id = Table[None, int](name="last_id")

    @query
    def current(self) -> Checkpoint | None:
        """Return the newest complete checkpoint."""
        return next((one for one in self._headers.values() if one.phase == "current"), None)

    @query
    def chunk(self, checkpoint: int, index: int) -> bytes | None:
        """Return a chunk, or None if its checkpoint has been replaced."""
        header = self._headers.get(checkpoint)
        return self._chunks[checkpoint, index] if header is not None and header.phase == "current" else None

    def of_kind(self, kind: str) -> Checkpoint | None:
        """Return the checkpoint if it has this kind. Raise ``Rejected`` if a store of this kind must not replace it."""
        if (current := self.current()) is None:
            return None
        if current.kind not in ("", kind):
            raise Rejected(
                f"the log's checkpoint has the kind {current.kind!r}, so a store with "
                f"{f'the kind {kind!r}' if kind else 'no kind'} cannot replace it; pass that kind to replicate if it "
                "is the same store, or call discard_checkpoint if the other store is gone"
            )
        return current if current.kind == kind else None

    def is_held(self) -> bool:
        return any(one.is_hold for one in self._headers.values())

    @command
    @added_in(CHECKPOINT_KINDS)
    def hold(self, length: timedelta, renewed: int = 0) -> int:
        """Renew a hold, or begin one if that has expired. Return its id."""
        allow_on_full_disk()
        if (header := self._headers.get(renewed)) is None or not header.is_hold:
            renewed = self.begin(0, "", None)
            self._headers[renewed] = attrs.evolve(self._headers[renewed], is_hold=True)
        self.after(min(length, HOLD_MAX), self.discard, renewed)
        return renewed

    def begin(self, position: int, cursor: str, writer: Writer | None) -> int:
        """Start an upload, and return its id."""
        allow_on_full_disk(len(repr(writer)))
        upload = self._last_id[None] = next_id(self._last_id.get(None, 0))
        self._headers[upload] = Checkpoint(upload, position, cursor, "uploading", writer=writer)
        self.after(UPLOAD_IDLE_MAX, self.discard, upload)
        return upload

    @command
    def add_chunk(self, upload: int, data: bytes) -> None:
        """Add the next bytes to an upload."""
        allow_on_full_disk(len(data))
        header = self._uploading(upload)
        self._chunks[upload, header.chunks] = data
        self._headers[upload] = attrs.evolve(
            header, chunks=header.chunks + 1, size=header.size + len(data), checksum=crc32c(data, header.checksum)
        )
        self.after(UPLOAD_IDLE_MAX, self.discard, upload)

    def finish(self, upload: int, size: int, checksum: int) -> Checkpoint:
        """Make an upload the current checkpoint, unless that is newer. Return the checkpoint that is current now."""
        header = self._uploading(upload)
        current = self.current()
        allow_on_full_disk()
        self.of_kind(header.kind)
        if header.writer is not None and has_cluster_version(CHECKPOINT_OWNERS):
            header.writer.check_replaces(current)  # another store may have finished since this one looked
        if (header.size, header.checksum) != (size, checksum):
            raise Rejected(
                f"the uploaded checkpoint has {header.size:,} bytes and the checksum {header.checksum:08x}, but its "
                f"snapshot has {size:,} bytes and {checksum:08x}; take another checkpoint"
            )
        if current is not None:
            if (current.position, current.id) > (header.position, header.id):
                self.discard(upload)
                return current
            self.discard(current.id)
        self.cancel(self.discard, upload)
        self._headers[upload] = header = attrs.evolve(header, phase="current")
        return header

    @command
    def abandon(self, upload: int) -> None:
        """Discard an upload, unless it has finished, or end a hold."""
        allow_on_full_disk()
        if (header := self._headers.get(upload)) is not None and header.phase == "uploading":
            self.discard(upload)

    @command(internal=True)
    def discard(self, checkpoint: int) -> None:
        """Delete some chunks of a checkpoint, and set a timer for the others."""
        allow_on_full_disk()
        header = self._headers[checkpoint]
        left = max(0, header.chunks - SWEEP_CHUNKS)
        for index in range(left, header.chunks):
            del self._chunks[checkpoint, index]
        if left:
            self._headers[checkpoint] = attrs.evolve(header, phase="discarded", chunks=left)
            self.after(SWEEP_PAUSE, self.discard, checkpoint)
        else:
            del self._headers[checkpoint]
            self.cancel(self.discard, checkpoint)

    def _uploading(self, upload: int) -> Checkpoint:
        header = self._headers.get(upload)
        if header is None or header.phase != "uploading" or header.is_hold:
            raise Rejected("the checkpoint's upload was idle for too long, and has expired; take another checkpoint")
        return header
