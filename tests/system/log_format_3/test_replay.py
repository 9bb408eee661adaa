"""Replaying an old log gives the same rows as in the first release, and the digests agree at the switch entry."""

from pathlib import Path

import msgspec
import pytest

from replog import StateMachine
from replog.apply.applier import Applier
from replog.apply.offline_replay import replay
from replog.apply.sessions.session_table import SessionOptions
from replog.apply.submission_format import OpenSession
from replog.paxos.ballot import Slot
from replog.paxos.values import Batch, encode_value
from replog.storage.state.interface import FIRST_RELEASE_KEY, REPLAYING
from replog.storage.state.memory_store import MemoryStateStore
from shop_sm import Shop

from .tally import Tally

OPTIONS = SessionOptions(sessions_max=3, session_idle_max_s=5)


class History(msgspec.Struct):
    values: list[bytes]
    rows: list[tuple[bytes, bytes]]


def history(old: Path, name: str) -> History:
    return msgspec.msgpack.decode((old / f"{name}.history").read_bytes(), type=History)


def apply(applier: Applier, *values: bytes) -> None:
    for value in values:
        applier.apply(Slot(applier.applied_through + 1), value)
    assert applier.begin_flush()
    applier.flush()
    applier.end_flush()


def batch(*submissions: bytes) -> bytes:
    return encode_value(Batch(1, list(submissions)))


def migrated_store() -> MemoryStateStore:
    store = MemoryStateStore()
    store.put_record(FIRST_RELEASE_KEY, REPLAYING)
    return store


@pytest.mark.slow
@pytest.mark.parametrize(("name", "machine"), [("tally", Tally()), ("shop", Shop())], ids=["tally", "shop"])
def test_old_slots_give_the_old_rows_and_one_digest(old: Path, name: str, machine: StateMachine) -> None:
    """One replica was migrated and restarts often. The other one joined later and starts from an empty state."""
    expected, migrated, joined = history(old, name), migrated_store(), MemoryStateStore()
    for start in range(0, len(expected.values), 7):
        apply(Applier(machine, migrated, OPTIONS), *expected.values[start : start + 7])
    appliers = [Applier(machine, migrated, OPTIONS), Applier(machine, joined, OPTIONS)]
    apply(appliers[1], *expected.values)
    assert list(migrated.scan(b"", None)) == list(joined.scan(b"", None)) == expected.rows
    assert [applier.summary().checkpoint for applier in appliers] == [(0, b"")] * 2
    switch = batch(appliers[0].settings_to_propose())
    for applier in appliers:
        apply(applier, switch)
        assert applier.settings_to_propose() == b""
        assert applier.violations() == []
    assert appliers[0].summary().checkpoint == appliers[1].summary().checkpoint == (601, appliers[0].digest)
    assert len(appliers[0].digest) == 16


@pytest.mark.slow
def test_a_restore_counts_the_old_commands_that_fail(old: Path) -> None:
    slots = [(Slot(slot), value) for slot, value in enumerate(history(old, "tally").values, 1)]
    replayed = replay(Applier(Tally(), MemoryStateStore(), OPTIONS), slots)
    assert 0 < replayed.failed < replayed.commands
    assert "asked to fail" in replayed.first_error


def test_rows_that_differed_before_the_switch_give_different_digests(old: Path) -> None:
    digests = set()
    for extra in ({}, {b"stray": b"row"}):
        store = migrated_store()
        store.write(extra)
        applier = Applier(Tally(), store, OPTIONS)
        apply(applier, *history(old, "tally").values[:40])
        apply(applier, batch(applier.settings_to_propose()))
        digests.add(applier.summary().checkpoint)
    assert len(digests) == 2


def test_a_log_without_old_commands_switches_too() -> None:
    """Nothing in such a log tells an empty replica that it is old, except the switch entry."""
    migrated, joined = Applier(Tally(), migrated_store()), Applier(Tally(), MemoryStateStore())
    values = batch(msgspec.msgpack.encode(OpenSession(bytes(16)))), batch(migrated.settings_to_propose())
    apply(migrated, *values)
    apply(joined, *values)
    assert migrated.summary().checkpoint == joined.summary().checkpoint != (0, b"")


def test_after_the_switch_old_commands_and_more_switch_entries_change_nothing() -> None:
    store = migrated_store()
    applier = Applier(Tally(), store)
    switch = batch(applier.settings_to_propose())
    apply(applier, batch(msgspec.msgpack.encode(OpenSession(bytes(16)))), switch)
    checkpoint = applier.summary().checkpoint
    applier = Applier(Tally(), store)
    apply(applier, batch(msgspec.msgpack.encode((0, 1 << 20, 1, 0, [b"late"]))), switch)
    assert (list(store.scan(b"", None)), applier.summary().checkpoint) == ([], checkpoint)
