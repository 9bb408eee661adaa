"""What was changed and is not in the file yet, and how it is laid over the rows that are.

A state store keeps two generations of it: the one that takes changes, and the one that a flush is writing. Both are
plain dictionaries (a deleted key has None), because reading one key is what a state machine does most. Key order is
made when somebody scans, and only for the keys that came since the last scan.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import islice
from types import EllipsisType
from typing import Final
from weakref import ref

Row = tuple[bytes, bytes]
Changes = dict[bytes, bytes | None]
NO_CHANGES: Final[Changes] = {}

_INSERT_MIN: Final = 8
_INSERT_SHIFT: Final = 7
"""One new key is inserted in order for up to this power of two of old keys; more of them are sorted in."""

_BEHIND_ALL: Final = b"\xff" * 512
"""Longer than any key."""
_EDGES_MAX: Final = 2_000
"""Of stretches that were emptied: each row that is put into one makes two more."""

_WINDOW_MIN: Final = 8
_WINDOW_MAX: Final = 512
_WINDOW_GROWTH: Final = 4

Window = tuple[list[Row], bytes | None]
"""The first rows of a range, and up to which key (None: its end) they are complete."""
Read = Callable[[bytes, bytes | None, int, bool, Changes], Window]
"""``read(start, stop, count, is_reverse, covered)``: a window of about so many rows, or fewer. Any value will do for a
key that is ``covered``: something lies over it."""


class Emptied:
    """Stretches of keys in which a scan has found deleted rows only, so that the next scan need not pass over them.

    Who takes the first row of a queue again and again would else pass over all that were taken since the last flush.
    They save time and no more: all are forgotten when many rows were put between them.
    """

    __slots__ = ("_edges",)

    def __init__(self) -> None:
        self._edges: list[bytes] = []
        """Where a stretch begins, and where it has ended, in turn: an odd number of edges lies below what is in one."""

    def __len__(self) -> int:
        return len(self._edges)

    def add(self, start: bytes, end: bytes | None) -> None:
        """There is no row in ``start <= key < end`` (None: to the last key); joined with the stretches it touches."""
        edges, end = self._edges, _BEHIND_ALL if end is None else end
        first, last = bisect_left(edges, start), bisect_right(edges, end)
        edges[first:last] = [start] * (first % 2 == 0) + [end] * (last % 2 == 0)

    def put(self, key: bytes) -> None:
        """There is a row; what lies on both sides of it stays empty."""
        at = bisect_right(self._edges, key)
        if at % 2:
            if len(self._edges) < _EDGES_MAX:
                self._edges[at:at] = key, key + b"\0"
            else:
                self._edges.clear()

    def beyond(self, start: bytes, stop: bytes | None, *, is_reverse: bool) -> tuple[bytes, bytes | None]:
        """The range without the stretch that a scan of it would begin in."""
        if is_reverse:
            at = bisect_left(self._edges, _BEHIND_ALL if stop is None else stop)
            return (start, self._edges[at - 1]) if at % 2 else (start, stop)
        at = bisect_right(self._edges, start)
        return (self._edges[at], stop) if at % 2 else (start, stop)


class Generation:
    """Changes by key; no key is ever taken out.

    ``pairs`` may be written directly until somebody scans: from then on ``emptied`` and the moments have to know.
    ``late`` are more changes, which nobody reads before they are written.
    """

    __slots__ = ("_keys", "_moment", "emptied", "late", "pairs")

    def __init__(self, pairs: Changes | None = None) -> None:
        self.pairs: Changes = {} if pairs is None else pairs
        self.emptied = Emptied()
        self.late: Iterable[tuple[bytes, bytes | None]] = ()
        self._keys: list[bytes] = []
        self._moment: Callable[[], Moment | None] = _no_moment
        """The last one, if somebody still has it or one before it."""

    def begin_moment(self) -> Moment:
        """As it is now."""
        moment, last = Moment(self), self._moment()
        if last is not None:
            last.next = moment
        self._moment = ref(moment)
        return moment

    def write(self, key: bytes, value: bytes | None) -> None:
        """Change one key, and let each moment stay what it was."""
        moment = self._moment()
        if moment is not None and key not in moment.overwritten:
            moment.overwritten[key] = self.pairs.get(key, ...)
        if value is not None:
            self.emptied.put(key)
        self.pairs[key] = value

    def update(self, changes: Mapping[bytes, bytes | None]) -> None:
        """Change these keys, where there is no moment; ``pairs.update`` will do until somebody has scanned."""
        if self.emptied:
            for key, value in changes.items():
                if value is not None:
                    self.emptied.put(key)
        self.pairs.update(changes)

    def whole(self) -> Changes:
        """With those that are late, which are made here, and kept in case that there is no room for them yet."""
        made = dict(self.late)
        self.late = made.items()
        return self.pairs | made

    def keys_between(self, start: bytes, stop: bytes | None, *, count_max: int, is_reverse: bool) -> list[bytes]:
        """The first ``count_max`` changed keys of ``start <= key < stop``, or with ``is_reverse`` the last ones,
        descending."""
        self._put_in_order()
        keys = self._keys
        first = bisect_left(keys, start) if start else 0
        last = len(keys) if stop is None else bisect_left(keys, stop)
        if is_reverse:
            return keys[max(first, last - count_max) : last][::-1]
        return keys[first : min(last, first + count_max)]

    def between(self, start: bytes, stop: bytes | None, count: int, is_reverse: bool) -> tuple[Changes, bytes | None]:
        """The first changes of the range, at most ``count``, and up to which key (None: its end) they are complete."""
        keys = self.keys_between(start, stop, count_max=count, is_reverse=is_reverse)
        pairs = self.pairs
        return {key: pairs[key] for key in keys}, keys[-1] if len(keys) == count else None

    def _put_in_order(self) -> None:
        """A dictionary keeps the order of insertion, so the keys that are new here are its last ones.

        The list is taken out meanwhile: after an error in the middle, which a state machine may catch, it is made anew.
        """
        new_count = len(self.pairs) - len(self._keys)
        if not new_count:
            return
        keys, self._keys = self._keys, []
        new = list(islice(reversed(self.pairs), new_count))
        if new_count <= max(_INSERT_MIN, len(keys) >> _INSERT_SHIFT):
            for key in new:
                insort(keys, key)
        else:
            keys.extend(new)
            keys.sort()
        self._keys = keys


def _no_moment() -> None:
    return None


class Moment:
    """A generation as it was when a scan of it began.

    A write notes what it overwrites once, with the last moment, however many there are; those before it find it by the
    chain that leads there. So it costs the same with any number of open scans, and is forgotten with them.
    """

    __slots__ = ("__weakref__", "_generation", "next", "overwritten", "pairs")

    def __init__(self, generation: Generation) -> None:
        self._generation = generation
        self.pairs = generation.pairs
        self.next: Moment | None = None
        self.overwritten: dict[bytes, bytes | EllipsisType | None] = {}
        """What was there before the first write since this moment, up to the next one; an ellipsis: no change."""

    @property
    def emptied(self) -> Emptied:
        """What is known to be empty is so at present: that helps only as long as nothing was written since."""
        return Emptied() if any(self._overwritten_since()) else self._generation.emptied

    def between(self, start: bytes, stop: bytes | None, count: int, is_reverse: bool) -> tuple[Changes, bytes | None]:
        """See ``Generation.between``; fewer where some came later."""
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
        """The last moment's and this one's, which has taken over those between: the earliest value counts."""
        while self.next is not None and self.next.next is not None:
            for key, value in self.next.overwritten.items():
                self.overwritten.setdefault(key, value)
            self.next = self.next.next
        return (self.overwritten,) if self.next is None else (self.next.overwritten, self.overwritten)


def lay_over(
    read: Read,
    generations: tuple[Generation | Moment, ...],
    start: bytes,
    stop: bytes | None,
    count: int,
    is_reverse: bool,
    covered: Changes = NO_CHANGES,
) -> Window:
    """A window of what ``read`` finds with the generations (older first) laid over it, as far as all of them reach.

    It passes over what the last one knows to be empty, and tells it what else is.
    """
    emptied = generations[-1].emptied
    start, stop = emptied.beyond(start, stop, is_reverse=is_reverse)
    changes: Changes = {}
    bound: bytes | None = None
    for generation in generations:
        if generation.pairs:
            found, reach = generation.between(start, stop, count, is_reverse)
            changes = changes | found if changes else found
            if reach is not None and (bound is None or (reach > bound if is_reverse else reach < bound)):
                bound = reach
    if bound is not None:
        start, stop = _passed(start, stop, bound, is_reverse)
    rows, reach = read(start, stop, count, is_reverse, changes | covered if covered else changes)
    bound = reach or bound
    if changes:
        rows = _merge(rows, changes, bound, is_reverse)
    if not rows and bound is not None:
        emptied.add(*_passed(start, stop, bound, is_reverse))
    return rows, bound


def _merge(rows: list[Row], changes: Changes, bound: bytes | None, is_reverse: bool) -> list[Row]:
    merged: Changes = dict(rows)
    merged |= changes
    laid: list[Row] = []
    for key in sorted(merged, reverse=is_reverse):
        if bound is not None and (key < bound if is_reverse else key > bound):
            break
        value = merged[key]
        if value is not None:
            laid.append((key, value))
    return laid


def _passed(start: bytes, stop: bytes | None, bound: bytes, is_reverse: bool) -> tuple[bytes, bytes | None]:
    """The part of a range that a scan has behind it when it has come to the key ``bound``."""
    return (bound, stop) if is_reverse else (start, bound + b"\0")


def scan_by_windows(
    window: Callable[[bytes, bytes | None, int, bool], Window], start: bytes, stop: bytes | None, *, is_reverse: bool
) -> Iterator[Row]:
    """Rows of ``start <= key < stop`` in windows that grow, up to a number of rows.

    Each window is consistent in itself, and nothing is held from one to the next.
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
