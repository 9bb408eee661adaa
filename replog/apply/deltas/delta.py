"""A batch's *delta*: everything that it changed when the leader ran it, as in ZooKeeper's transactions (L2).

The delta is physical, so a replica that stores it runs no user code and decides nothing. Unless it is small, it is
compressed with the batch's submissions as the dictionary. A payload that is only stored is then in the slot once.
"""

import re
import threading
from typing import Final, NamedTuple

import msgspec

from replog.apply.change_feed import Write
from replog.apply.sessions.session_table import SessionChange
from replog.apply.submission_format import SessionSettings
from replog.errors import ConfigError, Lacking
from replog.paxos.values import MalformedValue

try:
    from compression import zstd
except ModuleNotFoundError as missing:
    raise ConfigError(
        "this Python lacks its optional module compression.zstd (_zstd), with which replog compresses the log. Use "
        "another build of Python, or install the headers of libzstd (libzstd-dev, libzstd-devel) and compile it again."
    ) from missing

_DICTIONARY_BYTES_MIN: Final = 8
"""zstd refuses a shorter dictionary."""
_WINDOW_LOG: Final = 23
"""A match can lie 8 MiB back, which covers the submissions and a delta of the usual size."""
_SMALL_BYTES_MAX: Final = 2048
"""A smaller delta is compressed alone. A dictionary needs a new compressor, which takes longer than the compression."""
_INVALID_DATA: Final = re.compile("Compressed data ended|Unable to decompress Zstandard data: (?!Allocation error)")
"""The errors that depend only on the bytes. ``ZstdError`` has no error code, so its text is compared."""


class Counts(NamedTuple):
    """What batches have done, for the metrics."""

    commands_applied: int = 0
    commands_failed: int = 0
    commands_repeated: int = 0
    sessions_expired: int = 0
    timers_failed: int = 0
    timers_fired: int = 0


class Origin(NamedTuple):
    """Consecutive commands of one session, which ran at consecutive offsets of the slot."""

    session: int
    first_sequence: int
    first_offset: int
    commands: int


class Delta(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The changes of one batch.

    Attributes:
        writes: The writes to the state machine's data, in order.
        write_counts: For each command that wrote, in order, its offset in the slot and its number of writes.
        origins: Which client's command ran at which offset.
        fired: The offset and the payload of each timer that fired. Any other offset is a migration step's.
        records: The changed records: timers, idempotency keys, versions, errors and the logged code.
        closed_sessions: The sessions that have ended.
        sessions: The open sessions that the batch has used, least recently used first, with their new replies.
        settings: The session limits, if the batch has set them.
        next_timer_ms: The log time of the earliest pending timer afterwards.
    """

    writes: list[Write]
    write_counts: list[tuple[int, int]]
    origins: list[Origin]
    fired: list[tuple[int, bytes]]
    records: dict[bytes, bytes | None]
    closed_sessions: list[int]
    sessions: list[SessionChange]
    settings: SessionSettings | None
    next_timer_ms: int | None
    counts: Counts


_encode_into: Final = msgspec.msgpack.Encoder().encode_into
_decode: Final = msgspec.msgpack.Decoder(Delta).decode


class _Small(threading.local):
    def __init__(self) -> None:
        self.compressor = zstd.ZstdCompressor(level=1)


_small: Final = _Small()


def encode_delta(delta: Delta) -> bytearray:
    """Return the uncompressed form of a delta, which the state digest covers."""
    encoded = bytearray()
    _encode_into(delta, encoded)  # unlike ``encode``, this raises MemoryError when memory runs out
    return encoded


def decode_delta(encoded: bytes) -> Delta:
    """Decode the result of ``encode_delta``. Raise ``MalformedValue`` for any other bytes."""
    try:
        return _decode(encoded)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise MalformedValue(f"cannot decode the delta: {error}") from error


def compress(encoded: bytearray, submissions: list[bytes]) -> bytes:
    """Compress an encoded delta against the submissions of its batch, or alone if it is small."""
    if len(encoded) <= _SMALL_BYTES_MAX:
        return _small.compressor.compress(encoded, zstd.ZstdCompressor.FLUSH_FRAME)
    joined = b"".join(submissions)
    # The hash table must cover the dictionary, and clearing a large one would dominate the time of a small batch.
    hash_log = min(max(len(joined).bit_length() - 2, 12), 18)
    option = zstd.CompressionParameter
    options: dict[int, int] = {option.compression_level: 1, option.hash_log: hash_log, option.window_log: _WINDOW_LOG}
    return zstd.compress(encoded, options=options, zstd_dict=_dictionary(joined))


def decompress(data: bytes, submissions: list[bytes]) -> bytes:
    """Undo ``compress``.

    Raises:
        MalformedValue: No node can decompress the bytes, so every node may skip them.
        Lacking: This process cannot, but others may. To skip the delta would lose acknowledged writes (L3).
    """
    try:
        return zstd.decompress(data, _dictionary(b"".join(submissions)))
    except zstd.ZstdError as error:
        if _INVALID_DATA.match(str(error)):
            raise MalformedValue(f"cannot decompress the delta: {error}") from error
        raise Lacking(
            f"this process cannot decompress a committed slot ({error}). The stored data is intact: give the process "
            "more memory (LimitAS, MemoryMax, ulimit -v) or add memory to the machine, then start again."
        ) from error


def _dictionary(joined: bytes) -> tuple[zstd.ZstdDict, int]:
    return zstd.ZstdDict(joined.ljust(_DICTIONARY_BYTES_MIN), is_raw=True).as_prefix
