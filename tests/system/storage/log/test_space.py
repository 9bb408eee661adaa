"""The log file stays within a derived bound, and a full disk delays writes instead of failing them.

These tests start processes. The others are in ``tests/unit/storage/log/test_space.py``.
"""

import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from replog.cli.kit.runner import next_step
from replog.errors import Lacking, Refused, StorageFull
from replog.node.driver.startup_reconciliation import reconcile
from replog.paxos.ballot import Ballot, Slot
from replog.paxos.effects import LogWrite
from replog.storage.datadir.layout import LOG_FOLDER, format_directory
from replog.storage.log.journal.store import JournaledLogStore
from replog.storage.log.space import MIB, PATH_BYTES, LogLimits
from replog.storage.log.writer import LogWriter
from tests.system.faults.acknowledged import CLUSTER, MEMBERSHIP, NODE
from tests.system.faults.directories import ROOT
from tests.system.storage.helpers import small_disk
from tests.unit.storage.log.test_space import (
    _fill,
    _fill_with_ballast,
    opened,
    pages,
    pages_bound,
    record,
    write_and_compact,
)
from tests.unit.storage.page_size import PAGE_BYTES

WAIT_S = 30.0


HOLD_A_VIEW = """
import pathlib, sys
from replog.storage.log.read_only import open_pinned_log
with open_pinned_log(pathlib.Path(sys.argv[1])):
    print("pinned", flush=True)
    sys.stdin.read()
"""


@pytest.mark.slow
def test_an_open_reader_grows_the_log_past_its_bound_until_it_is_killed(quick_path: Path) -> None:
    """An open reader pins freed pages and pushes the file past the bound, which shows that the bound can fail.

    After the reader is killed and the log is reopened, the pages are reused.
    """
    bound = pages_bound(1_000, 200, 100, 256)
    path = quick_path / "node"
    with opened(path, LogLimits(journal=False)) as store:
        write_and_compact(store, 2_000, retained=1_000, size=200, group=100, drop=256)
        command = [sys.executable, "-c", HOLD_A_VIEW, str(path / LOG_FOLDER)]
        with subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as child:
            assert child.stdout is not None
            assert child.stdout.readline() == "pinned\n"
            _write_slots(store, 2_001, 12_000)
            held = pages(store).last_page
            child.kill()
        assert held > bound
    with opened(path, LogLimits(journal=False)) as store:
        _write_slots(store, 12_001, 40_000)
        assert pages(store).last_page <= held + bound


def _write_slots(store: JournaledLogStore, first: int, last: int) -> None:
    for start in range(first, last + 1, 100):
        records = tuple(record(slot, 200) for slot in range(start, start + 100))
        store.write([LogWrite(None, records, Slot(start - 1))])
        store.compact(Slot(start - 1_000), slots_max=256)


def test_formatting_without_enough_space_reports_a_full_disk(quick_path: Path) -> None:
    """Formatting reports a full disk however little is missing, although LMDB calls a short write an I/O error."""
    told = set[tuple[str, str]]()
    pages_kib = 16 * PAGE_BYTES // 1024
    for size_kib in range(4, 336 + pages_kib, 12):
        with small_disk(quick_path / f"{size_kib}", f"{size_kib}k") as disk:
            try:
                format_directory(disk / "node", node=NODE, cluster=CLUSTER, membership=MEMBERSHIP)
            except Refused as error:
                told.add((str(error).partition(": ")[2], next_step(error)))
                left = list((disk / "node").glob("*"))
            else:
                break
            assert not left
    assert told == {
        ("its disk is full. Free some space, then run the command again.", "")
    }  # formatting is not retried automatically
    assert 100 < size_kib < 236 + pages_kib


def test_the_writer_resumes_without_loss_once_disk_space_is_freed(quick_path: Path) -> None:
    """The writer keeps a group that does not fit, and writes it once space is freed. No write is lost."""
    with (
        small_disk(quick_path / "disk", "8m") as disk,
        opened(disk / "node", LogLimits(map_step_bytes=MIB, journal=False)) as store,
    ):
        ballast = disk / "ballast"
        durable: list[int] = []
        failures: list[BaseException] = []
        changed = threading.Condition()

        def on_durable(ticket: int) -> None:
            with changed:
                durable.append(ticket)
                changed.notify_all()

        writer = LogWriter(store, on_durable=on_durable, on_failure=failures.append, space_retry_s=0.01)
        writer.start()
        try:
            _fill_with_ballast(ballast, leave_bytes=PATH_BYTES)
            for slot in range(1, 601):
                writer.submit(slot, LogWrite(None, (record(slot, 4_000),), None))
            _wait(changed, lambda: writer.is_waiting_for_space)
            assert store.is_nearly_full()
            assert not failures
            ballast.unlink()
            _wait(changed, lambda: 600 in durable)
        finally:
            writer.close()
        assert not failures
        assert writer.statistics().waits_for_space >= 1
        assert len(store.recover().accepted) == 600


