"""The simulator fails on a nondeterministic call and names its line, even if the replicas agree."""

from __future__ import annotations

import os
from datetime import timedelta

import pytest

import replog
from replog.sim import run_seeds


class Plain(replog.StateMachine):
    def apply(self, state: replog.State, command: replog.Command) -> bytes:
        return b""

    def query(self, view: replog.StateView, request: bytes) -> bytes:
        return b""


class Configured(Plain):
    def apply(self, state: replog.State, command: replog.Command) -> bytes:
        return os.environ.get("UNSET", "").encode()


class Yearly(replog.Service):
    @replog.command
    def start(self) -> None:
        self.after(timedelta(days=365), self.report)

    @replog.command(internal=True)
    def report(self) -> None:
        os.getcwd()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("machine", "deploy", "expected"),
    [
        ("Configured", None, "reads os.environ in a command"),
        ("Plain", "Configured", "reads os.environ in a command"),
        ("Yearly", None, "calls os.getcwd() in a timer"),
    ],
)
def test_a_nondeterministic_call_is_a_violation(machine: str, deploy: str | None, expected: str) -> None:
    names = {"state_machine": f"{__name__}:{machine}", "deploy": deploy and f"{__name__}:{deploy}"}
    ((_, checker, sentence),) = run_seeds(range(1, 8), replicas=3, processes=1, violations_max=1, **names).violations
    assert checker == "determinism"
    assert sentence.startswith("tests/unit/determinism/test_simulator.py:")
    assert expected in sentence
