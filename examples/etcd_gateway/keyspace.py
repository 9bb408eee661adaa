"""etcd's data model, multiversion concurrency control (MVCC): keys with their recent history.

Each request that changes keys gets the next *revision*. The history serves reads of past revisions and watches.
replog's own watch cannot replace it, because that may skip to the newest values, and etcd's may not.
"""

from collections.abc import Iterable, Iterator
from itertools import islice

from msgspec import Struct
from msgspec.structs import replace

import replog

from . import errors
from .budget import Meter
from .errors import EtcdError
from .messages import Event, EventType, Filter, Header, KeyRange, KeyValue, WatchCreateRequest, WatchResponse

KEY_BYTES_MAX = 400
"""A table's key has about 480 bytes, in which a zero byte counts twice. The history adds a revision."""
CHANGES_MAX = 1_000
"""The keys that one revision may change. A long command would delay the leader's heartbeats."""
PAGE_CHANGES = 200
PAGE_BYTES = 2**20
"""A page of events ends at the first revision boundary after ``PAGE_CHANGES`` changes or this many bytes of values."""


class Head(Struct, frozen=True):
    """The newest revision, the number of keys that it has changed, and the oldest revision that can be read."""

    revision: int = 1
    change_count: int = 0
    compacted: int = 0


class Keyspace(replog.Part):
    """The keys and their history. The history keeps the last ``revisions_kept`` revisions."""

    heads = replog.Table[None, Head]()
    current = replog.Table[bytes, KeyValue]()
    by_lease = current.index(lambda kv: kv.lease)
    versions = replog.Table[tuple[bytes, int], KeyValue]()  # by key and revision, including deletions
    changes = replog.Table[tuple[int, int], bytes]()  # the changed keys, by revision and position in it

    def __init__(self, revisions_kept: int) -> None:
        self.revisions_kept = revisions_kept

    @replog.query
    def head(self) -> Head:
        return self.heads.get(None, Head())

    def header(self) -> Header:
        return Header(self.head().revision)

    def check_readable(self, revision: int) -> None:
        """Reject a revision that is not in the history. Zero stands for the newest."""
        if revision > self.head().revision:
            raise EtcdError(*errors.FUTURE_REVISION)
        if 0 < revision < self.head().compacted:
            raise EtcdError(*errors.COMPACTED)

    def read(self, keys: KeyRange, revision: int, meter: Meter) -> Iterator[KeyValue]:
        """Iterate over a range in key order, as it was at a readable revision. Charge every row visited."""
        rows = meter.charged(self.rows(keys, revision))
        return rows if revision <= 0 else _as_of(revision, rows)

    def rows(self, keys: KeyRange, revision: int) -> Iterator[KeyValue]:
        """Iterate over the rows that ``read`` visits. For a past revision, those are all versions of the keys."""
        if revision <= 0:
            return (kv for _, kv in self.current.scan(start=keys.key, stop=keys.stop))
        return (kv for _, kv in self.versions.scan(start=(keys.key,), stop=(keys.stop,) if keys.stop else None))

    def write(self, kv: KeyValue) -> None:
        """Store a new version or a deletion. Its ``mod_revision`` is the newest revision, or starts the next one."""
        head = self.head()
        revision = kv.mod_revision
        position = head.change_count if revision == head.revision else 0
        if position >= CHANGES_MAX:
            raise errors.unsupported(f"changing more than {CHANGES_MAX} keys in one request")
        if len(kv.key) + kv.key.count(0) > KEY_BYTES_MAX:
            raise EtcdError(
                errors.Code.INVALID_ARGUMENT, f"etcd_gateway does not support keys over {KEY_BYTES_MAX} bytes"
            )
        if kv.version:
            self.current[kv.key] = kv
        else:
            del self.current[kv.key]
        self.versions[kv.key, revision] = kv
        self.changes[revision, position] = kv.key
        self.heads[None] = head = Head(revision, position + 1, max(head.compacted, revision - self.revisions_kept))
        self._discard_before(head.compacted)

    def compact(self, revision: int) -> None:
        """Make older revisions unreadable. Later writes free their space."""
        if revision <= self.head().compacted:
            raise EtcdError(*errors.COMPACTED)
        self.check_readable(revision)
        self.heads[None] = replace(self.head(), compacted=revision)

    def _discard_before(self, compacted: int) -> None:
        """Drop two old changes for each new one, so that the history shrinks and no command takes long."""
        for (revision, position), key in islice(self.changes.scan(stop=(compacted,)), 2):
            del self.changes[revision, position]
            if replaced := self._version_before(key, revision):
                del self.versions[key, replaced.mod_revision]
            if not self.versions[key, revision].version:
                del self.versions[key, revision]

    def _version_before(self, key: bytes, revision: int) -> KeyValue | None:
        older = self.versions.scan(start=(key,), stop=(key, revision), reverse=True)
        return next((kv for _, kv in islice(older, 1) if kv.version), None)

    @replog.query
    def events(self, watch: WatchCreateRequest, start: int) -> WatchResponse:
        """Return a page of events from revision ``start``. Its header has the last revision that it covers."""
        head = self.head()
        if start < head.compacted:
            return WatchResponse(watch_id=watch.watch_id, canceled=True, compact_revision=head.compacted)
        events = list[Event]()
        size_bytes = 0
        through = head.revision
        for count, ((revision, position), key) in enumerate(self.changes.scan(start=(start,))):
            if position == 0 and (count >= PAGE_CHANGES or size_bytes >= PAGE_BYTES):
                through = revision - 1
                break
            if not watch.includes(key):
                continue
            kv = self.versions[key, revision]
            size_bytes += len(kv.value)
            if (Filter.NOPUT if kv.version else Filter.NODELETE) not in watch.filters:
                previous = self._version_before(key, revision) if watch.prev_kv else None
                events.append(Event(EventType.PUT if kv.version else EventType.DELETE, kv, previous))
                size_bytes += len(previous.value if previous else b"")
        return WatchResponse(Header(through), watch.watch_id, events=tuple(events))

    @replog.invariant
    def history_ends_in_the_current_keys(self) -> bool:
        replayed = list(_as_of(self.head().revision, self.versions.values()))
        return replayed == list(self.current.values())

    @replog.invariant
    def history_has_every_readable_revision(self) -> bool:
        head = self.head()
        revisions = {revision for (revision, _), key in self.changes.items() if (key, revision) in self.versions}
        return revisions >= set(range(max(head.compacted, 2), head.revision + 1))


def _as_of(revision: int, versions: Iterable[KeyValue]) -> Iterator[KeyValue]:
    """Pick each key's version at ``revision`` from versions in the order of key and revision."""
    newest = {kv.key: kv for kv in versions if kv.mod_revision <= revision}
    return (kv for kv in newest.values() if kv.version)
