"""The released commits, and how to run their code and today's code in subprocesses."""

import json
import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import attrs
import pytest

from tests.fork_server import ForkedPopen, run_forked

ROOT = Path(__file__).parents[3]
PROGRAMS = Path(__file__).parent / "programs"
COMMAND_TIMEOUT_S = 240


@attrs.frozen
class Release:
    """One released commit.

    Attributes:
        commit: Its abbreviated hash.
        version: The release that its nodes announce.
        cluster_version: Its newest cluster version.
        has_backups: Whether it has ``replog backup`` and ``replog archive``.
        has_journal: Whether its log has a write-ahead journal.
    """

    commit: str
    version: str
    cluster_version: int
    has_backups: bool = True
    has_journal: bool = True

    @property
    def services(self) -> tuple[str, ...]:
        """Its machines that are typed services. Each has a recorded log."""
        return tuple(name for name, since in (("catalog", 10), ("events", 13)) if self.cluster_version >= since)

    @property
    def machines(self) -> tuple[str, ...]:
        """The keys of ``cluster.MACHINES`` that it can run."""
        return ("shop", "ledger", *self.services)


RELEASES = (
    Release("7792e108", "0.1.0", 9, has_backups=False, has_journal=False),
    Release("b0af8f34", "0.1.0", 9),
    Release("46631f8c", "0.2.0.dev0", 10),
    Release("1597d9a7", "0.3.0.dev0", 11),
    Release("f21e9673", "0.4.0.dev0", 12),
    Release("8ebad238", "0.5.0.dev0", 13),
    Release("865040a0", "0.6.0.dev0", 14),
    Release("3504eb19", "0.7.0.dev0", 14),
    Release("4ff6cca6", "0.8.0.dev0", 14),
    Release("422c13e4", "0.9.0.dev0", 14),
    Release("d5c27195", "0.10.0.dev0", 15),
    Release("10206fa4", "0.11.0.dev0", 15),
    Release("298ee15a", "0.12.0.dev0", 15),
    Release("ce84d74a", "0.13.0.dev0", 16),
    Release("fccfb4f9", "0.14.0.dev0", 17),
)
"""Oldest first. To add a release, add a row."""
PREVIOUS = RELEASES[-1]
"""The only release whose nodes and clients talk to today's."""
LAST_CERTIFIED = next(release for release in RELEASES if release.cluster_version == 16)
"""Release 0.13, the last one whose nodes each ran every command and compared their digests."""


def live_cases(long_machines: Sequence[str]) -> list[Any]:
    """Return the parameters of a test that runs a cluster of each release with each of its machines.

    All but the oldest and the newest release are marked ``long``, so that CI does not grow with each release. So are
    the cases of ``long_machines``.
    """
    cases = []
    for one in RELEASES:
        for machine in one.machines:
            is_long = one in RELEASES[1:-1] or machine in long_machines
            marks = [pytest.mark.long] if is_long else []
            cases.append(pytest.param(one, machine, id=f"{one.commit}-{machine}", marks=marks))
    return cases


class MissingRelease(Exception):
    """The repository's history does not contain a released commit."""


@attrs.frozen
class Tree:
    """A source tree. Its code runs with this environment's interpreter and dependencies."""

    path: Path

    def start(self, *arguments: object, **options: Any) -> subprocess.Popen[str]:
        """Start ``python ARGUMENTS`` with this tree ahead of the installed package. Options go to ``Popen``."""
        # That program replaces the clock before replog's modules are imported.
        popen = subprocess.Popen if arguments[0] == PROGRAMS / "delayed_node.py" else ForkedPopen
        command = [sys.executable, "-P", *map(str, arguments)]
        return popen(command, env=self._environment(), stdin=subprocess.DEVNULL, text=True, **options)

    def run(
        self, *arguments: object, exit_codes: tuple[int, ...] = (0,), cwd: Path | None = None, is_fresh: bool = False
    ) -> str:
        """Run ``python ARGUMENTS``, check its exit code and return its standard output.

        A module or script is forked from a server for this tree, unless ``is_fresh`` asks for a new interpreter. A
        program after ``-c`` always gets one.
        """
        options = {"cwd": cwd, "env": self._environment()}
        if is_fresh or arguments[0] == "-c":
            command = [sys.executable, "-P", *map(str, arguments)]
            done = subprocess.run(command, input=b"", capture_output=True, timeout=COMMAND_TIMEOUT_S, **options)
        else:
            done = run_forked(arguments, timeout_s=COMMAND_TIMEOUT_S, **options)
        output, errors = done.stdout.decode(), done.stderr.decode()
        assert done.returncode in exit_codes, f"{self.path}: {arguments}: {done.returncode}\n{output}\n{errors}"
        return output

    def _environment(self) -> dict[str, str]:
        environment = {name: value for name, value in os.environ.items() if not name.startswith("REPLOG_")}
        if self.path != ROOT:  # a release's determinism is not under test, so one fork server can start all its nodes
            environment["PYTHONHASHSEED"] = "1"
        return environment | {"PYTHONPATH": os.pathsep.join([str(self.path), str(PROGRAMS)])}

    def replog(self, *words: object, exit_codes: tuple[int, ...] = (0,)) -> Any:
        """Run ``replog WORDS --json`` and return the parsed output."""
        return json.loads(self.run("-m", "replog", *words, "--json", exit_codes=exit_codes))


TODAY = Tree(ROOT)


def extract(commit: str, folder: Path) -> Tree:
    """Extract a commit from this repository's history into the empty directory ``folder``.

    Raises:
        MissingRelease: The history lacks the commit, as in a shallow clone or a source archive.
    """
    archive = subprocess.run(["git", "-C", ROOT, "archive", commit], capture_output=True)
    if archive.returncode:
        raise MissingRelease(
            f"cannot extract release {commit} from {ROOT} ({archive.stderr.decode().strip()}). "
            "The compatibility suite needs the full git history. In a shallow clone, run `git fetch --unshallow`."
        )
    subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)
    tree = Tree(folder)
    imported = tree.run("-c", "import replog; print(replog.__file__)").strip()
    assert Path(imported).is_relative_to(folder), f"the installed replog shadows release {commit}: {imported}"
    return tree
