"""``replog upgrade rehearse`` on a small backup and archive."""

from __future__ import annotations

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


@pytest.mark.slow
@pytest.mark.parametrize("digests", ["header", "certificate"])
def test_the_recorded_digests_show_whether_the_code_differs(replog: Replog, tmp_path: Path, digests: str) -> None:
    history(tmp_path, digests=digests)
    same = rehearse(replog, tmp_path, "tests.unit.apply.accounts:AccountsV2", "--json")
    assert (same.code, same.fields["commands"], same.fields["difference"]) == (0, 4, None)
    assert same.fields["compared_through"] == same.fields["last_slot"]
    different = rehearse(replog, tmp_path, "ChangedReply")
    assert different.code == 1
    assert "slots 3 to 5" in different.out


def test_a_rehearsal_that_compares_nothing_does_not_pass(replog: Replog, tmp_path: Path) -> None:
    history(tmp_path, digests="none")
    done = rehearse(replog, tmp_path, "ChangedReply")
    assert (done.code, "nothing to compare with" in " ".join(done.err.split())) == (4, True)
