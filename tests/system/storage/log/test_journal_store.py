"""The journal and LMDB as one store: visibility during a checkpoint, and space reservation.

These tests start processes. The others are in ``tests/unit/storage/log/test_journal_store.py``.
"""

from pathlib import Path

import pytest

from replog.errors import StorageFull
from replog.paxos.effects import LogWrite
from replog.storage.log.journal import format
from replog.storage.log.space import MIB, LogLimits
from tests.system.faults.acknowledged import RING_BYTES
from tests.system.faults.directories import formatted
from tests.system.storage.helpers import small_disk
from tests.unit.storage.log.test_journal_opening import JOURNALED, killed, opened, recovered
from tests.unit.storage.log.test_space import BALLOT, _fill, _fill_with_ballast, record


@pytest.mark.slow
def test_lmdb_space_is_reserved_before_a_group_is_journaled(quick_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The store reserves LMDB space before it journals a group, so a checkpoint succeeds on a full disk (J9).

    A group that does not fit is refused before anything is written.
    """
    monkeypatch.setattr(format, "JOURNAL_BYTES", 2 * MIB)
    with small_disk(quick_path / "disk", "8m") as disk:
        path = formatted(disk / "node")
        limits = LogLimits(map_step_bytes=MIB, reserve_bytes=0, journal=True)
        with opened(path, limits) as store:
            store.recover()
            last, _early = _fill(store)
            assert last > 200
            with pytest.raises(StorageFull):
                store.write([LogWrite(BALLOT, (record(last + 1, 4_000),), None)])
            store.checkpoint()
            store.write([LogWrite(BALLOT.next_for(BALLOT.node), (), None)])  # a promise may use the last pages
        found = recovered(path, limits)
        assert [one.slot for one in found.accepted] == [*range(1, last + 1)]
        assert found.promise == BALLOT.next_for(BALLOT.node)


def test_journal_replay_succeeds_on_a_full_disk(quick_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Replay succeeds on a full disk, because the store reserved LMDB space before it journaled the records."""
    monkeypatch.setattr(format, "JOURNAL_BYTES", RING_BYTES)
    with small_disk(quick_path / "disk", "4m") as disk:
        path = formatted(disk / "node")
        killed(path)
        _fill_with_ballast(disk / "ballast", leave_bytes=0)
        assert [one.slot for one in recovered(path, JOURNALED).accepted] == [1, 2, 3, 4, 5]
