"""Read-only access to a directory whose journal is ahead of its log shows what a start would recover.

These tests start processes. The others are in ``tests/unit/storage/log/test_journal_read_only.py``.
"""

import subprocess
from pathlib import Path

import pytest

from replog.paxos.ballot import Slot
from replog.storage.datadir.layout import LOG_FOLDER
from replog.storage.log.read_only import open_pinned_log
from tests.system.faults.directories import ROOT, workload
from tests.unit.storage.log.test_journal_read_only import directory

__all__ = ["directory"]

LOOKS = 40


@pytest.mark.slow
def test_a_reader_sees_no_corruption_during_concurrent_writes(directory: Path) -> None:
    """A reader sees no corruption while another process wraps around the journal and checkpoints the log."""
    words = [*workload(directory, 100_000), "--journal"]
    with subprocess.Popen(words, cwd=ROOT, stdout=subprocess.PIPE, text=True) as child:
        assert child.stdout is not None
        try:
            ahead = 0
            last = Slot(0)
            for _look in range(LOOKS):
                for _line in range(30):
                    assert child.stdout.readline()
                with open_pinned_log(directory / LOG_FOLDER) as log:
                    assert (log.journal.damage, log.journal.refusal) == ("", "")
                    ahead += bool(log.journal.groups)
                    now = log.last_slot() or Slot(0)
                    assert now >= last
                    last = now
        finally:
            child.kill()
    assert ahead > 0
