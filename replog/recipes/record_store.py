"""``RecordStore``, the interface of an application's own store, and the calls that enforce its contract."""

import inspect
import os
from abc import abstractmethod
from collections.abc import Awaitable, Callable
from typing import IO, Any, Final, Protocol, cast

from replog.recipes.record import LogRecord

STORE_METHODS: Final = ("apply", "snapshot", "restore")
type CallStore = Callable[..., Awaitable[Any]]
"""Calls a function that uses the store, with the given arguments, and returns its result."""


class AppliesRecords[V, R](Protocol):
    """A store that has only ``apply``. It never gets a checkpoint, so it needs every record after its cursor."""

    def apply(self, record: LogRecord[V], /) -> R: ...


class RecordStore[V, R](Protocol):
    """The methods of a store for ``Log.replicate``. ``RecordStore[V, R]`` has values ``V`` and results ``R``.

    A store need not inherit from this protocol. replog calls one method at a time. With an async client, each may be
    ``async def``. A store that does not inherit may have only ``apply``, and then never gets a checkpoint.
    """

    @abstractmethod
    def apply(self, record: LogRecord[V], /) -> R:
        """Apply the next record, and return the result of its ``submit``.

        The effect and the result must depend only on the records so far. An exception stops every copy of the store at
        this record, so return the refusal of a bad value as a result.

        Args:
            record: The record. A store on disk saves its ``cursor`` in the same transaction as its effect.
        """

    @abstractmethod
    def snapshot(self, file: IO[bytes], /) -> object:
        """Write the store's whole state, without changing it. An exception fails only this checkpoint.

        Args:
            file: An empty temporary file that has no name.
        """

    @abstractmethod
    def restore(self, file: IO[bytes], /) -> object:
        """Replace the store's whole state, which need not be empty. A store on disk does that atomically.

        Args:
            file: What ``snapshot`` has written, possibly in an earlier deploy.
        """


def has_snapshots(store: object) -> bool:
    """Return whether a store has ``snapshot`` and ``restore``. Raise ``TypeError`` if it is not a store."""
    missing = [name for name in STORE_METHODS if not callable(getattr(store, name, None))]
    if missing not in ([], ["snapshot", "restore"]):
        raise TypeError(
            "a store needs the method apply(record), and for checkpoints both snapshot(file) and restore(file), but "
            f"{store!r:.100} lacks {' and '.join(missing)}"
        )
    return not missing


async def call_here(function: Callable[..., Any], *arguments: Any) -> Any:
    """Call a store in this task."""
    result = function(*arguments)
    return await result if inspect.isawaitable(result) else result


async def write_snapshot(call: CallStore, store: Any, file: IO[bytes]) -> None:
    """Let a store write its snapshot to an empty file."""
    with _lent(file, "r+b") as lent:
        result = await call(store.snapshot, lent)
    if result and not os.fstat(file.fileno()).st_size:
        raise TypeError(
            f"the store's snapshot has returned {type(result).__name__} and written nothing; write the snapshot to the "
            "file that it gets"
        )


async def read_snapshot(call: CallStore, store: Any, file: IO[bytes]) -> None:
    """Let a store restore the snapshot in a file."""
    with _lent(file, "rb") as lent:
        result = await call(store.restore, lent)
    if isinstance(result, type(store)) and result is not store:
        raise TypeError(
            f"the store's restore has returned a new {type(result).__name__}; it must replace the contents of the "
            "store that replicate was given"
        )


def _lent(file: IO[bytes], mode: str) -> IO[bytes]:
    """Open a file a second time, at its start. The store may close that object, as ``io.TextIOWrapper`` does."""
    os.lseek(file.fileno(), 0, os.SEEK_SET)
    lent: Any = os.fdopen(os.dup(file.fileno()), mode)
    del lent.raw.name  # it is a number, and a store that took it for a path would leave its snapshot empty
    return cast("IO[bytes]", lent)
