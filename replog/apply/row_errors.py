"""The exception that belongs to a row, such as that of a job whose handler has failed.

An error text may differ between replicas, so the row cannot hold it. It is a record outside the digest, like a failed
timer. Only queries can read it. The library code that owns the row removes the record (``StagedState.set_row_error``).

    error/<the row's key>   the error text, in UTF-8
"""

from typing import Final

from replog.errors import error_text
from replog.storage.state.interface import StateStore

from .limits import FAILURE_BYTES_MAX

PREFIX: Final = b"error/"


def write_row_error(store: StateStore, key: bytes, error: BaseException | None) -> None:
    """Store the exception of the row ``key``, or remove it if ``error`` is None."""
    store.put_record(PREFIX + key, None if error is None else error_text(error, FAILURE_BYTES_MAX))


def read_row_error(store: StateStore, key: bytes) -> str:
    """Return the error text of the row ``key``, or "" if it has none."""
    return (store.get_record(PREFIX + key) or b"").decode()


def erase_row_errors(store: StateStore) -> None:
    """Remove the errors of all rows, because a message can quote data that was deleted."""
    for key, _ in list(store.scan_records(PREFIX)):
        store.put_record(key, None)
