"""Acknowledged writes survive a power failure, whether they are in the journal or in LMDB.

As in ``test_log``, the file system takes a crash image after each operation, and also inside each synchronous write.
The journal is small, so that it wraps often.
"""

from pathlib import Path

import pytest

from replog.errors import ReplogError
from replog.paxos.ballot import Ballot, NodeId
from replog.storage.datadir.layout import LOG_FOLDER, STATE_FOLDER, open_directory
from replog.storage.log.journal import format
from replog.storage.log.journal.file import JOURNAL_FILE
from replog.storage.log.read_only import open_pinned_log
from replog.storage.log.space import MIB
from replog.storage.state.lmdb_store import LmdbStateStore
from tests.system.faults.acknowledged import JOURNALED, LIMITS, RING_BYTES, Acknowledged, check_log, check_state
from tests.system.faults.directories import adopt, unpack
from tests.unit.storage.power_cut import PowerCut
from tests.unit.storage.test_old_formats import ARCHIVE_OF_FORMAT_4

from .test_log import MOMENTS_MIN, crash_images, formatted, work

pytestmark = pytest.mark.power_cut

SEEDS = (pytest.param(None, marks=pytest.mark.slow), 1, pytest.param(2, marks=pytest.mark.slow))


@pytest.fixture(autouse=True)
def _small_ring(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(format, "JOURNAL_BYTES", RING_BYTES)


def check(directory: Path, said: Acknowledged) -> None:
    """Check a crash image by opening it with the journal enabled, and then again with the journal disabled."""
    first = check_log(directory, said, JOURNALED)
    assert check_log(directory, said, LIMITS) == first
    check_state(directory, said)


def is_open(directory: Path) -> bool:
    with open_pinned_log(directory / LOG_FOLDER) as log:
        return log.position().journal.is_open


@pytest.mark.slow
def test_acknowledged_writes_survive_a_power_cut_at_any_moment(power_cut: PowerCut, quick_path: Path) -> None:
    """The crash images cover journal writes, checkpoints, ring wraparound, compaction and oversized records."""
    formatted(power_cut)
    assert work(power_cut, 3, "--journal").returncode == 0
    power_cut.command(watch="/node", into=str(quick_path), count=300, stride=1)
    done = work(power_cut, 45, "--journal")
    assert done.returncode == 0, done.stderr
    seen = set()
    ahead = 0
    for directory, said in crash_images(power_cut, quick_path):
        with open_pinned_log(directory / LOG_FOLDER) as log:
            ahead += bool(log.journal.groups)
        check(directory, said)
        seen.add(said)
    assert len(seen) >= MOMENTS_MIN
    assert ahead >= MOMENTS_MIN  # in these images, some writes were only in the journal


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_a_power_cut_during_journal_recovery_loses_nothing(
    power_cut: PowerCut, quick_path: Path, seed: int | None
) -> None:
    """The power fails, and then fails again at each storage call of the next start (J13)."""
    formatted(power_cut)
    assert work(power_cut, 23, "--journal", "--killed").returncode == 0
    before = Acknowledged.read(power_cut.acknowledgements.read_text())
    power_cut.command(cut=seed)
    power_cut.command(on=True)
    power_cut.command(watch="/node", into=str(quick_path), count=40, stride=1)
    assert work(power_cut, 2, "--journal", "--killed").returncode == 0
    found = list(crash_images(power_cut, quick_path))
    assert len(found) == 40 or len(found) >= 10
    for directory, said in found:
        check(directory, max(before, said, key=lambda one: one.slot))


@pytest.mark.slow
def test_a_power_cut_during_first_start_or_clean_stop_is_recoverable(power_cut: PowerCut, quick_path: Path) -> None:
    """The node creates the journal before the log refers to it (J1).

    The node marks the journal closed only after the log has all its records (J19).
    """
    formatted(power_cut)
    power_cut.command(watch="/node", into=str(quick_path), count=400, stride=1)
    assert work(power_cut, 2, "--journal").returncode == 0
    seen = set()
    for directory, said in crash_images(power_cut, quick_path):
        seen.add((is_open(directory), (directory / LOG_FOLDER / JOURNAL_FILE).exists()))
        check(directory, said)
    assert seen == {(False, False), (False, True), (True, True)}


@pytest.mark.slow
@pytest.mark.parametrize("words", [("--journal",), ()], ids=["journal", "no journal"])
def test_a_power_cut_during_a_format_upgrade_is_recoverable(
    power_cut: PowerCut, quick_path: Path, words: tuple[str, ...]
) -> None:
    """The upgrade changes the identity and position records in one transaction (J19).

    A starting node accepts the identity file in either format.
    """
    unpack(ARCHIVE_OF_FORMAT_4, power_cut.mount)
    (power_cut.mount / "old").rename(power_cut.node)
    adopt(power_cut.node)
    LmdbStateStore.open(power_cut.node / STATE_FOLDER, map_step_bytes=MIB).close()
    open_directory(power_cut.node).close()
    limits = JOURNALED if words else LIMITS
    power_cut.command(watch="/node", into=str(quick_path), count=400, stride=1)
    held = open_directory(power_cut.node)
    store = held.open_log(limits)
    before = store.recover()
    store.close()
    held.close()
    assert before.promise == Ballot(7, NodeId(2))
    count = 0
    for directory, _said in crash_images(power_cut, quick_path):
        if not (directory / LOG_FOLDER / "data.mdb").exists():
            continue
        count += 1
        for again in (limits, LIMITS):
            held = open_directory(directory)
            store = held.open_log(again)
            assert store.recover() == before
            store.close()
            held.close()
    assert count >= 5


@pytest.mark.parametrize("seed", SEEDS)
def test_unsynced_journal_records_are_fsynced_before_the_node_replies(power_cut: PowerCut, seed: int | None) -> None:
    """A starting node fsyncs the journal before it answers (P1).

    A process that is killed during a write can leave a record that is readable but not durable.
    """
    formatted(power_cut)
    assert work(power_cut, 4, "--journal").returncode == 0
    power_cut.command(sync=False)
    assert work(power_cut, 2, "--journal", "--killed").returncode == 0
    power_cut.command(sync=True)
    answered = check_log(power_cut.node, Acknowledged(slot=6), JOURNALED)
    power_cut.command(cut=seed)
    power_cut.command(on=True)
    assert check_log(power_cut.node, Acknowledged(slot=6), JOURNALED) == answered


@pytest.mark.slow
def test_the_harness_detects_a_journal_without_fsync(power_cut: PowerCut, quick_path: Path) -> None:
    """The harness detects lost acknowledged writes when journal writes are not synchronous."""
    formatted(power_cut)
    assert work(power_cut, 3, "--journal").returncode == 0
    power_cut.command(watch="/node", into=str(quick_path), count=60, stride=3)
    assert work(power_cut, 45, "--journal", "--careless").returncode == 0
    caught = 0
    for directory, said in crash_images(power_cut, quick_path):
        try:
            check_log(directory, said)
        except AssertionError, ReplogError:
            caught += 1
    assert caught >= MOMENTS_MIN
