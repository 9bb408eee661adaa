"""Session eviction when there are too many sessions or cached replies."""

from collections import OrderedDict
from collections.abc import Iterator
from typing import Any

from replog.apply.limits import ALL_REPLIES_KEPT_BYTES_MAX, REPLIES_KEPT_BYTES_MAX
from replog.apply.sessions.session_table import CachedReplies, Session, SessionOptions, SessionTable
from replog.paxos.ballot import Slot
from tests.call_counts import count_lines


def used(sessions: SessionTable, name: bytes, slot: int) -> Session:
    """Open a session and record one command in it."""
    session = sessions.open(name, Slot(slot), 0, 0)
    session.keep(CachedReplies(1, Slot(slot), 0, [b"reply"], [], 5))
    sessions.touch(session, Slot(slot), 0)
    return session


def restored(sessions: SessionTable, options: SessionOptions) -> SessionTable:
    """Return the session table that a restarted replica would load."""
    return SessionTable(options, [(number, data) for number, data in sessions.take_changes() if data is not None])


def test_take_changes_captures_a_session_unaffected_by_later_changes() -> None:
    """``take_changes`` captures a session's state, because another thread encodes it while the session changes."""
    options = SessionOptions()
    lived = SessionTable(options, ())
    number = used(lived, b"one", 1).number
    changes = lived.take_changes()
    session = lived.find(number, b"one")
    assert session is not None
    session.forget_below(2)
    session.keep(CachedReplies(2, Slot(2), 0, [b"later"], [], 5))
    lived.touch(session, Slot(2), 0)
    stored = SessionTable(options, [(number, data) for number, data in changes if data is not None]).find(
        number, b"one"
    )
    assert stored is not None
    assert (stored.last_sequence, stored.last_slot, [kept.replies for kept in stored.kept]) == (1, 1, [[b"reply"]])


def test_sessions_that_ran_no_command_are_evicted_first() -> None:
    """A flood of new sessions evicts only sessions that ran no command, with or without a restart in between."""
    options = SessionOptions(sessions_max=3)
    lived = SessionTable(options, ())
    older = used(lived, b"older", 1)
    newer = used(lived, b"newer", 2)
    stranger = lived.open(b"stranger", Slot(3), 0, 0)
    started = restored(lived, options)
    for sessions in (lived, started):
        last = None
        for slot in range(4, 50):
            last = sessions.open(b"flood %d" % slot, Slot(slot), 0, 0)
        assert len(sessions) == 3
        assert sessions.find(older.number, b"older") is not None
        assert sessions.find(newer.number, b"newer") is not None
        assert sessions.find(stranger.number, b"stranger") is None
        assert last is not None
        assert sessions.find(last.number, last.key) is last


def test_the_lru_session_is_evicted_if_all_have_run_a_command() -> None:
    """If every session has run a command, a new session evicts the least recently used one."""
    options = SessionOptions(sessions_max=2)
    sessions = SessionTable(options, ())
    older = used(sessions, b"older", 1)
    newer = used(sessions, b"newer", 2)
    newest = sessions.open(b"newest", Slot(3), 0, 0)
    assert sessions.find(older.number, b"older") is None
    assert sessions.find(newer.number, b"newer") is newer
    assert sessions.find(newest.number, b"newest") is newest


def test_the_least_recently_opened_unused_session_is_evicted() -> None:
    """A repeated open makes a session recent again. The eviction order is the same after a restart."""
    options = SessionOptions(sessions_max=2)
    lived = SessionTable(options, ())
    first = lived.open(b"first", Slot(1), 0, 0)
    second = lived.open(b"second", Slot(2), 0, 0)
    lived.open(b"first", Slot(3), 0, 0)
    started = restored(lived, options)
    for sessions in (lived, started):
        sessions.open(b"third", Slot(4), 0, 0)
        assert sessions.find(second.number, b"second") is None
        assert sessions.find(first.number, b"first") is not None


def open_with_cached_replies(sessions: SessionTable, name: bytes, slot: int, weight_bytes: int) -> Session:
    """Open a session that caches ``weight_bytes`` of replies."""
    session = sessions.open(name, Slot(slot), 0, 0)
    session.keep(CachedReplies(1, Slot(slot), 0, [b""], [], weight_bytes))
    sessions.touch(session, Slot(slot), 0)
    return session


