"""The data that watches are served from: the writes of recent slots, and consistent snapshots of a key prefix.

Neither is replicated state. The *change history* holds the writes of consecutive slots in bounded memory, and is kept
only while a client watches. Each slot is encoded once, so retaining it costs no Python work per command and gives the
garbage collector nothing to visit.

A ``Position`` names a state by its slot and its digest. The digest is a hash chain over all writes, so a position from
another history never matches, for example one from before a restore or from a recreated cluster.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from itertools import chain, starmap
from typing import Final

import msgspec

from replog.paxos.ballot import BEFORE_LOG, Slot
from replog.storage.state.interface import StateStore
from replog.storage.state.write_buffer import scan_by_windows

from .digest import RunningDigest
from .execution.snapshots import Snapshot, Snapshots
from .execution.state_access import scan_range

Write = tuple[bytes, bytes | None]
"""A key and its new value, which is None if the key was deleted."""
type Prefixes = bytes | tuple[bytes, ...]
"""One key prefix, or several that are sorted and do not overlap."""

DIGEST_BYTES: Final = 8
"""The length of the digest in a ``Position``."""
SLOT_BYTES_MAX: Final = 32 * 2**20
"""The most bytes of writes in a slot that can be retained. A slot is delivered whole, so it must fit in a frame."""
HISTORY_READ_BYTES: Final = 2**20
"""One read of the history ends with the slot that brings it to this size."""
WRITE_OVERHEAD_BYTES: Final = 32
"""The size that a write or a row counts in addition to its key and value."""
FIRST_PAGE: Final = 0
"""The number of the snapshot that ``ChangeFeed.first_page`` reads."""
_SLOT_OVERHEAD_BYTES: Final = 256
_BYTES_PER_CLOCK_CHECK: Final = 16 * 1024

_encode_into = msgspec.msgpack.Encoder().encode_into
_decode = msgspec.msgpack.Decoder(list[Write]).decode


class Position(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The state after ``slot``, with the first bytes of its digest."""

    slot: Slot
    digest: bytes


class Changes(msgspec.Struct, array_like=True, frozen=True):
    """The writes of consecutive slots, ending at ``position``.

    Attributes:
        by_prefix: For the index of each requested prefix that has writes, those writes in log order.
        scanned: The number of writes in those slots, whatever their keys.
    """

    position: Position
    by_prefix: dict[int, list[Write]]
    scanned: int


class FeedPage(msgspec.Struct, array_like=True, frozen=True):
    """Consecutive rows of a snapshot of the state at ``position``."""

    position: Position
    rows: list[Write]
    is_last: bool


class _Pager(msgspec.Struct):
    """Cuts rows into pages. The clock decides how many calls a page takes, and never where it ends."""

    position: Position
    rows: Iterator[tuple[bytes, bytes]]
    taken: list[Write] = []
    taken_bytes: int = 0

    def next_page(self, page_bytes: int, is_late: Callable[[], bool]) -> FeedPage | None:
        """Take rows up to and including the one that brings the page to ``page_bytes``. Return None if time ends."""
        taken = self.taken
        size = self.taken_bytes
        check_at = size + _BYTES_PER_CLOCK_CHECK
        for row in self.rows:
            taken.append(row)
            size += len(row[0]) + len(row[1]) + WRITE_OVERHEAD_BYTES
            if size >= page_bytes:
                break
            if size >= check_at:
                self.taken_bytes = size
                check_at = size + _BYTES_PER_CLOCK_CHECK
                if is_late():
                    return None
        self.taken = []
        self.taken_bytes = 0
        return FeedPage(self.position, taken, is_last=size < page_bytes)


class _OpenSnapshot(msgspec.Struct):
    snapshots: ExitStack
    pager: _Pager
    undo: Snapshot | None = None


