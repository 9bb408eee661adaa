"""Fixtures of the backup tests."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from replog import StateMachine
from replog.operations.backup import result_comparison
from tests.system.faults.directories import quick_path

from .billing import Log

__all__ = ["quick_path"]


@pytest.fixture
def new_log(tmp_path: Path) -> Iterator[Callable[..., Log]]:
    """Return a function that starts the test's one log with a state machine."""
    with ExitStack() as stack:

        def start(machine: StateMachine, **options: int) -> Log:
            log = Log(tmp_path, machine, **options)
            stack.callback(log.life.store.close)
            return log

        yield start


@pytest.fixture(autouse=True)
def few_further_runs(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten a quick test's search for a rare branch, which precedes each difference beside a random id."""
    if request.node.get_closest_marker("slow") is None:
        monkeypatch.setattr(result_comparison, "_FURTHER_RUNS_MAX", 50)
