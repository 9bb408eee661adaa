"""Acknowledged writes survive repeated kills in the middle of commits."""

import random
import signal
import subprocess
from pathlib import Path

import pytest

from tests.fork_server import ForkedPopen

from .acknowledged import Acknowledged, check_log, check_state
from .directories import ROOT, formatted, workload

ROUNDS = 24


@pytest.mark.slow
@pytest.mark.parametrize("words", [(), ("--journal",)], ids=["lmdb", "journal"])
def test_repeated_sigkills_lose_no_acknowledged_write(quick_path: Path, words: tuple[str, ...]) -> None:
    """After each SIGKILL, all acknowledged records and promises survive, and the state matches its applied slot."""
    directory = formatted(quick_path / "node")
    chance = random.Random(3)
    said = Acknowledged()
    for _round in range(ROUNDS):
        text = _work_until_killed(directory, words, lines=1 + chance.randrange(40))
        said = Acknowledged.read("".join((_lines(said), text)))
        recovered = check_log(directory, said)
        check_state(directory, said)
    assert said.slot > ROUNDS
    assert recovered.compacted_through > 0


def _work_until_killed(directory: Path, words: tuple[str, ...], *, lines: int) -> str:
    with ForkedPopen(workload(directory, 100_000, words=words), cwd=ROOT, stdout=subprocess.PIPE, text=True) as child:
        assert child.stdout is not None
        text = "".join(child.stdout.readline() for _line in range(lines))
        child.kill()
        text += child.stdout.read()
    assert child.returncode == -signal.SIGKILL
    return text


def _lines(said: Acknowledged) -> str:
    """Format earlier acknowledgements as workload output, because a short round may not report every kind of write."""
    return f"promise {said.promise}\nslot {said.slot}\nstate {said.state}\n"
