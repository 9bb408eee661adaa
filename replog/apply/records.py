"""Reads the metadata records that a state has beside the state machine's rows."""

from typing import Protocol

import msgspec


class Records(Protocol):
    """A source of metadata records: a ``StateStore``, or a state that is opened read-only."""

    def get_record(self, key: bytes) -> bytes | None: ...


def read_record[T, Default](store: Records, key: bytes, kind: type[T], *, default: Default) -> T | Default:
    """Decode a MessagePack record of the type ``kind``, or return ``default`` if there is none."""
    stored = store.get_record(key)
    return msgspec.msgpack.decode(stored, type=kind) if stored else default


def read_number(store: Records, key: bytes) -> int:
    """Read a record that holds a big-endian number, or return 0 if there is none."""
    return int.from_bytes(store.get_record(key) or b"")
