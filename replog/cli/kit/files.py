"""Durable writes for a program's own files."""

from pathlib import Path
from typing import IO, Any

from replog.process.operating_system import fsync


def fsync_file(file: IO[Any]) -> None:
    """Flush an open file and make it durable against a power failure, with ``F_FULLFSYNC`` on macOS.

    Raises:
        OSError: The file cannot be written. The error names the file.
    """
    file.flush()
    fsync(file.fileno(), Path(str(file.name)))
