"""What each room may never do. The floors, and who may import whom, are in ``test_layers``."""

from __future__ import annotations

import ast
import re
import sys
from pathlib import Path

import pytest

from .imports import files, imported_modules, module_of

CORE_ALLOWED = {
    "__future__", "attrs", "bisect", "collections", "enum", "functools", "hashlib", "itertools", "math", "msgspec",
    "random", "struct", "typing",
}  # fmt: skip
ROLES = {"acceptor", "proposer", "learner", "catch_up", "teacher", "reads", "election", "divergence"}
SIMULATOR_MAY_NOT = {"trio", "anyio", "lmdb", "socket", "time", "asyncio"}


@pytest.mark.parametrize("path", files("replog/paxos"), ids=lambda path: path.stem)
def test_the_core_imports_only_value_modules(path: Path) -> None:
    """The algorithm can't reach a clock, a disk, a socket or a logger."""
    for name in imported_modules(path):
        assert name.startswith("replog.paxos") or name.split(".")[0] in CORE_ALLOWED, name


@pytest.mark.parametrize("path", files("replog/paxos"), ids=lambda path: path.stem)
def test_roles_never_import_each_other(path: Path) -> None:
    """Only the replica composes roles."""
    if path.stem in ROLES:
        others = {f"replog.paxos.{role}" for role in ROLES - {path.stem}}
        assert not others & imported_modules(path)


@pytest.mark.parametrize("path", files("replog/paxos"), ids=lambda path: path.stem)
def test_the_core_is_synchronous(path: Path) -> None:
    """No coroutine lives in the algorithm."""
    tree = ast.parse(path.read_text())
    assert not [node for node in ast.walk(tree) if isinstance(node, ast.AsyncFunctionDef | ast.Await)]


@pytest.mark.parametrize("path", files("replog/sim"), ids=lambda path: path.stem)
def test_the_simulator_touches_nothing_real(path: Path) -> None:
    """One seed decides everything: no real clock, socket or disk is imported, except the runner's stopwatch."""
    roots = {name.split(".")[0] for name in imported_modules(path)}
    forbidden = SIMULATOR_MAY_NOT - ({"time"} if path.stem == "runner" else set())
    assert not roots & forbidden


@pytest.mark.parametrize("path", files("shop_sm", "bench", "examples"), ids=module_of)
def test_users_of_the_library_use_no_private_name(path: Path) -> None:
    """A leading underscore is a wall for other programs too."""
    for name in imported_modules(path):
        assert not any(part.startswith("_") and part != "__future__" for part in name.split(".")), name


def test_only_of_a_command_nobody_says_to_ask_again() -> None:
    """Whoever changes the cluster has no id to send again; ``of_request`` says that the same again does no harm."""
    of_commands = {"replog.client.core.session", "replog.client.core.session_identity"}
    for path in files("replog"):
        if module_of(path) not in of_commands:
            assert not re.search(r"(?<!class )\bOutcomeUnknown\([^)]", path.read_text()), path


def test_the_library_never_configures_logging() -> None:
    """Only the commands decide where log lines go."""
    for path in files("replog"):
        if "cli_kit" not in path.parts:
            assert "structlog.configure" not in path.read_text(), path


@pytest.mark.parametrize("path", files("replog", "shop_sm"), ids=module_of)
def test_the_programs_own_randomness_is_left_alone(path: Path) -> None:
    """A program that seeds it wants the same numbers again, and gives them to others that were seeded alike."""
    modules, used = set(), set()
    for node in ast.walk(ast.parse(path.read_text())):
        match node:
            case ast.Import(names=imported):
                modules |= {alias.asname or alias.name for alias in imported if alias.name == "random"}
            case ast.ImportFrom(module="random", names=imported):
                used |= {alias.name for alias in imported}
            case ast.Attribute(value=ast.Name(id=name), attr=attribute) if name in modules:
                used.add(attribute)
    assert used <= {"Random", "SystemRandom"}


def test_optimised_python_is_refused() -> None:
    """The core's assertions are part of its safety, so it does not start without them."""
    import subprocess

    done = subprocess.run(
        [sys.executable, "-O", "-c", "import replog.paxos.replica"], capture_output=True, text=True, check=False
    )
    assert done.returncode != 0
    assert "refuses to run" in done.stderr


def test_commands_load_state_machines_in_one_place() -> None:
    """What one command finds in the working directory, every other one finds too."""
    used = {path.stem for path in files("replog/cli") if "load_state_machine" in path.read_text()}
    assert used == {"machine"}


def test_commands_hear_signals_in_one_place() -> None:
    """A signal often comes twice, as from `timeout`; a command with a way of its own was killed by the second."""
    for path in files("replog", "shop_sm"):
        assert "open_signal_receiver" not in path.read_text(), path
