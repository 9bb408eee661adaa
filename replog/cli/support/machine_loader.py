"""State machines as commands are told them, by name: from what is installed, or from the working directory.

Whoever loads one for a command does it here, so that what one command finds, every other one finds too.
"""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING

from replog.cli_kit.console import shown
from replog.cli_kit.printing import note, print_text
from replog.errors import ConfigError

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from replog import StateMachine
    from replog.apply.replay import Replayed


def load_machine(name: str) -> StateMachine:
    """Raises ``ConfigError`` if ``name`` (``module:Class``) is none."""
    from replog.config import load_state_machine

    find_modules_here()
    return load_state_machine(name)


def configured_machine(file: Path, name: str) -> StateMachine:
    """What a node with this configuration runs. Raises ``ConfigError`` if it names none that is there."""
    if not name:
        raise ConfigError(
            f'{file}: state_machine is missing; add state_machine = "module:Class", or say --state-machine.'
        )
    return load_machine(name)


def machine_maker(name: str) -> Callable[[], StateMachine] | None:
    """Makes the state machine of this name; None: there is no name. Raises ``ConfigError`` if it is none."""
    if not name:
        return None
    load_machine(name)
    return lambda: load_machine(name)


def print_replayed(replayed: Replayed) -> None:
    """What came of a log that was run by the state machine that was named, and whether that can be believed."""
    print_text(f"replayed     {shown(str(replayed))}")
    if replayed.compared_through:
        print_text(f"compared     the state is that of the replicas up to slot {replayed.compared_through:,}")
    if replayed.is_doubtful:
        note(
            "if they did not fail on the replicas, these ran another state machine, or another version of it, and what "
            "they acknowledged is missing here: remove this directory, and do the same again with theirs."
        )


def find_modules_here() -> None:
    """Let a state machine's module be in the working directory, behind everything that is installed.

    Before it, a file there that is called like one of Python's own modules would take that module's place. A working
    directory that was deleted has none.
    """
    try:
        here = os.getcwd()
    except FileNotFoundError:
        return
    if here not in sys.path and "" not in sys.path:
        sys.path.append(here)
