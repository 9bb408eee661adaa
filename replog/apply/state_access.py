"""What a state machine may do with the state, checked where it is called.

``apply`` gets a ``StagedState``, whose writes wait until their command has succeeded; ``query`` gets a ``Reader``. Both
refuse at once what no store could keep, with the same rules over every store: a mistake is then an error of the command
that made it, the same on every replica, and never a failure of a flush that comes later.

Rules protected: what a command reads depends on the log alone (nothing is read from what an earlier command or a query
left open, nothing is written outside ``apply``); what the store itself could not read is remembered, because a state
machine that swallows that error would answer something that the log does not say.

How many frames a store needs to find a row depends on whether it has been flushed, which is another moment on every
replica. So a command that is near the end of its stack reads with some more of it: it may read wherever it may call.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final, NoReturn, TypeVar, overload
from weakref import ref

from replog.errors import StorageError
from replog.state_machine import KEY_BYTES_MAX, VALUE_BYTES_MAX, WRITES_BYTES_MAX, WRITES_MAX
from replog.storage.state.interface import StateStore
from replog.storage.state.write_buffer import Generation, Window, lay_over, scan_by_windows

from .fixed_stack import get_limit, set_limit

Rows = Iterator[tuple[bytes, bytes]]
_Window = Callable[[bytes, bytes | None, int, bool], Window]
_T = TypeVar("_T")

_STORE_FRAMES: Final = 100
"""More than any store goes down."""
_NO_WRITES: Final = "a query can't write: submit a command, and write in apply"
SMALL_VALUE_BYTES = 1024
"""Values up to this are bounded by the number of a command's writes, larger ones are added up."""


class _ClosedStore:
    """Stands in for the store behind the query that a view was given to: whoever kept it learns that here."""

    def _refuse(self, *_: object, **__: object) -> NoReturn:
        raise RuntimeError("a view works inside the query that it was given to, and nowhere else")

    get = window = _refuse


_CLOSED_STORE: Final[Any] = _ClosedStore()


class Reader:
    """A StateView over a store, until it is closed."""

    __slots__ = ("_scans", "_store", "failure", "misuse")

    def __init__(self, store: StateStore) -> None:
        self._store = store
        self._scans: set[ref[Rows]] = set()
        """Those that somebody still has; one that was let go of holds no rows any more."""
        self.failure: StorageError | None = None
        """The first error that the store itself raised; whatever was answered since may be wrong."""
        self.misuse = ""
        """The first call that was refused, for whoever checks a state machine."""

    @overload
    def get(self, key: bytes) -> bytes | None: ...

    @overload
    def get(self, key: bytes, default: bytes) -> bytes: ...

    def get(self, key: bytes, default: bytes | None = None) -> bytes | None:
        """See ``StateView.get``."""
        if type(key) is not bytes or not 0 < len(key) <= KEY_BYTES_MAX:
            self._refuse_key("get", key)
        try:
            value = self._store.get(key)
        except StorageError as error:
            self._remember(error)
            raise
        return default if value is None else value

    def scan(
        self, prefix: bytes = b"", *, start: bytes | None = None, stop: bytes | None = None, is_reverse: bool = False
    ) -> Rows:
        """See ``StateView.scan``."""
        first, last = self._range(prefix, start, stop)
        return self._scan(self._store.window, first, last, is_reverse)

    def _scan(self, read: _Window, first: bytes, last: bytes | None, is_reverse: bool) -> Rows:
        rows = scan_by_windows(partial(self._window, read), first, last, is_reverse=is_reverse)
        self._scans.add(ref(rows, self._scans.discard))
        return rows

    def put(self, key: bytes, value: bytes) -> None:
        """Only a ``State`` has it."""
        raise TypeError(_NO_WRITES)

    def delete(self, key: bytes) -> None:
        """Only a ``State`` has it."""
        raise TypeError(_NO_WRITES)

    def close(self) -> None:
        """The query is over: nothing is read any more, and the iterators that it left open end."""
        self._store = _CLOSED_STORE
        if self._scans:
            self._end_scans()

    def _end_scans(self) -> None:
        for reference in list(self._scans):
            rows: Any = reference()
            try:
                if rows is not None:
                    rows.close()
            except ValueError:  # a thread that was left behind is reading it at this moment
                self.misuse = self.misuse or "a scan was read in another thread, after its command or query"
        self._scans.clear()

    def _window(self, read: _Window, start: bytes, stop: bytes | None, count: int, is_reverse: bool) -> Window:
        try:
            return read(start, stop, count, is_reverse)
        except StorageError as error:
            self._remember(error)
            raise

    def _range(self, prefix: bytes, start: bytes | None, stop: bytes | None) -> tuple[bytes, bytes | None]:
        for name, bound in (("prefix", prefix), ("start", start), ("stop", stop)):
            if type(bound) is not bytes and (bound is not None or name == "prefix"):
                self._refuse(TypeError(f"scan: {name} is bytes, not {type(bound).__name__}"))
        return scan_range(prefix, start, stop)

    def _remember(self, error: StorageError) -> None:
        self.failure = self.failure or error

    def _refuse(self, error: TypeError | ValueError) -> NoReturn:
        self.misuse = self.misuse or f"{type(error).__name__}: {error}"
        raise error

    def _refuse_key(self, called: str, key: Any) -> NoReturn:
        if type(key) is not bytes:
            self._refuse(TypeError(f"{called}: a key is bytes, not {type(key).__name__}"))
        self._refuse(ValueError(f"{called}: a key has 1 to {KEY_BYTES_MAX} bytes, not {len(key):,}"))