LOOK = """
import pathlib, sys
from replog.storage.log.read_only import open_pinned_log
with open_pinned_log(pathlib.Path(sys.argv[1])):
    print("looks", flush=True)
    sys.stdin.read()
"""


@contextmanager
def _open_reader(store: JournaledLogStore) -> Iterator[None]:
    """Keep a read transaction on the log open in another process during the block."""
    words = [sys.executable, "-c", LOOK, str(store.log.path)]
    with subprocess.Popen(words, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as look:
        assert look.stdout is not None
        assert look.stdout.readline() == b"looks\n"
        yield
        look.communicate()


def _promise_and_compact(store: JournaledLogStore, last: int) -> None:
    """Write promises and compact in small steps until that raises ``StorageFull``. The first steps may succeed."""
    for ballot in range(2, 1_000):
        store.write([LogWrite(Ballot(ballot, NODE), (), Slot(last))])
        store.compact(Slot(last), slots_max=4)


@pytest.mark.slow
def test_a_full_disk_raises_storage_full_while_a_reader_pins_pages(quick_path: Path) -> None:
    """A reader pins the free pages, so the store must raise ``StorageFull`` before LMDB runs out during a commit."""
    with (
        small_disk(quick_path / "disk", "8m") as disk,
        opened(disk / "node", LogLimits(map_step_bytes=MIB, journal=False)) as store,
    ):
        last, _early = _fill(store)
        with _open_reader(store), pytest.raises(StorageFull):
            _promise_and_compact(store, last)
        while store.compact(Slot(last), slots_max=64) < last:
            pass
        assert _fill(store, first=last + 1)[0] - last > last // 2


class _QuotaOs:
    """A stand-in for ``os`` that simulates a user quota: ``statvfs`` reports space that cannot be allocated."""

    def __getattr__(self, name: str) -> object:
        return getattr(os, name)

    def statvfs(self, path: Path) -> os.statvfs_result:
        told = list(os.statvfs(path))
        told[3] = told[4] = 10**6
        return os.statvfs_result(told)


@pytest.mark.slow
def test_an_exhausted_file_system_quota_raises_storage_full(quick_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """An exhausted file system quota causes ``StorageFull``, not a fatal error, even while a reader pins pages.

    The log counts as nearly full until space can be allocated again, whatever ``statvfs`` reports.
    """
    with (
        small_disk(quick_path / "disk", "8m") as disk,
        opened(disk / "node", LogLimits(map_step_bytes=MIB, journal=False, reserve_bytes=MIB)) as store,
    ):
        monkeypatch.setattr("replog.storage.log.space.os", _QuotaOs())
        ballast = disk / "ballast"
        ballast.write_bytes(bytes(2 * MIB))
        assert not store.is_nearly_full()
        last, _early = _fill(store)
        assert store.is_nearly_full()
        with _open_reader(store), pytest.raises(StorageFull):
            _promise_and_compact(store, last)
        ballast.unlink()
        assert not store.is_nearly_full()
        store.write([LogWrite(None, (record(last + 1, 20_000),), Slot(last))])


@pytest.mark.slow
def test_recovery_on_a_full_disk_raises_a_retryable_error(quick_path: Path) -> None:
    """A starting node does not wait for space, so it raises ``Lacking`` to signal that a restart may succeed."""
    with (
        small_disk(quick_path / "disk", "8m") as disk,
        opened(disk / "node", LogLimits(map_step_bytes=MIB, journal=False)) as store,
    ):
        last, _early = _fill(store)
        with _open_reader(store):
            with pytest.raises(StorageFull):
                _promise_and_compact(store, last)
            with pytest.raises(Lacking, match="start the node again"):
                reconcile(store, Slot(last), Slot(last))
        assert reconcile(store, Slot(last), Slot(last)).compacted_through == last


def _wait(changed: threading.Condition, is_so: Callable[[], bool]) -> None:
    """Wait until ``is_so`` returns True. Poll as well, because not every change notifies the condition variable."""
    deadline = time.monotonic() + WAIT_S
    with changed:
        while not changed.wait_for(is_so, timeout=0.01):
            assert time.monotonic() < deadline, "it did not happen in time"
