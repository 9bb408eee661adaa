"""The LMDB state store: its file, memory map, disk space and crash recovery.

These tests start processes. The others are in ``tests/unit/storage/state/test_lmdb_store.py``.
"""

import hashlib
import json
import random
import subprocess
import sys
from pathlib import Path

import pytest

from replog.errors import StorageError, StorageFull
from replog.paxos.ballot import Slot
from replog.storage.state.read_only import open_snapshot_read_only
from tests.system.storage.helpers import reader_process, small_disk
from tests.unit.storage.state.test_lmdb_store import ROOT, open_store, path
from tests.unit.storage.state_cases import contents, fill, flush, transfer
from tests.unit.storage.state_writer import Acknowledged, check

pytestmark = pytest.mark.slow

__all__ = ["path"]


def test_a_killed_process_keeps_all_acknowledged_flushes(path: Path) -> None:
    """After each of ten kills, the state has all acknowledged flushes, and its rows, records and position agree."""
    chance = random.Random(7)
    command = [sys.executable, "-m", "tests.unit.storage.state_writer", str(path), "-", "100000"]
    for _kill in range(10):
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=ROOT) as writer:
            assert writer.stdout is not None
            text = "".join(writer.stdout.readline() for _line in range(chance.randrange(1, 40)))
            writer.kill()
            text += writer.stdout.read()
        assert check(path, Acknowledged.read(text)) > 0


def test_another_process_reads_the_same_snapshot_bytes_as_the_owner(path: Path) -> None:
    """Another process reads the same snapshot bytes as the owner, while the owner keeps flushing.

    Read-only access from the owner's own process is refused.
    """
    store = open_store(path)
    fill(store, 3000, 1)
    own = store.open_snapshot()
    digest = hashlib.sha256(own.read(0, 2**30)[0]).hexdigest()
    with reader_process(path) as child:
        fill(store, 5000, 2)
        assert child.communicate("\n")[0].split() == [own.name.hex(), "1", digest]
    with pytest.raises(StorageError, match="from another process"), open_snapshot_read_only(path):
        pass
    store.close()


def test_pages_pinned_by_a_killed_reader_are_reused(path: Path) -> None:
    """The store reuses the pages that a killed reader, such as a backup, had pinned. It needs no restart for that."""
    store = open_store(path)
    fill(store, 500, 1)
    with reader_process(path) as child:
        for slot in range(2, 60):
            fill(store, 500, slot)
        held_bytes = store.file_bytes
        child.kill()
    for slot in range(60, 300):
        fill(store, 500, slot)
    assert store.file_bytes <= 1.2 * held_bytes
    store.close()


@pytest.mark.parametrize("flushes", [0, 1, 5])
def test_an_install_succeeds_while_another_process_reads_the_old_state(
    path: Path, tmp_path: Path, flushes: int
) -> None:
    """An install succeeds while another process holds the old reader table, which has another transaction number."""
    sender, store = open_store(tmp_path / "sender"), open_store(path)
    fill(sender, 100, 50)
    for through in range(1, flushes + 1):
        flush(store, through)
    with reader_process(path) as child:
        transfer(sender.open_snapshot(), store)
        store.finish_install(Slot(50))
        assert contents(store) == contents(sender)
        flush(store, 51)
        store.close()
        store = open_store(path)
        assert contents(store)[:2] == contents(sender)[:2]
        assert store.durable_through == 51
        child.communicate("\n")
    store.close()
    sender.close()


def test_a_deleted_state_is_recreated_while_a_reader_holds_the_lock_file(path: Path) -> None:
    """The store creates a new state when only ``data.mdb`` was deleted and a reader still holds ``lock.mdb`` open."""
    store = open_store(path)
    for through in range(1, 6):
        flush(store, through)
    store.close()
    with reader_process(path) as child:
        (path / "data.mdb").unlink()
        store = open_store(path)
        assert contents(store) == ({}, {}, 0)
        store.close()
        child.communicate("\n")


def test_pages_pinned_by_a_reader_do_not_count_as_available_space(tmp_path: Path) -> None:
    """Free pages that another process's reader pins do not count as available space."""
    with small_disk(tmp_path / "disk", "12m") as disk:
        store = open_store(disk / "state")
        for slot in range(1, 10):
            fill(store, 5000, slot)
        with reader_process(disk / "state") as child:
            with pytest.raises(StorageFull):  # noqa: PT012 - the first ones find room yet
                for slot in range(10, 200):
                    fill(store, 5000, slot)
            assert store.get(b"row/00000001") is not None
            child.communicate("\n")
        store.flush()
        store.end_flush()
        store.close()


def test_a_transfer_takes_a_bounded_amount_of_memory(tmp_path: Path) -> None:
    """Sender and receiver together stay within the memory bound for a state that is several times larger."""
    done = subprocess.run(
        [sys.executable, "-m", "tests.unit.storage.state_transfer", "--rows", "120000", "--folder", str(tmp_path)],
        capture_output=True,
        text=True,
        check=True,
        cwd=ROOT,
    )
    figures = json.loads(done.stdout)
    assert figures["rows"] == 120_000
    assert figures["snapshot_bytes"] > 120_000_000
    assert figures["memory_growth_bytes"] < 32 * 2**20
