"""Sessions: what makes a retried command run once.

A session's id is its place in the log, so it is never used again. It belongs to whoever
holds the secret behind its key (``submissions``). Its commands carry consecutive sequence numbers;
the table remembers the last one that ran and the replies the client has not acknowledged. None of these is let go: when
too much is kept, no more of the session is run until the client has acknowledged some. Where all sessions together keep
too much, those that keep the most go as a whole. Everything here happens in log order on log time alone, so every
replica has the same table (Ongaro, section 6.3, for the idea; ids and expiry are our own).

Never: read a clock.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import OrderedDict
from collections.abc import Iterable, Iterator
from operator import attrgetter

import attrs
import msgspec
from attrs.validators import ge

from replog.paxos.ballot import BEFORE_LOG, Slot
from replog.paxos.option_validation import kinds_checked

from .limits import ALL_REPLIES_KEPT_BYTES_MAX, OFFSET_BITS, REPLIES_KEPT_BYTES_MAX
from .outcomes import Replies


@attrs.frozen(kw_only=True, field_transformer=kinds_checked)
class SessionOptions:
    """Limits of the session table; the same on every member, since expiry must be the same everywhere."""

    sessions_max: int = attrs.field(default=10_000, validator=ge(1))
    """More sessions than this: one that never ran a command goes, or else the least recently applied one."""
    session_idle_max_s: int = attrs.field(default=3_600, validator=ge(1))
    """A session that applied nothing for this much log time goes."""
    replies_kept_max: int = attrs.field(default=65_536, validator=ge(1))
    """Unacknowledged replies kept for one session; with so many no more of it is run until some are acknowledged."""
    digest_interval_slots: int = attrs.field(default=16, validator=ge(1))
    """Digests are compared between replicas at multiples of this."""


class CachedReplies(msgspec.Struct, array_like=True, gc=False):
    """Replies of one slot, or a piece of them, that the client has not acknowledged; the same on every replica but for
    the texts of those that failed."""

    first_sequence: int
    slot: Slot
    first_offset: int
    replies: list[bytes]
    failed: list[int]
    weight_bytes: int
    """Of all replies together; a failed one counts as ``FAILURE_BYTES_MAX``."""

    @property
    def last_sequence(self) -> int:
        return self.first_sequence + len(self.replies) - 1


_FIRST_SEQUENCE, _LAST_SEQUENCE = attrgetter("first_sequence"), attrgetter("last_sequence")


class _Record(msgspec.Struct, array_like=True):
    """A session as it is stored."""

    key: bytes
    last_sequence: int
    last_slot: Slot
    last_rank: int
    last_time_ms: int
    kept: list[CachedReplies]


class Session:
    """One client's place in the log."""

    __slots__ = (
        "counted_bytes",
        "kept",
        "kept_bytes",
        "kept_count",
        "key",
        "last_rank",
        "last_sequence",
        "last_slot",
        "last_time_ms",
        "number",
    )

    def __init__(self, number: int, key: bytes) -> None:
        self.number = number
        self.key = key
        self.last_sequence = 0
        self.last_slot = BEFORE_LOG
        self.last_rank = 0
        self.last_time_ms = 0
        self.kept: list[CachedReplies] = []
        """Ascending and without gaps."""
        self.kept_count = 0
        self.kept_bytes = 0
        self.counted_bytes = 0
        """What of ``kept_bytes`` is in the sum over all sessions."""

    def room(self, replies_kept_max: int) -> int:
        """How many more commands may be run before the client has acknowledged some."""
        return replies_kept_max - self.kept_count if self.kept_bytes < REPLIES_KEPT_BYTES_MAX else 0

    def keep(self, kept: CachedReplies) -> None:
        """Remember replies until the client acknowledges them."""
        count = len(kept.replies)
        self.kept.append(kept)
        self.kept_count += count
        self.kept_bytes += kept.weight_bytes
        self.last_sequence += count

    def forget_below(self, acknowledged_below: int) -> None:
        """The client has these replies."""
        gone = 0
        for oldest in self.kept:
            if oldest.first_sequence + len(oldest.replies) > acknowledged_below:
                break
            gone += 1
            self.kept_count -= len(oldest.replies)
            self.kept_bytes -= oldest.weight_bytes
        if gone:
            del self.kept[:gone]

    def replies(self, first_sequence: int, last_sequence: int) -> Iterator[tuple[Replies, int]]:
        """What was answered the first time, as far as it is kept, and at most how much each piece weighs.

        A client may ask for one reply thousands of times in a slot, so what is kept beside it must cost nothing.
        """
        start = bisect_left(self.kept, first_sequence, key=_LAST_SEQUENCE)
        stop = bisect_right(self.kept, last_sequence, key=_FIRST_SEQUENCE)
        for kept in self.kept[start:stop]:
            first = max(kept.first_sequence, first_sequence)
            yield _part(kept, self.number, first, min(kept.last_sequence, last_sequence)), kept.weight_bytes


def _part(kept: CachedReplies, session: int, first: int, last: int) -> Replies:
    """Those from ``first`` to ``last``, as they were told."""
    start, stop = first - kept.first_sequence, last - kept.first_sequence + 1
    failed = kept.failed[bisect_left(kept.failed, start) : bisect_left(kept.failed, stop)]
    return Replies(
        session,
        first,
        kept.slot,
        kept.first_offset + start,
        kept.replies[start:stop],
        [position - start for position in failed],
    )


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(_Record)