class ChangeFeed:
    """The change history and the open watch snapshots of one state.

    Args:
        digest: Collects each slot's writes.
        time_limit: Begins a time slice, and returns the check for its end.
    """

    def __init__(
        self,
        store: StateStore,
        digest: RunningDigest,
        undo_logs: Snapshots,
        time_limit: Callable[[], Callable[[], bool]],
    ) -> None:
        self._store = store
        self._undo_logs = undo_logs
        self._time_limit = time_limit
        self._digest = digest
        self._bytes_max = 0
        self._slots: dict[int, tuple[bytes, bytes]] = {}
        """The digest and the encoded writes of consecutive slots. The first only marks where the history starts."""
        self._first = BEFORE_LOG
        self.history_bytes = 0
        self._snapshots: dict[int, _OpenSnapshot] = {}

    # --- the change history ---

    @property
    def history_slots(self) -> int:
        """The number of slots whose writes are retained."""
        return max(0, len(self._slots) - 1)

    def retain(self, bytes_max: int, applied_through: Slot, is_inside_slot: bool) -> None:
        """Start a new history of at most ``bytes_max`` bytes after the current slot. With 0, keep none."""
        self._bytes_max = bytes_max
        self._digest.retained = [] if bytes_max else None
        self._slots = {}
        self.history_bytes = 0
        if bytes_max and not is_inside_slot:  # otherwise some of the slot's writes may be gone already
            self._restart(applied_through)

    def end_slot(self, slot: Slot, written_bytes: int) -> None:
        """Add the writes of a finished slot to the history. ``written_bytes`` is a lower bound of their size."""
        writes, self._digest.retained = self._digest.retained, []
        encoded = bytearray()
        if written_bytes <= SLOT_BYTES_MAX:
            _encode_into(writes, encoded)
        digest = self._digest.value[:DIGEST_BYTES]
        previous = self._slots.get(slot - 1, (b"", b""))[0]
        # A slot of replog's first release has no digest, and its writes are not collected.
        if not (digest and previous and 0 < len(encoded) <= SLOT_BYTES_MAX):
            self._restart(slot)
            return
        self._slots[slot] = digest, bytes(encoded)
        self.history_bytes += len(encoded) + _SLOT_OVERHEAD_BYTES
        while self.history_bytes > self._bytes_max:
            self._drop_oldest()

    def forget_through(self, slot: Slot) -> None:
        """Drop the writes of the slots up to ``slot``. A watch that resumes before that slot gets a snapshot."""
        while self._first < slot and len(self._slots) > 1:
            self._drop_oldest()

    def _drop_oldest(self) -> None:
        del self._slots[self._first]
        self._first = Slot(self._first + 1)
        digest, dropped = self._slots[self._first]
        self._slots[self._first] = digest, b""
        self.history_bytes -= len(dropped) + _SLOT_OVERHEAD_BYTES

    def _restart(self, slot: Slot) -> None:
        self._slots = {slot: (self._digest.value[:DIGEST_BYTES], b"")}
        self._first = slot
        self.history_bytes = 0

    def changes(self, after: Position, through: Slot, prefixes: Sequence[bytes]) -> Changes | None:
        """Return the next writes after a position, in whole slots up to ``through`` at most.

        ``prefixes`` must be sorted. Returns None if the history does not include that position.
        """
        slot = after.slot
        if slot not in self._slots or self._slots[slot][0] != after.digest:
            return None
        writes: list[Write] = []
        read_bytes = 0
        while slot < through and read_bytes < HISTORY_READ_BYTES:
            slot = Slot(slot + 1)
            encoded = self._slots[slot][1]
            writes += _decode(encoded)
            read_bytes += len(encoded) + _SLOT_OVERHEAD_BYTES
        return Changes(Position(slot, self._slots[slot][0]), _select(writes, prefixes), len(writes))

    def select(self, writes: list[Write], prefix: Prefixes) -> list[Write]:
        """Return the writes with ``prefix``."""
        return [write for write in writes if write[0].startswith(prefix)]

    def appended(self, writes: list[Write], prefix: Prefixes, tail: bytes, above: bytes) -> list[Write]:
        """Return the rows that extend the table ``tail`` beyond the key ``above``, and the last write with ``prefix``.

        Without such a write, nothing was appended. So a trim or a migration of the table yields nothing. A deletion
        with ``prefix`` is returned alone: the log was dropped, and later rows belong to another log of the same name.
        """
        rows = []
        last = None
        for write in writes:
            if (key := write[0]).startswith(prefix):
                if write[1] is None:
                    return [write]
                last = write
            elif key > above and write[1] is not None and key.startswith(tail):
                rows.append(write)
                above = key
        return [] if last is None else [*rows, last]

    # --- snapshots ---

    def first_page(self, prefix: Prefixes, applied_through: Slot, page_bytes: int) -> FeedPage | None:
        """Read the first page of the rows with ``prefix`` for one time slice. Make the first call between two slots.

        Returns None if the page needs another call. Before asking for other rows instead, close ``FIRST_PAGE``.

        This uses an undo log and no LMDB reader, so it also works during a flush and on a full disk. Unless the page is
        the last one, the caller must discard it and use ``open_snapshot``.
        """
        if FIRST_PAGE not in self._snapshots:
            undo = self._undo_logs.open()
            closer = ExitStack()
            closer.callback(self._undo_logs.close, undo)
            rows = chain.from_iterable(scan_by_windows(undo.window, *one, is_reverse=False) for one in _ranges(prefix))
            self._snapshots[FIRST_PAGE] = _OpenSnapshot(closer, _Pager(self._position(applied_through), rows), undo)
        if (page := self.next_page(FIRST_PAGE, page_bytes)) is not None:
            self.close_snapshot(FIRST_PAGE)
        return page

    def open_snapshot(self, number: int, prefix: Prefixes, applied_through: Slot) -> bool:
        """Open a snapshot of the rows with ``prefix``, to be read under ``number``. Call this between two slots.

        Returns False if the store cannot open one at the moment.
        """
        with ExitStack() as snapshots:
            rows = []
            for snapshot in starmap(self._store.open_range, _ranges(prefix)):
                if snapshot is None:
                    return False
                snapshots.callback(snapshot.close)
                rows.append(snapshot.rows())
            pager = _Pager(self._position(applied_through), chain(*rows))
            self._snapshots[number] = _OpenSnapshot(snapshots.pop_all(), pager)
        return True

    def next_page(self, number: int, page_bytes: int) -> FeedPage | None:
        """Read an open snapshot for one time slice. Return its next page, or None if that needs another call."""
        opened = self._snapshots[number]
        if opened.undo is not None and opened.undo.is_expired:
            return FeedPage(opened.pager.position, [], is_last=False)
        return opened.pager.next_page(page_bytes, self._time_limit())

    def close_snapshot(self, number: int) -> None:
        if (opened := self._snapshots.pop(number, None)) is not None:
            opened.snapshots.close()

    def _position(self, applied_through: Slot) -> Position:
        return Position(applied_through, self._digest.value[:DIGEST_BYTES])


