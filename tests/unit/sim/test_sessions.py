"""Minimal regression tests for session bugs that the simulator found."""

from replog.apply.sessions.session_table import SessionOptions, SessionTable
from replog.paxos.ballot import Slot


def test_session_eviction_order_survives_a_restart() -> None:
    """Two sessions that were last used in the same slot keep their eviction order across a restart."""
    options = SessionOptions(sessions_max=2)
    before = SessionTable(options, ())
    older = before.open(b"first", Slot(1), 0, 0)
    newer = before.open(b"second", Slot(1), 1, 0)
    before.touch(newer, Slot(2), 0)
    before.touch(older, Slot(2), 0)
    stored = [(number, data) for number, data in before.take_changes() if data is not None]
    after = SessionTable(options, stored)
    for sessions in (before, after):
        sessions.open(b"third", Slot(3), 0, 0)
    assert (before.find(newer.number, b"second"), after.find(newer.number, b"second")) == (None, None)
    assert after.find(older.number, b"first") is not None
