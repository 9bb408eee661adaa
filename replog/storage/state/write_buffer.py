"""Buffer unflushed changes to the state, and merge them with the stored rows during scans.

A state store has two buffers, called generations: one takes new changes while a flush writes the other. Each is a plain
dict, with None for a deleted key, because point reads are the most common operation. Keys are sorted lazily by a scan,
which sorts in only the keys added since the previous scan.

The sorted keys form a few runs, as in a log-structured merge (LSM) tree. New keys go into a short run, because an
insertion into one long list would cost more with every key in the buffer.

The limit on a generation's size has three exceptions:

- One slot may write more, because a flush cannot divide a slot.
- A flush waits for the slots that the leader has run and that are not chosen yet. The leader starts no further batch
  meanwhile.
- If the disk has refused the flush, each KiB counts as a key towards ``unflushed_keys_max``. The node can then reach
  the commands that delete data.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import islice
from types import EllipsisType, NoneType
from typing import Final
from weakref import ref

type Row = tuple[bytes, bytes]
type Changes = dict[bytes, bytes | None]
NO_CHANGES: Final[Changes] = {}

_BUFFER_BYTES_MIN: Final = 12 * 2**20
_BUFFER_BYTES_MAX: Final = 32 * 2**20
_BUFFER_BYTES_PER_KEY: Final = 1024

_INSERT_MIN: Final = 8
_INSERT_SHIFT: Final = 7
"""Insert new keys one by one if there is at most one per 2**7 sorted keys; otherwise sort the whole run."""
_RUN_KEYS: Final = 8192
"""A run of this length takes no new keys."""
_RUN_RATIO: Final = 4
"""A full run is merged into the previous one, unless that one is this many times as long."""

_AFTER_ALL_KEYS: Final = b"\xff" * 512
"""A sentinel that sorts after every valid key."""
_EDGES_MAX: Final = 2_000
"""The limit on the boundaries in ``EmptyRanges``. Each row inserted into an empty range adds two."""

_WINDOW_MIN: Final = 8
_WINDOW_MAX: Final = 512
_WINDOW_GROWTH: Final = 4

type Window = tuple[list[Row], bytes | None]
"""The first rows of a key range, and the key through which they are complete (None for the whole range)."""
type Tally = tuple[int, bytes | None]
"""The number of keys at the start of a range, and the key from which the rest must be counted (None: no rest)."""
type Read = Callable[[bytes, bytes | None, int, bool, Changes], Window]
"""``read(start, stop, count, is_reverse, covered)`` returns a ``Window`` of about ``count`` rows or fewer.

