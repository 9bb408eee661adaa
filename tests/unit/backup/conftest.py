"""Fixtures of the backup tests."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from replog import StateMachine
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
