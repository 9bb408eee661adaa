"""The simulator fails on a command's side effect, and names its line."""

import os
from datetime import timedelta
from functools import partial

import pytest

import replog
from replog import sim
from tests import simulator


class Plain(replog.StateMachine):
    def apply(self, state: replog.State, command: replog.Command) -> bytes:
        return b""

    def query(self, view: replog.StateView, request: bytes) -> bytes:
        return b""


class Configured(Plain):
    def apply(self, state: replog.State, command: replog.Command) -> bytes:
        return bytes(os.path.exists("absent"))


class Yearly(replog.Service):
    @replog.command
    def start(self) -> None:
        self.after(timedelta(days=365), self.report)

    @replog.command(internal=True)
    def report(self) -> None:
        os.listdir()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("machine", "deploy", "expected"),
    [
        ("Configured", None, "calls exists() in a command"),
        ("Plain", "Configured", "calls exists() in a command"),
        ("Yearly", None, "calls os.listdir() in a timer"),
    ],
)
@pytest.mark.parametrize(
    "run_seeds", [sim.run_seeds, partial(simulator.run_seeds, replicas=3)], ids=["search", "cluster"]
)
def test_a_side_effect_is_a_violation(run_seeds, machine: str, deploy: str | None, expected: str) -> None:
    names = {"state_machine": f"{__name__}:{machine}", "deploy": deploy and f"{__name__}:{deploy}"}
    ((_, checker, sentence),) = run_seeds(range(1, 8), processes=1, violations_max=1, **names).violations
    assert checker == "determinism"
    assert sentence.startswith("tests/unit/determinism/test_simulator.py:")
    assert expected in sentence
