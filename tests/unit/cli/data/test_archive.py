"""``replog archive`` reports an unusable setup at startup, not when the first segment is due."""

from pathlib import Path

import pytest

from replog.cli.data.archive import _print_segment
from replog.operations.backup.segment_file import SegmentWriter
from replog.paxos.ballot import Slot
from replog.storage.datadir.layout import DirectoryLock
from tests.unit.cli.conftest import Replog

NOBODY = ("--endpoints", "127.0.0.1:9")


@pytest.mark.slow
@pytest.mark.parametrize("command", ["'", " ", "/nowhere/carry {}", "no-such-program"])
def test_an_invalid_command_option_is_rejected_at_startup(replog: Replog, tmp_path: Path, command: str) -> None:
    """A ``--command`` that is malformed or names no program is rejected at startup."""
    done = replog("archive", tmp_path, "--command", command, *NOBODY)
    assert (done.code, "error: the command" in done.err) == (2, True)


@pytest.mark.slow
def test_a_second_archiver_on_one_directory_is_refused(replog: Replog, tmp_path: Path) -> None:
    """A second archiver on one directory is refused, because both would write to the same segment."""
    lock = DirectoryLock(tmp_path)
    done = replog("archive", tmp_path, *NOBODY)
    lock.release()
    assert (done.code, "held by" in done.err) == (4, True)
    assert replog("archive", tmp_path, *NOBODY).code == 3


def test_check_fails_on_a_directory_without_segments(replog: Replog, tmp_path: Path) -> None:
    """``--check`` fails on a directory without segments, so that a nightly check of the wrong path is noticed."""
    done = replog("archive", tmp_path, "--check")
    assert (done.code, "has no segments; give a directory" in done.err) == (4, True)


def test_a_failed_write_to_stdout_does_not_stop_the_archiver(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """A failed write to stdout does not stop the archiver, and is reported on stderr only once."""
    writer = SegmentWriter(tmp_path, "", None)
    writer.add(Slot(1), b"")
    segment = writer.finish()
    with Path("/dev/full").open("w", encoding="utf-8") as full:
        monkeypatch.setattr("sys.stdout", full)
        for is_json in (False, True):
            _print_segment(segment, is_json=is_json)
        monkeypatch.undo()
    assert capsys.readouterr().err.count("the result could not be written to stdout") == 1
