"""A restored cluster runs no command twice and reuses no slot or session number."""

from pathlib import Path

import msgspec
import pytest

from replog.apply.limits import OFFSET_BITS
from replog.apply.metadata import GAP_SLOTS, begin_new_timeline
from replog.apply.outcomes import Replies, SessionGone, SessionOpened
from replog.apply.sessions.session_table import SessionOptions
from replog.apply.submission_format import OpenSession, session_key
from replog.errors import Refused
from replog.paxos.ballot import NodeId, Slot
from replog.paxos.membership import Membership
from replog.paxos.values import encode_value, genesis_of
from replog.storage.state.interface import GENESIS_KEY
from replog.storage.state.lmdb_store import LmdbStateStore

from .sample_backups import CLUSTER, KEY, MADE_AT_MS, ReplicaHistory, sample_history

DAY_MS = 86_400_000


def start_new_timeline(life: ReplicaHistory) -> ReplicaHistory:
    """Start a new timeline on the same store, as a restore does."""
    life.flush()
    begin_new_timeline(life.store, CLUSTER)
    life.restart()
    return life


def test_a_retry_gets_its_cached_reply_and_later_commands_never_run(quick_path: Path) -> None:
    """A retry of a command in the backup gets its cached reply. Later commands of that session never run.

    The old cluster may already have applied them.
    """
    life = sample_history(quick_path, commands=3)
    life = start_new_timeline(life)
    (again,) = life.slot(life.commands(2, b"a"))
    assert isinstance(again, Replies)
    assert again.replies == [b"2"]
    third, gone = life.slot(life.commands(3, b"a", b"a"))
    assert isinstance(third, Replies)
    assert third.replies == [b"3"]
    assert gone == SessionGone(life.session)
    assert life.slot(life.commands(9, b"a")) == [SessionGone(life.session)], "a gap that nobody can fill any more"
    assert life.store.get(b"n/a") == b"3"


def test_slots_and_session_ids_resume_after_a_gap(quick_path: Path) -> None:
    """Slots resume ``GAP_SLOTS`` after the backup, so new session ids, which derive from slots, are higher too."""
    life = start_new_timeline(sample_history(quick_path))
    old, stood = life.session, life.applier.restored
    assert stood is not None
    assert life.applier.applied_through == stood.slot + GAP_SLOTS
    (opened,) = life.slot(OpenSession(session_key(b"n" * 16)))
    assert isinstance(opened, SessionOpened)
    assert opened.session >> OFFSET_BITS == life.applier.applied_through > old >> OFFSET_BITS


def test_a_restored_cluster_gets_a_new_genesis(quick_path: Path) -> None:
    """A restored cluster gets a new genesis, so two restores of one backup under one name can be told apart."""
    life = sample_history(quick_path)
    first = life.store.get_record(GENESIS_KEY)
    assert first == genesis_of(life.log[Slot(1)])
    life = start_new_timeline(life)
    assert life.store.get_record(GENESIS_KEY) is None
    for number in range(2):
        life.slot(OpenSession(session_key(b"%016d" % number)))
    assert life.store.get_record(GENESIS_KEY) == genesis_of(life.log[Slot(life.applier.applied_through - 1)]) != first


def test_downtime_before_a_restore_expires_no_session(quick_path: Path) -> None:
    """A day of downtime before a restore expires no session. Afterwards sessions expire as usual.

    A replica that has restarted expires them like one that has not.
    """
    life = start_new_timeline(sample_history(quick_path))
    later_ms = MADE_AT_MS + DAY_MS
    (again,) = life.slot(life.commands(1, b"a"), time_ms=later_ms)
    assert isinstance(again, Replies)
    life.flush()
    lived_through = life.applier
    life.restart()
    assert life.applier.restored == lived_through.restored
    idle_ms = SessionOptions().session_idle_max_s * 1000
    for applier in (life.applier, lived_through):
        life.applier = applier
        assert life.slot(life.commands(1, b"a"), time_ms=later_ms + idle_ms + 1) == [SessionGone(life.session)]
        assert applier.summary().sessions_open == 0


def test_a_restore_drops_the_old_membership(quick_path: Path) -> None:
    """A restore drops the old membership, so the new cluster starts with its own members and versions."""
    life = sample_history(quick_path)
    slot = Slot(life.applier.applied_through + 1)
    life.applier.apply(slot, encode_value(Membership(2, (NodeId(4),))))
    assert life.applier.membership is not None
    life = start_new_timeline(life)
    assert life.applier.membership is None


def test_a_restore_refuses_an_empty_state(quick_path: Path) -> None:
    """A restore refuses an empty state, which suggests that the wrong data was backed up."""
    with pytest.raises(Refused, match="had not applied any slot"):
        begin_new_timeline(LmdbStateStore.open(quick_path, map_step_bytes=2**20), CLUSTER)


def test_a_repeated_open_session_returns_the_old_session(quick_path: Path) -> None:
    """A repeated ``OpenSession`` returns the old session, but new commands in it get ``SessionGone``."""
    life = start_new_timeline(sample_history(quick_path))
    (opened,) = life.slot(OpenSession(KEY))
    assert opened == SessionOpened(KEY, life.session)
    assert life.slot(life.commands(4, b"a")) == [SessionGone(life.session)]
    assert msgspec.msgpack.encode(opened)