class _Closed(dict[bytes, bytes | None]):
    """Stands in for what is staged while no command runs: whoever kept the state learns that here."""

    def _refuse(self, *_: object) -> NoReturn:
        raise RuntimeError("a state works inside the apply that it was given to, and nowhere else")

    __contains__ = __setitem__ = __len__ = _refuse


_CLOSED = _Closed()


class StagedState(Reader):
    """A State whose writes wait until their command has succeeded.

    The Applier calls ``begin`` before the commands of a slot and ``end`` after them. After each command it takes
    what is ``staged`` and, if it ``is_untidy``, lets it ``forget`` what the command left behind.
    """

    __slots__ = ("_own", "_usual_writes", "is_untidy", "large_bytes", "staged")

    def __init__(self, store: StateStore) -> None:
        super().__init__(store)
        self.staged: dict[bytes, bytes | None] = _CLOSED
        self.is_untidy = False
        self.large_bytes = 0
        self._own: Generation | None = None
        """What is staged, as scans see it; made by the first one over it, which is told of each write from then on."""
        self._usual_writes = WRITES_MAX
        """With fewer keys a small row is put without a further look; 0 where a scan has to know of it."""

    def begin(self) -> None:
        """Commands are run from here on; only now may anything be read or written."""
        self.staged = {}

    def end(self) -> None:
        """No command is run any more, or not now."""
        self.staged = _CLOSED

    def successor(self) -> StagedState:
        """Takes this one's place, which some command has kept: it works no more."""
        successor = StagedState(self._store)
        successor.failure, successor.misuse = self.failure, self.misuse
        successor.staged, self.staged = self.staged, _CLOSED
        return successor

    def forget(self) -> None:
        """One command is over: the iterators that it left open end."""
        self._end_scans()
        self._own, self._usual_writes = None, WRITES_MAX
        self.large_bytes = 0
        self.is_untidy = False

    @overload
    def get(self, key: bytes) -> bytes | None: ...

    @overload
    def get(self, key: bytes, default: bytes) -> bytes: ...

    def get(self, key: bytes, default: bytes | None = None) -> bytes | None:
        """See ``StateView.get``."""
        if type(key) is not bytes or not 0 < len(key) <= KEY_BYTES_MAX:
            self._refuse_key("get", key)
        if key in self.staged:
            value = self.staged[key]
        else:
            try:
                try:
                    value = self._store.get(key)
                except RecursionError:
                    limit = get_limit()
                    set_limit(limit)  # raises where it could not be given back, before it is raised
                    set_limit(limit + _STORE_FRAMES)
                    try:
                        value = self._store.get(key)
                    finally:
                        set_limit(limit)
            except StorageError as error:
                self._remember(error)
                raise
        return default if value is None else value

    def put(self, key: bytes, value: bytes) -> None:
        """See ``State.put``."""
        staged = self.staged
        if (
            type(key) is bytes
            and key
            and len(key) <= KEY_BYTES_MAX
            and type(value) is bytes
            and len(value) <= SMALL_VALUE_BYTES
            and len(staged) < self._usual_writes
        ):
            staged[key] = value
        else:
            self._put_unusual(key, value)

    def _put_unusual(self, key: bytes, value: bytes) -> None:
        """What is no key, no value, large, one of very many, or maybe in the way of a scan."""
        if type(key) is not bytes or not 0 < len(key) <= KEY_BYTES_MAX:
            self._refuse_key("put", key)
        self._check_room(key)
        if type(value) is not bytes or len(value) > SMALL_VALUE_BYTES:
            self._take_large(value)
        self._write(key, value)

    def delete(self, key: bytes) -> None:
        """See ``State.delete``."""
        if type(key) is not bytes or not 0 < len(key) <= KEY_BYTES_MAX:
            self._refuse_key("delete", key)
        if len(self.staged) < self._usual_writes:
            self.staged[key] = None
        else:
            self._check_room(key)
            self._write(key, None)

    def _write(self, key: bytes, value: bytes | None) -> None:
        """With enough stack for what scans have to be told: how much that is depends on when each was let go of."""
        if self._own is None:
            self.staged[key] = value
        else:
            _with_stack(self._own.write, key, value)

    def scan(
        self, prefix: bytes = b"", *, start: bytes | None = None, stop: bytes | None = None, is_reverse: bool = False
    ) -> Rows:
        """See ``StateView.scan``."""
        first, last = self._range(prefix, start, stop)
        self.is_untidy = True  # first: an error in here must leave nothing that is not forgotten
        if not len(self.staged):
            return self._scan(self._store.window, first, last, is_reverse)
        self._own, self._usual_writes = self._own or Generation(self.staged), 0
        window = partial(lay_over, self._store.window, (self._own.begin_moment(),))
        return self._scan(window, first, last, is_reverse)

    def _window(self, read: _Window, start: bytes, stop: bytes | None, count: int, is_reverse: bool) -> Window:
        try:
            return _with_stack(read, start, stop, count, is_reverse)
        except StorageError as error:
            self._remember(error)
            raise

    def _take_large(self, value: Any) -> None:
        if type(value) is not bytes:
            self._refuse(TypeError(f"put: a value is bytes, not {type(value).__name__}"))
        if len(value) > VALUE_BYTES_MAX:
            self._refuse(ValueError(f"put: a value has at most {VALUE_BYTES_MAX:,} bytes, not {len(value):,}"))
        if self.large_bytes + len(value) > WRITES_BYTES_MAX:
            self._refuse(ValueError(f"put: one command writes at most {WRITES_BYTES_MAX:,} bytes"))
        self.is_untidy = True
        self.large_bytes += len(value)

    def _check_room(self, key: bytes) -> None:
        if len(self.staged) >= WRITES_MAX and key not in self.staged:
            self._refuse(ValueError(f"one command writes at most {WRITES_MAX:,} keys"))


