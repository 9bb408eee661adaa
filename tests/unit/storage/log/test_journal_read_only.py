"""Read-only access to a directory whose journal is ahead of its log shows what a start would recover.

``inspect`` and ``verify`` also run while the node does, so a write in progress must never look corrupt (J20).
"""

from pathlib import Path
from typing import Any

import pytest

from replog.paxos.ballot import NodeId, Slot
from replog.paxos.effects import LogWrite
from replog.paxos.membership import Membership
from replog.storage.datadir.inspection import inspect, verify
from replog.storage.datadir.layout import LOG_FOLDER
from replog.storage.log.journal import format
from replog.storage.log.journal.file import JOURNAL_FILE
from replog.storage.log.journal.format import BLOCK_BYTES
from replog.storage.log.journal.recovery import OpenedJournal, inspect_journal
from replog.storage.log.read_only import open_pinned_log
from tests.system.faults.acknowledged import RING_BYTES, ballot_of, record_of
from tests.system.faults.directories import formatted

from .test_journal_opening import contents, journal, killed, mark, opened, recovered, stopped, write


@pytest.fixture
def directory(quick_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(format, "JOURNAL_BYTES", RING_BYTES)
    return formatted(quick_path / "node")


def test_inspect_includes_journaled_writes_and_changes_nothing(directory: Path) -> None:
    """``inspect`` includes the journaled promise, positions, membership and slots, and it writes nothing."""
    killed(directory)
    with opened(directory) as store:
        store.recover()
        write(store, 6, 7, chosen_through=5)
        newer = Membership(2, (NodeId(1), NodeId(2)))
        store.write([LogWrite(None, (record_of(3),), None, newer)])
    before = contents(directory)
    log = inspect(directory).log
    assert (log.promise, log.chosen_through, log.last_slot, log.accepted_count) == (ballot_of(7), 5, 7, 2)
    assert log.membership == newer
    assert [slot.slot for slot in log.slots] == [1, 2, 3, 4, 5, 6, 7]
    assert [slot.record for slot in log.slots] == [record_of(slot) for slot in range(1, 8)]
    assert [slot.is_chosen for slot in log.slots] == [True] * 5 + [False] * 2
    assert log.journaled_count == 3
    assert log.journal_bytes == RING_BYTES + BLOCK_BYTES
    assert log.problems == ()
    assert verify(directory).findings == ()
    assert contents(directory) == before
    found = recovered(directory)
    assert (found.promise, found.chosen_through, found.membership) == (log.promise, log.chosen_through, log.membership)
    assert [record.slot for record in found.accepted] == [6, 7]


def test_verify_reports_a_corrupt_or_missing_journal_after_a_kill(directory: Path) -> None:
    """For a killed node, ``verify`` reports a corrupt or missing journal together with its consequence."""
    killed(directory)
    data = bytearray(journal(directory).read_bytes())
    data[mark(directory).end * BLOCK_BYTES + 100] ^= 1
    journal(directory).write_bytes(data)
    (finding,) = verify(directory).findings
    assert finding.place == f"{LOG_FOLDER}/{JOURNAL_FILE}"
    assert "is corrupt" in finding.problem
    assert "without a vote" in finding.consequence
    assert inspect(directory).log.problems == (finding.problem,)
    journal(directory).unlink()
    (finding,) = verify(directory).findings
    assert "the journal file is missing" in finding.problem
    assert finding.consequence == "the node does not start"


def test_verify_ignores_a_missing_journal_after_a_clean_stop(directory: Path) -> None:
    """After a clean stop, the log has all the writes, so a missing journal is not a problem."""
    stopped(directory)
    journal(directory).unlink()
    assert verify(directory).findings == ()
    log = inspect(directory).log
    assert (log.last_slot, log.journal_bytes, log.problems) == (3, 0, ())


def test_a_journaled_write_below_a_snapshot_is_neither_shown_nor_replayed(directory: Path) -> None:
    """Slot 3 reaches the journal after a snapshot at slot 5 was installed, so readers and recovery must ignore it."""
    with opened(directory) as store:
        store.install_floor(Slot(5), store.recover().membership)
        write(store, 3, 6)
    for _ in ("in the journal", "in the log"):
        with open_pinned_log(directory / LOG_FOLDER) as log:
            assert [slot for slot, _ in log.slots(1, 10)] == [6]
        assert [record.slot for record in recovered(directory).accepted] == [6]


def test_a_record_that_is_complete_on_reread_is_not_reported_as_corrupt(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first read sees a partly written record, and the second read finds it complete (J20)."""
    killed(directory)
    whole = journal(directory).read_bytes()
    half = bytearray(whole)
    half[mark(directory).end * BLOCK_BYTES + 100] ^= 1
    journal(directory).write_bytes(half)

    def and_the_writer_goes_on(*asked: Any) -> OpenedJournal:
        found = inspect_journal(*asked)
        journal(directory).write_bytes(whole)
        return found

    monkeypatch.setattr("replog.storage.log.read_only.inspect_journal", and_the_writer_goes_on)
    with open_pinned_log(directory / LOG_FOLDER) as log:
        assert (log.journal.damage, bool(log.journal.groups)) == ("", True)
