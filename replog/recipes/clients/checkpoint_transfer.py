"""Copies a checkpoint between a local file and a ``Log``, one chunk at a time, so that memory use is constant."""

from __future__ import annotations

import math
from contextlib import suppress
from typing import IO, Final

import anyio
import anyio.lowlevel
from crc32c import crc32c

from replog.client import Client
from replog.errors import CommandTooLarge, Damaged, ReplogError

from .log_requests import LogRequests

CHECKPOINT_CHUNK_BYTES: Final = 2**18 - 2**8
"""With its row's header, a chunk fills whole pages of the state. Other commands wait for one chunk at most."""
ABANDON_S: Final = 1.0
"""How long a failed upload tries to delete its chunks. Otherwise a timer deletes them later."""


async def upload(log: LogRequests, client: Client, file: IO[bytes], after: int | str, trim_through: int) -> None:
    """Store ``file`` as the checkpoint at ``after``, unless the log has a newer one, and trim the log."""
    size, checksum = await _measure(file)
    if (number := await client.call(log.begin_upload, after)) is None:
        return
    try:
        chunk_bytes = CHECKPOINT_CHUNK_BYTES
        while data := file.read(chunk_bytes):
            try:
                await client.call(log.add_chunk, number, data)
            except CommandTooLarge:  # the nodes have a low ``command_bytes_max``
                if not (chunk_bytes := len(data) // 2):
                    raise
                file.seek(file.tell() - len(data))
        await client.call(log.finish_upload, number, size, checksum, trim_through)
    except (Exception, anyio.get_cancelled_exc_class()):
        with anyio.move_on_after(ABANDON_S, shield=True), suppress(ReplogError):
            await client.call(log.abandon_upload, number)
        raise


async def download(log: LogRequests, client: Client, file: IO[bytes]) -> str | None:
    """Write the newest checkpoint to ``file``, rewind it, and return the checkpoint's cursor. None if there is none."""
    calls = client.with_options(timeout=math.inf)
    while (checkpoint := await calls.call(log.checkpoint)) is not None:
        file.seek(0)
        for index in range(checkpoint.chunks):
            if (data := await calls.call(log.chunk, checkpoint.id, index)) is None:
                break  # a newer checkpoint has replaced this one
            file.write(data)
        else:
            # Truncate last. Closing a file that was truncated to zero makes ext4 write all of it at once, which
            # stalls the fsyncs of a node on the same disk.
            file.truncate()
            if await _measure(file) != (checkpoint.size, checkpoint.checksum):
                raise Damaged(
                    f"the downloaded checkpoint of the log {log.name} has a wrong checksum, and was not given to the "
                    "store; check the disk of the temporary directory, or take another checkpoint"
                )
            return str(checkpoint.cursor)
    return None


async def _measure(file: IO[bytes]) -> tuple[int, int]:
    """Return a file's size and checksum, and rewind it."""
    file.seek(0)
    size = checksum = 0
    while data := file.read(CHECKPOINT_CHUNK_BYTES):
        size, checksum = size + len(data), crc32c(data, checksum)
        await anyio.lowlevel.checkpoint()
    file.seek(0)
    return size, checksum
