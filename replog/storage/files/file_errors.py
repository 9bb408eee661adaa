"""Turns a failed file operation into an error with advice for the operator."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import lmdb

from replog.errors import StorageError

from .preallocation import exhaustion_error

CHECK_FIRST: Final = "it may be intact, so check its owner and the disk, and try again before you do anything else"
"""Precedes the advice to give up a file that could not be read."""


@contextmanager
def file_errors(what: str, advice: str = "check its owner and the disk.") -> Iterator[None]:
    """Raise ``Lacking`` if the block exhausts the disk or another resource, and ``StorageError`` if it fails otherwise.

    ``what`` describes the failed operation. The block must not overwrite stored data, which ``Lacking`` calls intact.
    """
    try:
        yield
    except (OSError, lmdb.Error) as error:
        raise exhaustion_error(what, error) or StorageError(f"{what}: {error}; {advice}") from error
