"""``Watch``, the async iterator that ``Client.watch`` returns, with its batches and cursors."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Callable, Sequence
from itertools import starmap
from typing import Any, Final, Generic, Protocol, Self, TypeVar

import anyio
import attrs
import msgspec
from crc32c import crc32c

from replog.errors import UndecodableChange
from replog.state_machine import KEY_BYTES_MAX
from replog.wire.watch_messages import WatchChanges

from .arguments import not_shared, payload_checked
from .core.watches import WatchState
from .io_loop import IoLoop

K_co = TypeVar("K_co", covariant=True)
V_co = TypeVar("V_co", covariant=True)

SNAPSHOT_CURSOR: Final = "start"
"""The cursor that resumes with a new snapshot."""
_CURSOR: Final = re.compile(r"([0-9]{1,18})-([0-9a-f]{16})-([0-9a-f]{8})")
"""A slot, the state's digest after it, and the checksum of the watched prefix."""
_TABLE: Final = re.compile(rb"([\w.\x80-\xff]+)/")
"""The start of a stored key of a service's table."""


class Change(msgspec.Struct, Generic[K_co, V_co], frozen=True):
    """One write to a watched key, or one row of a snapshot.

    Attributes:
        key: The whole key, including the watched prefix.
        value: The new value, or None if the key was deleted. A command may delete a key that does not exist.
    """

    key: K_co
    value: V_co | None

    @property
    def is_deleted(self) -> bool:
        """Whether the key was deleted. Unlike ``value is None``, it is False for a row whose value is None."""
        return self.value is None


class _StoredNone(Change[K_co, V_co], frozen=True):
    """A write of a row that decodes to None. It does not equal ``Change(key, None)``, which is a deletion."""

    @property
    def is_deleted(self) -> bool:
        return False


@attrs.frozen(kw_only=True)
class WatchBatch(Generic[K_co, V_co]):
    """A page of a snapshot, or the writes of one or more whole commands.

    Attributes:
        changes: The rows in key order, or the writes in log order. A key appears once for each command that wrote it.
            Only a page of a snapshot can be empty.
        reset: Whether a snapshot begins with this batch. Drop the local copy before applying ``changes``.
        is_complete: Whether the local copy equals the state at ``slot`` after this batch. It is False only for a page
            of a snapshot that has more pages.
        slot: The last log slot whose writes are included.
        cursor: Pass it to ``Client.watch`` as ``after`` to continue after this batch. Store it together with the copy.
    """

    changes: Sequence[Change[K_co, V_co]]
    reset: bool
    is_complete: bool
    slot: int
    cursor: str


class Watchable(Protocol[K_co, V_co]):
    """A key prefix together with the decoding of its rows, such as a table. ``Client.watch`` accepts it."""

    @property
    def watch_prefix(self) -> bytes:
        """The prefix of all stored keys."""
        ...

    def decode_change(self, key: bytes, value: bytes | None) -> tuple[K_co, V_co | None]:
        """Decode a changed row.

        Args:
            key: The stored key, including the prefix.
            value: The stored value, or None for a deletion.
        """
        ...


def encode_cursor(prefix: bytes, slot: int, digest: bytes) -> str:
    """Encode a watch's position as the string from which a caller can resume watching the key prefix ``prefix``."""
    return f"{slot}-{digest.hex()}-{crc32c(prefix):08x}" if digest else SNAPSHOT_CURSOR


def decode_cursor(prefix: bytes, cursor: str | None) -> tuple[int, bytes]:
    """Return the slot and digest of a cursor. The digest is empty if the watch must start with a snapshot.

    Raises:
        TypeError: The cursor is not a string.
        ValueError: The string is not a cursor, or is the cursor of another prefix.
    """
    if not isinstance(cursor, str | None):
        raise TypeError(f"the argument `after` must be a str from WatchBatch.cursor, not {type(cursor).__name__}")
    if not cursor or cursor == SNAPSHOT_CURSOR:
        return 0, b""
    found = _CURSOR.fullmatch(cursor)
    if found is None:
        raise ValueError(f"after={cursor!r:.100} is not a cursor; pass batch.cursor unchanged, or omit it")
    if int(found[3], 16) != crc32c(prefix):
        raise ValueError(
            f"cannot resume watching {prefix!r:.100}: the cursor {cursor!r} is from a watch of another prefix; "
            "omit it to start with a snapshot"
        )
    return int(found[1]), bytes.fromhex(found[2])


def _prefix_of(source: object) -> bytes:
    """Return the key prefix that the argument of ``Client.watch`` stands for."""
    prefix = getattr(source, "watch_prefix", source)
    if not isinstance(prefix, bytes):
        given = f"the class {source.__name__}" if isinstance(source, type) else type(prefix).__name__
        raise TypeError(
            "watch takes a table such as MyService.my_table, a KV such as Store.kv, or a key prefix as bytes, "
            f"not {given}"
        )
    if len(prefix) > KEY_BYTES_MAX:
        raise ValueError(f"the prefix to watch has {len(prefix):,} bytes, but a key has at most {KEY_BYTES_MAX}")
    return payload_checked(prefix, "the prefix to watch")


