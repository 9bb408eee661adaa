"""A directory in an unknown format is refused with advice, and is not changed.

``old_directory.py`` wrote one in log format 3 and state format 2, which ``tests/system/log_format_3`` migrates. A
directory in log format 4 (``format_4_directory.py``) is read and upgraded.
"""

from collections.abc import Callable
from pathlib import Path

import msgspec
import pytest

from replog.errors import StorageError
from replog.paxos.ballot import Ballot, NodeId
from replog.paxos.recovered_state import RecoveredState
from replog.storage.datadir.inspection import VerifyFinding, inspect, verify
from replog.storage.datadir.layout import IDENTITY_FILE, LOG_FOLDER, STATE_FOLDER, open_directory
from replog.storage.log.journal import format
from replog.storage.log.read_only import open_pinned_log
from replog.storage.log.records import FORMAT_VERSION, IDENTITY_KEY, encode_position, has_older_format, seal
from replog.storage.log.space import MIB, LogLimits
from replog.storage.state.lmdb_store import LmdbStateStore
from replog.storage.state.read_only import inspect_state, verify_state
from tests.system.faults.directories import adopt, unpack

ARCHIVE = Path(__file__).parent / "old_directory.tar.xz"
ARCHIVE_OF_FORMAT_4 = Path(__file__).parent / "format_4_directory.tar.xz"


@pytest.fixture
def old(quick_path: Path) -> Path:
    unpack(ARCHIVE, quick_path)
    return quick_path / "old"


def contents(path: Path) -> dict[str, bytes]:
    """Return the contents of all files except LMDB's reader table, which holds nothing durable."""
    files = (file for file in path.rglob("*") if file.is_file() and file.name != "lock.mdb")
    return {str(file.relative_to(path)): file.read_bytes() for file in files}


@pytest.mark.parametrize("look", [open_directory, inspect, verify], ids=lambda look: look.__name__)
@pytest.mark.parametrize("version", [2, 6])
def test_an_unknown_format_is_refused_and_left_as_it_is(
    old: Path, look: Callable[[Path], object], version: int
) -> None:
    """Opening, ``inspect`` and ``verify`` all report the directory's version, the supported ones and the next step."""
    set_format(old, version)
    before = contents(old)
    with pytest.raises(StorageError) as caught:
        look(old)
    assert str(caught.value) == (
        f"{old / 'identity'} can't be used: the data directory has format version {version} and this program reads "
        "versions 3 to 5 only; nothing was changed, so use the release that wrote it."
    )
    assert contents(old) == before


def set_format(path: Path, version: int) -> None:
    _, *fields = msgspec.msgpack.decode((path / IDENTITY_FILE).read_bytes()[4:])
    (path / IDENTITY_FILE).write_bytes(seal(IDENTITY_KEY, msgspec.msgpack.encode((version, *fields))))


def test_a_state_of_format_2_is_read_but_not_opened_without_the_migration(old: Path) -> None:
    """``inspect`` and ``verify`` read a format 2 state, but only the migration of the whole directory may change it."""
    before = contents(old)
    assert inspect_state(old / STATE_FOLDER).applied_through == 8
    assert verify_state(old / STATE_FOLDER)[1] == []
    with pytest.raises(StorageError, match="format 2, from the first release"):
        LmdbStateStore.open(old / STATE_FOLDER)
    assert contents(old) == before


# --- upgrade from format 4 ---


@pytest.fixture
def before(quick_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A stopped node's directory of format 4."""
    monkeypatch.setattr(format, "JOURNAL_BYTES", 2**16)
    unpack(ARCHIVE_OF_FORMAT_4, quick_path)
    adopt(quick_path / "old")
    return quick_path / "old"


def recovered(path: Path, *, is_journaled: bool) -> RecoveredState:
    held = open_directory(path)
    store = held.open_log(LogLimits(map_step_bytes=MIB, reserve_bytes=0, journal=is_journaled))
    try:
        return store.recover()
    finally:
        store.close()
        held.close()


def formats(path: Path) -> tuple[bool, bool]:
    """Return whether the identity file and the log's identity record are still in format 4."""
    with open_pinned_log(path / LOG_FOLDER) as log:
        stored = log.identity_record()
    return has_older_format((path / IDENTITY_FILE).read_bytes()), has_older_format(stored)


def log_findings(path: Path) -> list[VerifyFinding]:
    return [finding for finding in verify(path).findings if finding.place.startswith(LOG_FOLDER)]


@pytest.mark.parametrize("is_journaled", [True, False])
def test_a_format_4_log_is_upgraded_at_startup(before: Path, *, is_journaled: bool) -> None:
    """The upgrade preserves the log's contents, and a second start recovers the same log."""
    assert formats(before) == (True, True)
    assert inspect(before).log.chosen_through == 10
    assert log_findings(before) == []
    assert formats(before) == (True, True)
    found = recovered(before, is_journaled=is_journaled)
    assert (found.promise, found.chosen_through, found.compacted_through) == (Ballot(7, NodeId(2)), 10, 2)
    assert [record.slot for record in found.accepted] == [11, 12]
    assert (found.membership.version, found.damaged_reason, found.damaged_chosen) == (2, "", ())
    assert formats(before) == (False, False)
    assert recovered(before, is_journaled=is_journaled) == found
    assert log_findings(before) == []


def test_the_identity_file_is_upgraded_after_an_interrupted_upgrade(before: Path) -> None:
    """If the power fails between upgrading the log and the identity file, the next start upgrades the file."""
    stale = (before / IDENTITY_FILE).read_bytes()
    found = recovered(before, is_journaled=True)
    (before / IDENTITY_FILE).write_bytes(stale)
    assert formats(before) == (True, False)
    assert recovered(before, is_journaled=True) == found
    assert formats(before) == (False, False)


def test_an_upgraded_directory_is_invalid_in_format_4(before: Path) -> None:
    """After the upgrade, neither the identity file nor the position record is valid in format 4.

    An older release therefore refuses the log even if the identity file was not upgraded.
    """
    recovered(before, is_journaled=False)
    stored = msgspec.msgpack.decode((before / IDENTITY_FILE).read_bytes()[4:])
    assert stored[0] == FORMAT_VERSION == 5
    with open_pinned_log(before / LOG_FOLDER) as log:
        position = encode_position(log.position())
    assert len(position) - 4 != 44  # the length that format 4 requires