def test_the_largest_sessions_are_evicted_above_the_total_cache_limit() -> None:
    """Above the total cache limit, the sessions with the most cached bytes are evicted.

    Small sessions stay, however old they are. A restarted replica evicts the same sessions.
    """
    options = SessionOptions()
    lived = SessionTable(options, ())
    small = [open_with_cached_replies(lived, b"small %d" % slot, slot, 1_000).number for slot in range(1, 100)]
    count = ALL_REPLIES_KEPT_BYTES_MAX // REPLIES_KEPT_BYTES_MAX
    large = [
        open_with_cached_replies(lived, b"large %d" % slot, slot, REPLIES_KEPT_BYTES_MAX).number
        for slot in range(100, 99 + count)
    ]
    started = restored(lived, options)
    for sessions in (lived, started):
        last = open_with_cached_replies(sessions, b"last", 1_000, REPLIES_KEPT_BYTES_MAX)
        left = [number for number in large if number in sessions._open]
        assert left == large[count // 8 + 1 :]
        assert last.number in sessions._open
        assert all(number in sessions._open for number in small)
        assert sessions._kept_bytes == sum(session.kept_bytes for session in sessions._open.values())
        assert sessions._kept_bytes <= ALL_REPLIES_KEPT_BYTES_MAX * 7 // 8
    assert list(lived._open) == list(started._open)


def test_acknowledged_replies_and_closed_sessions_free_cache_space() -> None:
    """Acknowledged replies and closed sessions leave the total, so a client that acknowledges evicts no other."""
    sessions = SessionTable(SessionOptions(), ())
    other = open_with_cached_replies(sessions, b"other", 1, REPLIES_KEPT_BYTES_MAX)
    for slot in range(2, 6 * ALL_REPLIES_KEPT_BYTES_MAX // REPLIES_KEPT_BYTES_MAX, 2):
        session = sessions.open(b"busy", Slot(slot), 0, 0)
        session.forget_below(session.last_sequence + 1)
        session.keep(CachedReplies(session.last_sequence + 1, Slot(slot), 0, [b""], [], REPLIES_KEPT_BYTES_MAX))
        sessions.touch(session, Slot(slot), 0)
        gone = open_with_cached_replies(sessions, b"gone", slot + 1, REPLIES_KEPT_BYTES_MAX)
        sessions.close(gone.number)
    assert sessions.find(other.number, b"other") is other
    assert len(sessions) == 2
    session.forget_below(session.last_sequence + 1)
    sessions.touch(session, Slot(10_000), 0)
    assert sessions._kept_bytes == REPLIES_KEPT_BYTES_MAX
    sessions.close(session.number)
    sessions.close(other.number)
    assert sessions._kept_bytes == 0


def test_a_mass_expiry_does_not_slow_later_expiry_checks() -> None:
    """The applier looks at the oldest session in every slot. A plain dict would rescan its deleted entries for that."""
    count = 500
    fresh, sessions = (SessionTable(SessionOptions(sessions_max=2 * count), ()) for _ in range(2))
    for number in range(count):
        sessions.open(b"%d" % number, Slot(1 + number), 0, 0)
    for each in (fresh, sessions):
        each.open(b"last", Slot(count + 1), 0, 10**9)
        each.expire(10**9)
    assert (len(sessions), sessions.expired) == (1, count)
    assert type(sessions._open) is OrderedDict
    assert count_lines(lambda: sessions.expire(0)) == count_lines(lambda: fresh.expire(0))


class Watched(list[CachedReplies]):
    """A list that counts how many of its items are read."""

    looked_at = 0

    def __getitem__(self, place: Any) -> Any:
        found = super().__getitem__(place)
        self.looked_at += len(found) if isinstance(place, slice) else 1
        return found

    def __iter__(self) -> Iterator[CachedReplies]:
        return map(self.__getitem__, range(len(self)))


def test_a_cached_reply_is_found_without_a_linear_scan() -> None:
    """A client that acknowledges nothing may request a cached reply thousands of times in one slot."""
    session = Session(1, b"key")
    for number in range(1, 10_001, 2):
        session.keep(CachedReplies(number, Slot(number), 0, [b"%d" % number, b"%d" % (number + 1)], [1], 5))
    session.kept = kept = Watched(session.kept)
    ((first, *_), (second, *_)) = session.replies(5_000, 5_001)
    assert (first.replies, first.first_offset, first.failed) == ([b"5000"], 1, [0])
    assert (second.replies, second.first_offset, second.failed) == ([b"5001"], 0, [])
    assert kept.looked_at < 50