def _ranges(prefix: Prefixes) -> list[tuple[bytes, bytes | None]]:
    """Return the half-open key range of each prefix."""
    return [scan_range(one, None, None) for one in ((prefix,) if isinstance(prefix, bytes) else prefix)]


def _select(writes: list[Write], prefixes: Sequence[bytes]) -> dict[int, list[Write]]:
    """Return the writes under each prefix that has any, in their original order, by the index of the prefix.

    This is a merge join of the sorted keys and the sorted prefixes. Binary searches skip the keys that no prefix
    matches, and the prefixes that match no key.
    """
    keys = [key for key, _ in writes]
    order = sorted(range(len(keys)), key=keys.__getitem__)
    keys.sort()
    selected: dict[int, list[Write]] = {}
    at = 0
    while at < len(prefixes):
        prefix = prefixes[at]
        first = bisect_left(keys, prefix)
        if first == len(keys):
            break
        key = keys[first]
        if key.startswith(prefix):
            stop = scan_range(prefix, None, None)[1]
            found = order[first : None if stop is None else bisect_left(keys, stop, first)]
            selected[at] = [writes[index] for index in sorted(found)]
            at += 1
        else:  # skip to the shortest prefix of this key that sorts after ``prefix``
            shared = 0
            while key[shared] == prefix[shared]:
                shared += 1
            at = bisect_left(prefixes, key[: shared + 1], at + 1)
    return selected
