"""``replog upgrade rehearse`` on a small backup and archive."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from replog.apply.applier import Applier
from replog.apply.deploys.verified_results import Basis
from replog.apply.submission_format import ActivateCluster, Certificate
from replog.backup.segment_file import SegmentWriter
from replog.paxos.ballot import Slot
from replog.state_machine import Command, State
from tests.unit.apply.accounts import Accounts
from tests.unit.cli.conftest import CommandResult, Replog, replog

from .sample_backups import CLUSTER, ReplicaHistory, save

__all__ = ["replog"]

ROOT = Path(__file__).parents[3]
OLD = "tests.unit.apply.accounts:Accounts"


class ChangedReply(Accounts):
    def apply(self, state: State, command: Command) -> bytes:
        return super().apply(state, command) + b"!" * (command.payload == b"d")


class ChangedWrite(Accounts):
    def apply(self, state: State, command: Command) -> bytes:
        reply = super().apply(state, command)
        if command.payload == b"d":
            state.put(b"row/d", b"other")
            state.delete(b"row/a")
        return reply


class Failing(Accounts):
    def apply(self, state: State, command: Command) -> bytes:
        if command.payload == b"d":
            raise KeyError("balance")
        return super().apply(state, command)


def history(folder: Path, *, digests: str = "header") -> None:
    """Write a backup at slot 2 and an archive up to slot 5 or 6. The command ``d`` is the second of slot 4."""
    life = ReplicaHistory(folder / "state")
    life.applier = Applier(Accounts(), life.store)
    life.open()
    life.slot(ActivateCluster(10), life.commands(1, b"a"))
    save(life, folder / "saved.backup")
    for first, payloads in ((2, [b"b"]), (3, [b"c", b"d"]), (5, [b"e"])):
        life.slot(life.commands(first, *payloads))
    known = {Slot(5): life.applier.digest.hex()} if digests == "header" else {}
    if digests == "certificate":
        fields = {"slot": 5, "digest": life.applier.digest, "previous_digest": b"", "code": "", "basis": Basis.QUORUM}
        life.slot(Certificate(**{field.name: fields[field.name] for field in msgspec.structs.fields(Certificate)}))
    (folder / "archive").mkdir()
    writer = SegmentWriter(folder / "archive", CLUSTER.hex(), None)
    for slot, value in life.log.items():
        writer.add(slot, value)
    writer.finish(known)
    life.store.close()


def rehearse(replog: Replog, folder: Path, machine: str, *more: object) -> CommandResult:
    name = machine if ":" in machine else f"{__name__}:{machine}"
    files = (folder / "saved.backup", "--archive", folder / "archive")
    return replog("upgrade", "rehearse", *files, "--state-machine", name, *more)


@pytest.mark.parametrize("digests", ["header", "certificate"])
def test_the_recorded_digests_show_whether_the_code_differs(replog: Replog, tmp_path: Path, digests: str) -> None:
    history(tmp_path, digests=digests)
    same = rehearse(replog, tmp_path, "tests.unit.apply.accounts:AccountsV2", "--json")
    assert (same.code, same.fields["commands"], same.fields["difference"]) == (0, 4, None)
    assert same.fields["compared_through"] == same.fields["last_slot"]
    different = rehearse(replog, tmp_path, "ChangedReply")
    assert different.code == 1
    assert "slots 3 to 5" in different.out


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


def test_a_rehearsal_that_compares_nothing_does_not_pass(replog: Replog, tmp_path: Path) -> None:
    history(tmp_path, digests="none")
    done = rehearse(replog, tmp_path, "ChangedReply")
    assert (done.code, "nothing to compare with" in " ".join(done.err.split())) == (4, True)


@pytest.mark.parametrize(
    ("flags", "code", "words"),
    [
        (["--old-state-machine", f"{__name__}:ChangedReply", "--old-path", ROOT], 4, "than the cluster did"),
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
