"""A sector of zeros in the newest journal record is corruption, unless a torn write could have left it."""

import errno
import os
from pathlib import Path

import attrs
import pytest

from replog.errors import StorageError
from replog.storage.datadir.inspection import verify
from replog.storage.datadir.layout import read_identity
from replog.storage.log.journal import format
from replog.storage.log.journal.file import create_journal, read_journal, stamp_unused_sectors
from replog.storage.log.journal.format import (
    BLOCK_BYTES,
    SECTOR_BYTES,
    SECTORS_A_BLOCK,
    STAMP,
    STAMPED_MARK_OFFSET,
    blocks_for,
)
from replog.storage.log.journal.recovery import Anchor, check_anchor
from replog.storage.log.records import JournalMark
from tests.system.faults.acknowledged import RING_BYTES
from tests.system.faults.directories import formatted

from .test_journal_opening import PROMISE, journal, killed, mark, recovered
from .test_journal_reading import ONE_BLOCK, RING, TWO_BLOCKS, Written, body, wrapped_journal

ZEROS = bytes(SECTOR_BYTES)


def stamped() -> Written:
    written = Written(attrs.evolve(RING, is_stamped=True))
    written.data[BLOCK_BYTES:] = RING.with_blank_stamps(bytes(written.data[BLOCK_BYTES:]))
    return written


def zero(data: bytearray, block: int, *sectors: int) -> None:
    for sector in sectors:
        start = block * BLOCK_BYTES + sector * SECTOR_BYTES
        data[start : start + SECTOR_BYTES] = ZEROS


@pytest.mark.parametrize("is_stamped", [True, False], ids=["stamped", "earlier release, gone round"])
@pytest.mark.parametrize("size", [ONE_BLOCK, 3900, TWO_BLOCKS])
def test_a_record_with_zeros_is_read_or_reported(size: int, is_stamped: bool) -> None:
    count = blocks_for(size) * SECTORS_A_BLOCK
    for sectors in (*([sector] for sector in range(count)), range(SECTORS_A_BLOCK), range(count)):
        written = stamped() if is_stamped else wrapped_journal([ONE_BLOCK], 17)
        written.append(ONE_BLOCK)
        written.append(size)
        zero(written.data, written.end - blocks_for(size), *sectors)
        found = written.found()
        is_padding = sectors[0] * format.SECTOR_PAYLOAD_BYTES >= format.HEAD.size + size
        assert (found.bodies, bool(found.damage)) == (written.bodies[: 1 + is_padding], not is_padding), sectors


def test_a_record_with_zeros_in_its_padding_is_not_the_anchor() -> None:
    """The last sector of such a record would make the journal look like an older copy at the next start (J15)."""
    written = Written()
    written.append(ONE_BLOCK)
    written.append(ONE_BLOCK)
    zero(written.data, written.end - 1, SECTORS_A_BLOCK - 1)
    found = written.found()
    assert (found.bodies, found.damage, found.used_through) == (written.bodies, "", 2)
    written.mark = JournalMark(RING.id, found.used_through, found.end, found.last, is_open=True)
    assert check_anchor(RING, bytes(written.data), written.mark) is Anchor.SOUND
    assert (written.found().bodies, written.found().damage) == ([], "")


def test_zeros_where_no_record_was_completed_are_the_end() -> None:
    written = stamped()
    written.append(ONE_BLOCK)
    zero(written.data, written.end, 0)
    assert (written.found().bodies, written.found().damage) == (written.bodies, "")


@pytest.mark.parametrize("is_stamped", [True, False])
def test_a_torn_write_into_unused_sectors_is_the_end(is_stamped: bool) -> None:
    for chosen in range(255):
        written = stamped() if is_stamped else Written()
        place, data = written.next_frame(3900)
        for start in (sector * SECTOR_BYTES for sector in range(SECTORS_A_BLOCK) if chosen >> sector & 1):
            written.data[place + start : place + start + SECTOR_BYTES] = data[start : start + SECTOR_BYTES]
        assert (written.found().bodies, written.found().damage) == ([], ""), chosen


def test_the_rest_of_a_torn_record_does_not_prove_that_the_sectors_before_it_were_written() -> None:
    written = Written(sequence=2)
    end = (format.FIRST_BLOCK + RING.record_blocks_max) * BLOCK_BYTES
    written.data[end - SECTOR_BYTES : end] = RING.frame(1, body(1, ONE_BLOCK))[-SECTOR_BYTES:]
    assert written.found().damage == ""


def test_interrupted_stamping_does_not_turn_unused_sectors_into_corruption() -> None:
    written = Written()
    written.data[-BLOCK_BYTES:] = RING.with_blank_stamps(bytes(BLOCK_BYTES))
    assert written.found().damage == ""


# --- data directories ---