class Watch(AsyncIterator[WatchBatch[K_co, V_co]]):
    """An endless async iterator over the changes to the keys with a prefix. ``Client.watch`` creates it.

    It stays usable after a step is cancelled or raises, and then continues without losing a change. Only the changes
    that an ``UndecodableChange`` has named are left out. Only one task may wait for a batch at a time. Close it with
    ``aclose`` or ``async with``; a watch that is no longer referenced closes itself.
    """

    __reduce__ = not_shared

    def __init__(
        self,
        io_loop: IoLoop,
        check_usable: Callable[[], None],
        source: bytes | Watchable[K_co, V_co],
        after: str | None,
        timeout_s: float,
    ) -> None:
        self._is_closed = True  # for __del__, if an argument is refused
        self._decode: Callable[[bytes, bytes | None], tuple[Any, Any]] | None = getattr(source, "decode_change", None)
        prefix = _prefix_of(source)
        self._state = WatchState(prefix, *decode_cursor(prefix, after))
        self._io_loop = io_loop
        self._check_usable = check_usable
        self._timeout_s = timeout_s
        self._is_closed = self._state.is_awaited = False

    async def __anext__(self) -> WatchBatch[K_co, V_co]:
        if self._state.is_awaited:
            raise RuntimeError("another task is already waiting for this watch's next batch; call watch() in each task")
        self._state.is_awaited = True
        try:
            message = await self._wait()
        finally:
            self._state.is_awaited = False
        return self._take(message)

    def _take(self, message: WatchChanges) -> WatchBatch[K_co, V_co]:
        """Decode the waiting message, and request the next one."""
        try:
            batch = self._batch(message)
        except Exception:
            self._report_undecodable(message)
            raise  # every row decodes now, so the message stays for the next step
        self._state.batch = None
        self._fetch_ahead()
        return batch

    def _fetch_ahead(self) -> None:
        """Ask for the next batch while the caller handles this one."""
        self._io_loop.want(self._state, self._timeout_s)

    async def _wait(self) -> WatchChanges:
        state = self._state
        if not self._is_closed:
            self._check_usable()
            self._io_loop.want(state, self._timeout_s)
            is_waiting = state.batch is None and state.error is None
            await (self._io_loop.park(state) if is_waiting else anyio.lowlevel.checkpoint())
        if self._is_closed:
            raise StopAsyncIteration
        if state.batch is not None:
            return state.batch
        error, state.error = state.error, None
        assert error is not None
        raise error

    def _batch(self, message: WatchChanges) -> WatchBatch[K_co, V_co]:
        make_change = Change if self._decode is None else self._decoded_change
        changes: list[Change[Any, Any]] = list(starmap(make_change, message.changes))
        return WatchBatch(
            changes=changes,
            reset=message.is_reset,
            is_complete=message.is_complete,
            slot=message.slot,
            cursor=encode_cursor(self._state.prefix, message.slot, message.digest if message.is_complete else b""),
        )

    def _report_undecodable(self, message: WatchChanges) -> None:
        """Raise ``UndecodableChange`` for the changes that cannot be decoded, and keep the others for the next step."""
        kept, failures = [], []
        for change in message.changes:
            try:
                self._decoded_change(*change)
            except MemoryError:
                raise
            except Exception as error:
                failures.append((self._key_of(change[0]), error))
            else:
                kept.append(change)
        if not failures:
            return
        self._state.batch = msgspec.structs.replace(message, changes=kept)
        (key, cause), found = failures[0], _TABLE.match(self._state.prefix)
        table = found[1].decode(errors="replace") if found else ""
        problem = cause.of("row") if hasattr(cause, "decoded_path") else f"{type(cause).__name__}: {cause}"  # type: ignore[attr-defined]
        others = f", nor {len(failures) - 1:,} more changes" if len(failures) > 1 else ""
        raise UndecodableChange(
            f"cannot decode {table or 'the row '}[{key!r:.200}] ({problem}){others}. Upgrade this program, or "
            "catch this error and continue the watch without these changes",
            table=table,
            keys=[key for key, _ in failures],
        ) from cause

    def _key_of(self, stored_key: bytes) -> Any:
        try:
            return self._decoded_change(stored_key, None).key
        except Exception:
            return stored_key

    def _decoded_change(self, stored_key: bytes, stored_value: bytes | None) -> Change[Any, Any]:
        assert self._decode is not None
        key, value = self._decode(stored_key, stored_value)
        if stored_value is None:
            return Change(key, None)
        return _StoredNone(key, None) if value is None else Change(key, value)

    async def aclose(self) -> None:
        """End the watch. A task that is waiting for a batch sees the iteration end."""
        if not self._is_closed:
            self._is_closed = True
            self._io_loop.close_watch(self._state)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    def __del__(self) -> None:
        if not self._is_closed:
            self._io_loop.watches.drop(self._state)