def scan_range(prefix: bytes, start: bytes | None, stop: bytes | None) -> tuple[bytes, bytes | None]:
    """The half-open key range that a scan's arguments mean together.

    A bound may be longer than any key, like one that begins behind the last key of a page; one byte more than a key
    has is as good as all of them, and every store takes that.
    """
    last = _after_prefix(prefix)
    if stop is not None and (last is None or stop < last):
        last = stop
    first = max(prefix, start or b"")
    return first[: KEY_BYTES_MAX + 1], last if last is None else last[: KEY_BYTES_MAX + 1]


def _with_stack(call: Callable[..., _T], *arguments: Any) -> _T:
    """Call with some more stack where there is too little. An error in the middle has changed nothing for the worse."""
    try:
        return call(*arguments)
    except RecursionError:
        limit = get_limit()
        set_limit(limit)  # raises where it could not be given back, before it is raised
        set_limit(limit + _STORE_FRAMES)
        try:
            return call(*arguments)
        finally:
            set_limit(limit)


def _after_prefix(prefix: bytes) -> bytes | None:
    """The first key that is above every key under ``prefix``; None if there is none."""
    trimmed = prefix.rstrip(b"\xff")
    return trimmed[:-1] + bytes([trimmed[-1] + 1]) if trimmed else None