@pytest.fixture
def directory(quick_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A killed node, whose newest journal record has its last promise."""
    monkeypatch.setattr(format, "JOURNAL_BYTES", RING_BYTES)
    killed(formatted(quick_path / "node"))
    return quick_path / "node"


def zero_in_newest_record(directory: Path, sector: int) -> None:
    data = bytearray(journal(directory).read_bytes())
    zero(data, mark(directory).end + 2, sector)
    journal(directory).write_bytes(data)


def remove_blank_stamps(directory: Path) -> bytes:
    """Make the journal what an earlier release would have written. Return its former content."""
    ring, data = read_journal(journal(directory), None)
    journal(directory).write_bytes(data.replace(ring.blank_stamp, bytes(STAMP.size)))
    assert not read_journal(journal(directory), None)[0].is_stamped
    return data


def test_a_node_keeps_a_record_with_zeros_in_its_padding(directory: Path) -> None:
    zero_in_newest_record(directory, SECTORS_A_BLOCK - 1)
    assert verify(directory).findings == ()
    for _start in range(2):
        found = recovered(directory)
        assert (found.promise, found.damaged_reason) == (PROMISE, "")


def test_a_node_stops_voting_after_zeros_in_its_newest_record(directory: Path) -> None:
    zero_in_newest_record(directory, 0)
    (finding,) = verify(directory).findings
    assert "is corrupt" in finding.problem
    assert "is corrupt" in recovered(directory).damaged_reason


@pytest.mark.parametrize("blocks", [4, 65, 150])
def test_a_new_journal_is_written_once_and_equals_one_that_a_start_has_stamped(
    directory: Path, monkeypatch: pytest.MonkeyPatch, blocks: int
) -> None:
    owner = read_identity(directory)
    pwrite = os.pwrite
    written: list[int] = []

    def counting(descriptor: int, data: bytes, offset: int) -> int:
        written.append(len(data))
        return pwrite(descriptor, data, offset)

    monkeypatch.setattr(os, "pwrite", counting)
    create_journal(journal(directory), owner, blocks * BLOCK_BYTES)
    stamp_unused_sectors(journal(directory))
    assert sum(written) == journal(directory).stat().st_size
    created = remove_blank_stamps(directory)
    stamp_unused_sectors(journal(directory))
    assert journal(directory).read_bytes() == created


def test_a_new_journal_is_fsynced_whole_before_it_gets_its_name(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a power cut, a marked journal with missing stamps would count as corrupt (J1)."""
    owner = read_identity(directory)
    journal(directory).unlink()
    synced: list[bytes] = []
    monkeypatch.setattr("replog.storage.log.journal.file.fsync", lambda _, path: synced.append(path.read_bytes()))
    rename = Path.rename

    def checked_rename(partial: Path, target: Path) -> Path:
        assert synced == [partial.read_bytes()]
        return rename(partial, target)

    monkeypatch.setattr(Path, "rename", checked_rename)
    create_journal(journal(directory), owner, RING_BYTES)
    assert synced == [journal(directory).read_bytes()]


def test_a_short_write_leaves_no_new_journal(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The journal would be marked, although some of its sectors have no stamp."""
    owner = read_identity(directory)
    journal(directory).unlink()
    pwrite = os.pwrite
    monkeypatch.setattr(os, "pwrite", lambda descriptor, data, offset: pwrite(descriptor, data[:BLOCK_BYTES], offset))
    assert create_journal(journal(directory), owner, RING_BYTES) is None
    assert not list(journal(directory).parent.glob("journal*"))


def test_a_start_stamps_the_journal_of_an_earlier_release(directory: Path) -> None:
    before = remove_blank_stamps(directory)
    found = recovered(directory)
    assert (found.promise, found.damaged_reason) == (PROMISE, "")
    assert journal(directory).read_bytes() == before


def test_the_header_is_marked_only_after_the_stamps_are_durable(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    after = remove_blank_stamps(directory)
    synced: list[bytes] = []
    monkeypatch.setattr("replog.storage.log.journal.file.fsync", lambda _, path: synced.append(path.read_bytes()))
    stamp_unused_sectors(journal(directory))
    unmarked = after[:STAMPED_MARK_OFFSET] + bytes(STAMP.size) + after[STAMPED_MARK_OFFSET + STAMP.size :]
    assert synced == [unmarked, after]


@pytest.mark.parametrize("code", [0, errno.ENOSPC, errno.EIO], ids=["short write", "full disk", "disk error"])
def test_the_header_stays_unmarked_if_stamping_fails(
    directory: Path, monkeypatch: pytest.MonkeyPatch, code: int
) -> None:
    remove_blank_stamps(directory)
    pwrite = os.pwrite

    def failing(descriptor: int, data: bytes, offset: int) -> int:
        if code:
            raise OSError(code, os.strerror(code))
        return pwrite(descriptor, data[:BLOCK_BYTES], offset)

    with monkeypatch.context() as patch:
        patch.setattr(os, "pwrite", failing)
        if code == errno.EIO:
            with pytest.raises(StorageError, match="check the disk"):
                stamp_unused_sectors(journal(directory))
        else:
            stamp_unused_sectors(journal(directory))
    assert not read_journal(journal(directory), None)[0].is_stamped
    assert recovered(directory).promise == PROMISE
