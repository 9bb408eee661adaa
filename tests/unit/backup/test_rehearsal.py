"""``replog upgrade rehearse`` on a small backup and archive."""

import itertools
from collections.abc import Callable
from decimal import Decimal
from pathlib import Path

import msgspec
import pytest

from replog.apply.applier import Applier
from replog.apply.deploys.versions import PROCESS_VARIABLES
from replog.apply.submission_format import ActivateCluster, Certificate
from replog.operations.backup.segment_file import SegmentWriter
from replog.paxos.ballot import Slot
from replog.state_machine import Command, State
from shop_sm import Shop
from tests.unit.apply.accounts import Accounts
from tests.unit.cli.conftest import CommandResult, Replog, replog

from .billing import Billing, Log, call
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
    """Write a backup at slot 2 and an archive without deltas up to slot 5 or 6.

    The command ``d`` is the second of slot 4.
    """
    life = ReplicaHistory(folder / "state")
    life.applier = Applier(Accounts(), life.store)
    life.open()
    life.slot(ActivateCluster(10), life.commands(1, b"a"))
    save(life, folder / "saved.backup")
    for first, payloads in ((2, [b"b"]), (3, [b"c", b"d"]), (5, [b"e"])):
        life.slot(life.commands(first, *payloads))
    known = {Slot(5): life.applier.digest.hex()} if digests == "header" else {}
    if digests == "certificate":
        fields = {"slot": 5, "digest": life.applier.digest, "previous_digest": b"", "code": "", "basis": 0}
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
def test_logged_results_show_the_differing_command_and_values(
    replog: Replog, new_log: Callable[..., Log], tmp_path: Path, machine: str, lines: list[str]
) -> None:
    log = new_log(Accounts())
    log.save()
    log.submit(b"a", b"b")
    log.submit(b"c", b"d")
    log.close_segment(has_digest=False)
    assert rehearse(replog, tmp_path, "tests.unit.apply.accounts:AccountsV2").code == 0
    done = rehearse(replog, tmp_path, machine)
    assert done.code == 1
    assert {"DIFFERENT: the command in slot 4 at offset 1", "command      b'd'", *lines} <= {*done.out.splitlines()}


class ChangedShop(Shop):
    def apply(self, state: State, command: Command) -> bytes:
        return super().apply(state, command) + b"!"


def test_a_subclass_of_the_shop_is_compared_with_the_digests(
    replog: Replog, new_log: Callable[..., Log], tmp_path: Path
) -> None:
    log = new_log(Shop())
    log.save()
    log.submit(b"any command")
    log.close_segment()
    assert [rehearse(replog, tmp_path, machine).code for machine in ("shop_sm:Shop", "ChangedShop")] == [0, 1]


class Counting(Accounts):
    count = 0

    def apply(self, state: State, command: Command) -> bytes:
        self.count += command.payload == b"d"
        return super().apply(state, command)


def test_a_command_that_changes_an_attribute_is_shown_on_an_archive_without_deltas(
    replog: Replog, tmp_path: Path
) -> None:
    history(tmp_path)
    result = rehearse(replog, tmp_path, "Counting")
    assert "slot 4 at offset 1" in result.out
    assert "a command cannot change Counting.count" in result.out
    assert result.code == rehearse(replog, tmp_path, "Failing").code != 0


_amounts: dict[Decimal, Decimal] = {}


class Numbering(Billing):
    numbers = itertools.count()

    def rounded(self, amount: Decimal) -> Decimal:
        next(self.numbers)
        return amount


class Forgetting(Billing):
    def rounded(self, amount: Decimal) -> Decimal:
        return _amounts.pop(amount, amount)


@pytest.mark.parametrize(("machine", "variable"), [("Numbering", "Numbering.numbers"), ("Forgetting", "_amounts")])
def test_a_command_that_the_next_cluster_version_refuses_is_shown(
    replog: Replog, new_log: Callable[..., Log], tmp_path: Path, machine: str, variable: str
) -> None:
    log = new_log(Billing(), cluster_version=PROCESS_VARIABLES - 1)
    log.save()
    log.submit(call(Billing.create, 1, "ann", Decimal(1)), call(Billing.add, 1, Decimal(2)))
    log.close_segment()
    result = rehearse(replog, tmp_path, machine)
    assert result.code == 1
    assert variable in result.out
