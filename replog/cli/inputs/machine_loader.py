"""Load a state machine by its ``module:Class`` name, from an installed package or the working directory.

All commands load state machines through this module, so they all search the same places.
"""

import os
import sys
from collections.abc import Callable
from pathlib import Path

from replog.cli.kit.console import shown
from replog.cli.kit.printing import print_note, print_text
from replog.errors import ConfigError
lazy from replog.apply.offline_replay import Replayed
lazy from replog.config import load_state_machine
lazy from replog.state_machine import StateMachine


def load_machine(name: str) -> StateMachine:
    """Instantiate the state machine named ``module:Class``. Raise ``ConfigError`` if it cannot be loaded."""
    find_modules_here()
    return load_state_machine(name)


def configured_machine(file: Path | None, name: str) -> StateMachine:
    """Load the state machine that a configuration names. Raise ``ConfigError`` if it is unset or cannot be loaded."""
    if name:
        return load_machine(name)
    if file is None:
        raise ConfigError("no state machine is named; set REPLOG_STATE_MACHINE=module:Class, or pass --state-machine.")
    raise ConfigError(f'{file}: state_machine is missing; add state_machine = "module:Class", or pass --state-machine.')


def machine_maker(name: str) -> Callable[[], StateMachine] | None:
    """Return a factory for the named state machine, or None if ``name`` is "". Raise ``ConfigError`` if invalid."""
    if not name:
        return None
    load_machine(name)
    return lambda: load_machine(name)


def print_replayed(replayed: Replayed) -> None:
    """Print the result of a log replay, and warn if failed commands suggest that the wrong state machine was used."""
    print_text(f"replayed     {shown(str(replayed))}")
    if replayed.compared_through:
        print_text(f"compared     the state matches the replicas' up to slot {replayed.compared_through:,}")
    if replayed.is_doubtful:
        print_note(
            "if these commands did not fail on the replicas, the replicas ran another state machine or version, and "
            "acknowledged writes are missing here; remove this directory and repeat with the one that they ran."
        )


def find_modules_here() -> None:
    """Append the working directory to ``sys.path``, so that a state machine's module can be imported from it.

    It goes last, so that a local file cannot shadow a standard or installed module. A deleted working directory is
    skipped.
    """
    try:
        here = os.getcwd()
    except FileNotFoundError:
        return
    if here not in sys.path and "" not in sys.path:
        sys.path.append(here)
