"""``replog upgrade rehearse`` on a small backup and archive.

These tests start processes. The others are in ``tests/unit/backup/test_rehearsal.py``.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from tests.unit.backup.test_rehearsal import history, rehearse
from tests.unit.cli.conftest import Replog, replog

pytestmark = pytest.mark.slow

__all__ = ["replog"]

ROOT = Path(__file__).parents[3]
OLD = "tests.unit.apply.accounts:Accounts"


@pytest.mark.parametrize(
    ("machine", "lines"),
    [
        ("ChangedReply", ["old reply    b'1'", "new reply    b'1!'"]),
        (
            "ChangedWrite",
            ["  old        b'v1'", "  new        b'other'", "  old        not written", "  new        deleted"],
        ),
        ("Failing", ["old reply    b'1'", "new error    b\"KeyError: 'balance'\"", "  new        not written"]),
    ],
)
def test_a_rehearsal_with_old_code_shows_the_differing_command_and_values(
    replog: Replog, tmp_path: Path, machine: str, lines: list[str]
) -> None:
    history(tmp_path)
    done = rehearse(replog, tmp_path, machine, "--old-state-machine", OLD, "--old-path", ROOT)
    assert done.code == 1
    assert {"DIFFERENT: the command in slot 4 at offset 1", "command      b'd'", *lines} <= {*done.out.splitlines()}


def test_the_old_code_may_have_the_same_name_and_needs_no_digest(tmp_path: Path) -> None:
    history(tmp_path, digests="none")
    source = (ROOT / "tests/unit/apply/accounts.py").read_text()
    (tmp_path / "old").mkdir()
    (tmp_path / "old/bank.py").write_text(f"{source}\nprint('output of the old code')\n")
    (tmp_path / "bank.py").write_text(source.replace('b"row/" + command', 'b"Row/" + command'))
    words = ["saved.backup", "--archive", "archive", "--state-machine", "bank:Accounts", "--old-path", "old", "--json"]
    done = subprocess.run(
        [sys.executable, "-m", "replog", "upgrade", "rehearse", *words], cwd=tmp_path, capture_output=True
    )
    difference = msgspec.json.decode(done.stdout)["difference"]
    assert (done.returncode, difference["slot"], len(difference["keys"])) == (1, 3, 2)


@pytest.mark.parametrize(
    ("flags", "code", "words"),
    [
        (["--old-state-machine", f"{rehearse.__module__}:ChangedReply", "--old-path", ROOT], 4, "than the cluster did"),
        (["--old-state-machine", "absent:Accounts"], 2, "No module named 'absent'"),
        (["--old-path", ROOT / "absent"], 2, "is not a directory"),
        (["--old-python", ROOT / "absent"], 2, "cannot run the old code"),
    ],
)
def test_unusable_old_code_is_an_error(replog: Replog, tmp_path: Path, flags: list[str], code: int, words: str) -> None:
    history(tmp_path)
    done = rehearse(replog, tmp_path, "ChangedReply", *flags)
    assert (done.code, words in " ".join(done.err.split())) == (code, True), done.err


def test_old_code_that_hangs_is_killed(replog: Replog, tmp_path: Path) -> None:
    history(tmp_path)
    (tmp_path / "stuck.py").write_text("import threading\nthreading.Event().wait()\n")
    flags = ("--old-state-machine", "stuck:Accounts", "--old-path", tmp_path, "--old-timeout", "0.5")
    done = rehearse(replog, tmp_path, "ChangedReply", *flags)
    assert (done.code, "made no progress for 0.5 s" in " ".join(done.err.split())) == (2, True), done.err
