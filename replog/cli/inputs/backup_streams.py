"""Let backups pass through pipes. ``-`` means stdin or stdout.

A backup's header comes first but is known last, and readers seek in the file. So a piped backup passes through a file
in the temporary directory (TMPDIR). It also means that a pipe receives nothing until a quorum has confirmed the state.
"""

import errno
import os
import shutil
import stat
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, BinaryIO, Final

from cyclopts import Parameter, Token

from replog.cli.kit.printing import STDOUT
from replog.errors import ConfigError, Lacking, Refused, ReplogError
from replog.process.operating_system import fsync
from replog.support.file_status import is_fifo
lazy from replog.storage.datadir.scratch import scratch_folder
lazy from replog.storage.state.backup_file import BACKUP_BEGINNING

STANDARD: Final = Path("-")
_STDOUT_NAMES: Final = (STANDARD, Path("/dev/stdout"), Path("/dev/fd/1"))
READER_WAIT_S: Final = 5.0
"""How long to wait for a process to open a named pipe for reading."""
_CHUNK_BYTES: Final = 2**20


def _path_or_dash(_type: object, tokens: Sequence[Token]) -> Path:
    """Convert an argument that may be ``-``. Any other word with a leading dash is a misspelt option."""
    text = tokens[0].value
    if text.startswith("-") and text != "-" and "--" not in sys.argv:
        raise ConfigError(f"unknown option {text:.100}; add --help to list the options.")
    return Path(text).absolute() if text == "./-" else Path(text)


PathOrDash = Annotated[Path, Parameter(allow_leading_hyphen=True, converter=_path_or_dash, validator=None)]


def is_stdout(path: Path) -> bool:
    return path in _STDOUT_NAMES


def is_output_stream(path: Path) -> bool:
    """Return whether ``path`` names stdout or a pipe."""
    return is_stdout(path) or is_fifo(path)


@contextmanager
def output_stream(path: Path) -> Iterator[BinaryIO]:
    """Open stdout or a pipe for a backup.

    Raises:
        ConfigError: stdout is a terminal.
        Refused: No process reads the pipe.
    """
    if not is_stdout(path):
        with open(_open_pipe(path), "wb") as pipe:
            yield pipe
    elif sys.stdout.isatty():
        raise ConfigError("stdout is a terminal, and a backup is binary; redirect it to a file or a pipe.")
    else:
        yield sys.stdout.buffer


def _open_pipe(path: Path) -> int:
    given_up_s = time.monotonic() + READER_WAIT_S
    while True:
        try:
            descriptor = os.open(path, os.O_WRONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        except OSError as error:
            if error.errno != errno.ENXIO:
                raise
            if time.monotonic() >= given_up_s:
                raise Refused(
                    f"{path} is a pipe that no process reads; start the reader first, or specify a regular file."
                ) from None
            time.sleep(0.05)
        else:
            os.set_blocking(descriptor, True)
            return descriptor


def copy_to_stream(backup: Path, stream: BinaryIO, name: Path) -> None:
    """Write a finished backup to ``stream``, and fsync it if it is a file. An ``OSError`` names the stream."""
    with backup.open("rb") as file:
        try:
            shutil.copyfileobj(file, stream, _CHUNK_BYTES)
            stream.flush()
            if stat.S_ISREG(os.fstat(stream.fileno()).st_mode):
                fsync(stream.fileno(), name)
        except OSError as error:
            raise OSError(error.errno, error.strerror, STDOUT if is_stdout(name) else str(name)) from None


@contextmanager
def needing_space(place: object, advice: str) -> Iterator[None]:
    """Turn a full disk into ``Lacking``, whose exit code tells a scheduler that a retry can succeed."""
    try:
        yield
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
        raise Lacking(f"cannot write {error.filename or place}: {error.strerror}. {advice}") from None


@contextmanager
def readable_backup(path: Path) -> Iterator[Path]:
    """Yield ``path``, or a temporary copy if it names stdin or a pipe. Errors from the block name the original.

    Raises:
        ConfigError: stdin is a terminal.
        Lacking: The temporary directory is full.
    """
    if path == STANDARD:
        if sys.stdin.isatty():
            raise ConfigError("stdin is a terminal; pipe a backup into the command, or name a backup file.")
        with _temporary_copy(sys.stdin.buffer, "stdin") as copy:
            yield copy
    elif is_fifo(path):
        with path.open("rb") as pipe, _temporary_copy(pipe, str(path)) as copy:
            yield copy
    else:
        yield path


@contextmanager
def _temporary_copy(source: BinaryIO, name: str) -> Iterator[Path]:
    """Yield a file with the backup from ``source``. Errors from the block call that file ``name``."""
    with scratch_folder() as folder:
        copy = folder / "piped.backup"
        with needing_space(copy, "Set TMPDIR to a directory with space for the backup, or name a backup file."):
            _spool(source, copy)
        try:
            yield copy
        except ReplogError as error:
            error.args = (str(error).replace(str(copy), name),)
            raise


def _spool(source: BinaryIO, copy: Path) -> None:
    """Copy a stream to a file. Stop early if it is not a backup, because it might be endless."""
    with copy.open("wb") as file:
        beginning = source.read(len(BACKUP_BEGINNING))
        file.write(beginning)
        if beginning == BACKUP_BEGINNING:
            shutil.copyfileobj(source, file, _CHUNK_BYTES)
