"""Create spare segments of PostgreSQL's write-ahead log (WAL).

A long-running server recycles its old segments at each checkpoint. The benchmark's servers have no checkpoint, so they
would fill each new segment with zeros while the commits wait.
"""

import os
import tempfile
from contextlib import suppress
from pathlib import Path

SEGMENT_BYTES = 16 * 2**20
SPARE_SEGMENTS = 16
_PER_GROUP = 2**32 // SEGMENT_BYTES
"""A segment's name has three hexadecimal numbers: the timeline, a group of 4 GiB, and the segment in that group."""


def add_spare_segments(wal: Path) -> None:
    """Make sure that ``SPARE_SEGMENTS`` files of zeros follow the last used segment in the directory ``wal``."""
    last = max(filter(_is_used, wal.glob("[0-9A-F]" * 24)))
    number = int(last.name[8:16], 16) * _PER_GROUP + int(last.name[16:], 16)
    owner = last.stat()
    for group, segment in (divmod(number + ahead, _PER_GROUP) for ahead in range(1, SPARE_SEGMENTS + 1)):
        if not (path := wal / f"{last.name[:8]}{group:08X}{segment:08X}").exists():
            with tempfile.NamedTemporaryFile(dir=wal) as spare, suppress(FileExistsError):  # the server was quicker
                for _ in range(SEGMENT_BYTES // 8192):  # in pages, because Linux caches a large write in large folios
                    os.write(spare.fileno(), bytes(8192))
                os.fchown(spare.fileno(), owner.st_uid, owner.st_gid)
                os.link(spare.name, path)


def _is_used(segment: Path) -> bool:
    with segment.open("rb") as file:
        return any(file.read(8))