Keys in ``covered`` may have any value, because a buffered change overrides them.
"""


def size_of(changes: Changes) -> int:
    """Return the total length of the keys and values."""
    key_bytes = sum(map(len, changes))
    value_bytes = sum(map(len, filter(None, changes.values())))
    return key_bytes + value_bytes


def buffer_bytes_max(keys: int) -> int:
    """Return the size at which a buffer with ``keys`` changed keys must be flushed.

    Small rows get a higher limit, because a larger flush writes fewer pages for each row.
    """
    return min(_BUFFER_BYTES_MAX, _BUFFER_BYTES_MIN + _BUFFER_BYTES_PER_KEY * keys)


class EmptyRanges:
    """A cache of key ranges in which a scan found only deleted rows (tombstones), so that later scans skip them.

    Without it, repeatedly popping the first row of a queue would rescan every row deleted since the last flush. It is
    only an optimisation, and is cleared when inserts fragment it too much.
    """

    __slots__ = ("edges",)

    def __init__(self) -> None:
        self.edges: list[bytes] = []
        """Alternating starts and ends of the ranges, sorted. A key is in a range if it follows an odd number of them.
        """

    def add(self, start: bytes, end: bytes | None) -> None:
        """Record that ``start <= key < end`` has no rows (None: unbounded), merging with adjacent ranges."""
        edges = self.edges
        end = _AFTER_ALL_KEYS if end is None else end
        first = bisect_left(edges, start)
        last = bisect_right(edges, end)
        opening = [start] if first % 2 == 0 else []  # an odd index lies in a known range, whose edge stays
        closing = [end] if last % 2 == 0 else []
        edges[first:last] = opening + closing

    def put(self, key: bytes) -> None:
        """Record that ``key`` now has a row, splitting the empty range that contains it."""
        at = bisect_right(self.edges, key)
        if at % 2:
            if len(self.edges) < _EDGES_MAX:
                self.edges[at:at] = key, key + b"\0"
            else:
                self.edges.clear()

    def beyond(self, start: bytes, stop: bytes | None, *, is_reverse: bool) -> tuple[bytes, bytes | None]:
        """Return the scan range, narrowed to skip the empty range in which the scan would start."""
        if is_reverse:
            at = bisect_left(self.edges, _AFTER_ALL_KEYS if stop is None else stop)
            return (start, self.edges[at - 1]) if at % 2 else (start, stop)
        at = bisect_right(self.edges, start)
        return (self.edges[at], stop) if at % 2 else (start, stop)


class Generation:
    """An in-memory buffer of unflushed changes, by key. A deletion is stored as None.

    ``pairs`` may be updated directly until the first scan. After that, use ``write`` or ``update``, which maintain the
    cache of empty key ranges and the views of open scans. ``late`` holds further changes that are not readable until
    they are flushed.
    """

    __slots__ = ("_runs", "_sorted_count", "_view", "emptied", "late", "pairs")

    def __init__(self, pairs: Changes | None = None) -> None:
        self.pairs: Changes = {} if pairs is None else pairs
        self.emptied = EmptyRanges()
        self.late: Iterable[tuple[bytes, bytes | None]] = ()
        self._runs: list[list[bytes]] = []
        """The first ``_sorted_count`` keys of ``pairs``, sorted. Later runs have newer keys. No run is empty."""
        self._sorted_count = 0
        self._view: Callable[[], GenerationView | None] = NoneType  # calling it returns None, as a dead reference does
        """A weak reference to the newest view, which lives as long as it or an older view is in use."""

    def open_generation_view(self) -> GenerationView:
        """Return a view of the buffer as it is now, unaffected by later writes."""
        view = GenerationView(self)
        last = self._view()
        if last is not None:
            last.next = view
        self._view = ref(view)
        return view

    def write(self, key: bytes, value: bytes | None) -> None:
        """Change one key in the buffer, saving its old value so that scans in progress still see it."""
        view = self._view()
        if view is not None and key not in view.overwritten:
            view.overwritten[key] = self.pairs.get(key, ...)
        if value is not None:
            self.emptied.put(key)
        self.pairs[key] = value

    def update(self, changes: Mapping[bytes, bytes | None]) -> None:
        """Apply several changes to the buffer. No scan may have a view of it open.

        Before the first scan, ``pairs.update`` is equivalent.
        """
        if self.emptied.edges:
            for key, value in changes.items():
                if value is not None:
                    self.emptied.put(key)
        self.pairs.update(changes)

    def pop_newest(self) -> bytes:
        """Remove the key that was added last, and return it. The views that were opened since then become invalid."""
        key, _ = self.pairs.popitem()
        if self._sorted_count > len(self.pairs):
            self._sorted_count -= 1
            del self._runs[-1][bisect_left(self._runs[-1], key)]
            if not self._runs[-1]:
                self._runs.pop()
        self.emptied.put(key)  # the change may have hidden a stored row
        return key

    def whole(self) -> Changes:
        """Return all buffered changes for a flush, including the metadata records in ``late``.

        ``late`` encodes those records while it is read, so it can be read only once. The encoded records replace it,
        because the retry of a failed flush calls this method again.
        """
        made = dict(self.late)
        self.late = made.items()
        return self.pairs | made

    def between(self, start: bytes, stop: bytes | None, count: int, is_reverse: bool) -> tuple[Changes, bytes | None]:
        """Return the first ``count`` buffered changes in a key range, and the last key returned.

        That key is None if there are fewer than ``count`` changes, so that the result covers the whole range.
        """
        pairs = self.pairs
        if len(pairs) != self._sorted_count:
            self._put_in_order()
        keys: list[bytes] = []
        for run in self._runs:
            first = bisect_left(run, start)
            if first >= len(run):
                continue
            if stop is None or run[first] < stop:
                end = len(run) if stop is None else bisect_left(run, stop, first)
                if is_reverse:
                    lowest = max(first, end - count)
                    own = run[lowest:end][::-1]
                else:
                    own = run[first : min(end, first + count)]
                keys = sorted(keys + own, reverse=is_reverse)[:count] if keys else own
        if not keys:
            return {}, None
        return {key: pairs[key] for key in keys}, keys[-1] if len(keys) == count else None

    def _put_in_order(self) -> None:
        """Sort newly added keys into the last run. A dict keeps insertion order, so they are its last keys.

        The runs are detached meanwhile, so that they are rebuilt after an exception that the state machine catches.
        """
        new_count = len(self.pairs) - self._sorted_count
        runs, self._runs = self._runs, []
        self._sorted_count = 0
        if not runs or len(runs[-1]) >= _RUN_KEYS:
            while len(runs) > 1 and len(runs[-2]) < _RUN_RATIO * len(runs[-1]):
                runs[-2:] = [sorted(runs[-2] + runs[-1])]
            runs.append([])
        keys = runs[-1]
        new = list(islice(reversed(self.pairs), new_count))
        if new_count <= max(_INSERT_MIN, len(keys) >> _INSERT_SHIFT):
            for key in new:
                insort(keys, key)
        else:
            keys.extend(new)
            keys.sort()
        sorted_count = len(self.pairs)
        self._runs = runs
        self._sorted_count = sorted_count


class GenerationView:
    """A view of a write buffer as it was when a scan began (snapshot isolation).

    A write saves the old value only in the newest view, and older views reach it through the ``next`` chain. So the
    cost of a write does not depend on the number of open scans, and saved values are freed with the views.
    """

    __slots__ = ("__weakref__", "_generation", "next", "overwritten", "pairs")

    def __init__(self, generation: Generation) -> None:
        self._generation = generation
        self.pairs = generation.pairs
        self.next: GenerationView | None = None
        self.overwritten: dict[bytes, bytes | EllipsisType | None] = {}
        """The old values of the keys written between this view and the next. An ellipsis means the key was absent."""

    @property
    def emptied(self) -> EmptyRanges:
        """The key ranges known to hold only deleted rows, which a scan may skip.

        No range may be skipped once the write buffer has changed since this view was taken.
        """
        return EmptyRanges() if any(self._overwritten_since()) else self._generation.emptied

    def between(self, start: bytes, stop: bytes | None, count: int, is_reverse: bool) -> tuple[Changes, bytes | None]:
        """Return the first buffered changes in a key range as they were when this view was taken.

        Also returns the key up to which no change is left out (None for the whole range).
        """
        changes, bound = self._generation.between(start, stop, count, is_reverse)
        for overwritten in self._overwritten_since():
            for key in changes.keys() & overwritten.keys():
                value = overwritten[key]
                if isinstance(value, EllipsisType):
                    del changes[key]
                else:
                    changes[key] = value
        return changes, bound

    def _overwritten_since(self) -> tuple[dict[bytes, bytes | EllipsisType | None], ...]:
        """Return the old values of the keys overwritten since this view was taken, so that a scan can still see them.

        Newer views' values come first, so that the oldest value wins when they are merged. This also shortens the chain
        of views.
        """
        while self.next is not None and self.next.next is not None:
            for key, value in self.next.overwritten.items():
                self.overwritten.setdefault(key, value)
            self.next = self.next.next
        return (self.overwritten,) if self.next is None else (self.next.overwritten, self.overwritten)


def merge_buffered(
    read: Read,
    generations: tuple[Generation | GenerationView, ...],
    start: bytes,
    stop: bytes | None,
    count: int,
    is_reverse: bool,
    covered: Changes = NO_CHANGES,
) -> Window:
    """Read a window of stored rows and apply the unflushed changes of the write buffers ``generations``, oldest first.

    Each source yields only its first ``count`` keys, so the window ends where the first source runs out. For example,
    ``count`` is 2, the file has a, c and e, and a buffer deletes a and adds b and d. The buffer's first two changes
    end at b, so the file is read only through b. The result is the row b, with the bound b.

    Key ranges that the newest buffer knows to be empty are skipped, and newly found ones are recorded in it.
    """
    emptied = generations[-1].emptied
    start, stop = emptied.beyond(start, stop, is_reverse=is_reverse)
    changes: Changes = {}
    bound: bytes | None = None  # the key at which a source has run out; the range never reaches beyond it
    for generation in generations:
        if generation.pairs:
            found, last_changed = generation.between(start, stop, count, is_reverse)
            changes |= found
            if last_changed is not None:
                bound = last_changed
                start, stop = _passed(start, stop, bound, is_reverse)
    rows, last_stored = read(start, stop, count, is_reverse, changes | covered if covered else changes)
    if last_stored is not None:
        bound = last_stored
        start, stop = _passed(start, stop, bound, is_reverse)
    if changes:
        rows = _merge(rows, changes, start, stop, is_reverse)
    if not rows and bound is not None:
        emptied.add(start, stop)
    return rows, bound


def _merge(rows: list[Row], changes: Changes, start: bytes, stop: bytes | None, is_reverse: bool) -> list[Row]:
    """Apply the changes within a key range to its sorted rows. A row that has not changed costs no Python step."""
    merged = rows[::-1] if is_reverse else rows.copy()
    for key, value in changes.items():
        if start <= key and (stop is None or key < stop):
            _apply_change(merged, key, value)
    return merged[::-1] if is_reverse else merged


def _apply_change(rows: list[Row], key: bytes, value: bytes | None) -> None:
    """Insert or replace the row ``key`` among rows in ascending order, or delete it if ``value`` is None."""
    at = bisect_left(rows, (key,))
    is_stored = at < len(rows) and rows[at][0] == key
    rows[at : at + is_stored] = () if value is None else ((key, value),)


def _passed(start: bytes, stop: bytes | None, bound: bytes, is_reverse: bool) -> tuple[bytes, bytes | None]:
    """Return the part of a range that a scan has covered when it reaches the key ``bound``."""
    return (bound, stop) if is_reverse else (start, bound + b"\0")


def scan_by_windows(
    window: Callable[[bytes, bytes | None, int, bool], Window], start: bytes, stop: bytes | None, *, is_reverse: bool
) -> Iterator[Row]:
    """Iterate over the rows with ``start <= key < stop``, reading them in batches of growing size.

    Each batch is consistent in itself, and no transaction is held between batches.
    """
    count = _WINDOW_MIN
    while True:
        rows, bound = window(start, stop, count, is_reverse)
        yield from rows
        if bound is None:
            return
        if is_reverse:
            stop = bound
        else:
            start = bound + b"\0"
        count = min(count * _WINDOW_GROWTH, _WINDOW_MAX)