class Sessions:
    """All open sessions, least recently applied first."""

    def __init__(self, options: SessionOptions, stored: Iterable[tuple[int, bytes]]) -> None:
        self.options = options
        """In force: the log says which."""
        self.evicts_unused_first = True
        """False while slots of the first release are replayed: it evicted the least recently applied session."""
        sessions = [_decode(number, data) for number, data in stored]
        sessions.sort(key=lambda session: (session.last_slot, session.last_rank))
        self._open = OrderedDict((session.number, session) for session in sessions)
        """Sessions leave at the front, often thousands at a time, and a plain dict steps over those that have left each
        time that it is asked for its first one."""
        self._by_key: dict[bytes, int] = {session.key: session.number for session in sessions}
        self._unused = OrderedDict((session.number, None) for session in sessions if not session.last_sequence)
        """Those that never ran a command, in the same order: opening them costs nothing, so they go first."""
        self._kept_bytes = 0
        for session in sessions:
            self._count(session)
        self._changed: set[int] = set()
        self._last_slot = BEFORE_LOG
        self._last_rank = 0
        self.expired = 0
        """Let go of for being idle, since this process has this state."""

    def __len__(self) -> int:
        return len(self._open)

    def get(self, number: int) -> Session | None:
        """Return the session of this number without checking a key, as the first release did."""
        return self._open.get(number)

    def find(self, number: int, key: bytes) -> Session | None:
        """The session of this number, for whoever has its key. Keys are no secrets (``submissions``)."""
        session = self._open.get(number)
        return session if session is not None and session.key == key else None

    def open(self, key: bytes, slot: Slot, offset: int, time_ms: int) -> Session:
        """Open a session at this place; a key that is open already answers with its session."""
        number = self._by_key.get(key)
        if number is not None:
            session = self._open[number]
            self.touch(session, slot, time_ms)
            return session
        session = Session(slot << OFFSET_BITS | offset, key)
        self._open[session.number] = session
        self._by_key[key] = session.number
        self.touch(session, slot, time_ms)
        while self.evicts_unused_first and len(self._open) > self.options.sessions_max:
            unused = next(iter(self._unused))
            self.close(unused if unused != session.number else next(iter(self._open)))
        self.evict_surplus()
        return session

    def evict_surplus(self) -> None:
        """Close the least recently applied sessions until at most ``sessions_max`` are open."""
        while len(self._open) > self.options.sessions_max:
            self.close(next(iter(self._open)))

    def touch(self, session: Session, slot: Slot, time_ms: int) -> None:
        """The session applied something: it is the most recent one.

        Its rank within the slot is kept, because a repeated submission takes no place of its own in the log: two
        sessions at one place would come back from the store in another order than the one they were applied in.
        """
        self._last_rank = self._last_rank + 1 if slot == self._last_slot else 0
        self._last_slot = slot
        session.last_slot = slot
        session.last_rank = self._last_rank
        session.last_time_ms = time_ms
        self._open.move_to_end(session.number)
        self._unused.pop(session.number, None)
        if not session.last_sequence:
            self._unused[session.number] = None
        self._changed.add(session.number)
        self._count(session)
        if self._kept_bytes > ALL_REPLIES_KEPT_BYTES_MAX:
            self._let_go_of_the_heaviest()

    def _count(self, session: Session) -> None:
        self._kept_bytes += session.kept_bytes - session.counted_bytes
        session.counted_bytes = session.kept_bytes

    def _let_go_of_the_heaviest(self) -> None:
        """As many as make some room, so that this is seldom done; of two that keep as much the less recent one."""
        goal = ALL_REPLIES_KEPT_BYTES_MAX - ALL_REPLIES_KEPT_BYTES_MAX // 8
        heaviest = sorted(self._open.values(), key=lambda each: (-each.kept_bytes, each.last_slot, each.last_rank))
        for session in heaviest:
            if self._kept_bytes <= goal:
                return
            self.close(session.number)

    def close(self, number: int) -> None:
        session = self._open.pop(number)
        self._kept_bytes -= session.counted_bytes
        self._unused.pop(number, None)
        del self._by_key[session.key]
        self._changed.add(number)

    def expire(self, time_ms: int) -> None:
        """Let go of every session idle for too long in log time."""
        idle_max_ms = self.options.session_idle_max_s * 1000
        while self._open:
            oldest = next(iter(self._open.values()))
            if oldest.last_time_ms + idle_max_ms >= time_ms:
                return
            self.close(oldest.number)
            self.expired += 1

    def resume(self, time_ms: int) -> None:
        """Log time stood still and goes on at ``time_ms``: nobody could speak meanwhile, so nobody was idle."""
        for session in self._open.values():
            session.last_time_ms = time_ms
            self._changed.add(session.number)

    def take_changes(self) -> Iterator[tuple[int, bytes | None]]:
        """What has changed since the last call, as it is to be stored (None: gone).

        It is encoded as it is gone through, by any thread: with all replies that are kept it may take a second.
        """
        changed = [(number, self._open.get(number)) for number in sorted(self._changed)]
        records = [(number, None if session is None else _record(session)) for number, session in changed]
        self._changed.clear()
        return ((number, None if record is None else _encoder.encode(record)) for number, record in records)


def _record(session: Session) -> _Record:
    """As it is now; the pieces of its replies never change."""
    return _Record(
        session.key,
        session.last_sequence,
        session.last_slot,
        session.last_rank,
        session.last_time_ms,
        list(session.kept),
    )


def _decode(number: int, data: bytes) -> Session:
    record = _decoder.decode(data)
    session = Session(number, record.key)
    session.last_sequence = record.last_sequence
    session.last_slot = record.last_slot
    session.last_rank = record.last_rank
    session.last_time_ms = record.last_time_ms
    session.kept = record.kept
    session.kept_count = sum(len(kept.replies) for kept in record.kept)
    session.kept_bytes = sum(kept.weight_bytes for kept in record.kept)
    return session
