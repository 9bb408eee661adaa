"""Check the coverage of the core, the applier, the driver and the client's session.

    python -m tests.repository.covered      # make coverage, after the tests have run under coverage

Each part must reach the threshold for statements and for branches separately, because an average would hide gaps. A
file that no test imports counts as not covered.
"""

import json
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import attrs
from coverage import Coverage
from rich.console import Console
from rich.table import Table

PERCENT_MIN = 95

PARTS: Mapping[str, tuple[str, ...]] = {
    "the core": ("replog/paxos",),
    "the Applier": ("replog/apply",),
    "the driver": ("replog/node/driver/driver.py",),
    "the client's session": ("replog/client/core/session.py", "replog/client/core/protocol.py"),
    "what the session is made of": tuple(
        f"replog/client/{name}.py"
        for name in (
            "pending_submits",
            "options",
            "core/connection_state",
            "core/session_identity",
            "core/queues",
            "core/retry",
            "core/keepalive",
        )
    ),
}
"""The files and directories of each part."""


@attrs.frozen
class CoverageCount:
    """A covered count and its total."""

    covered: int
    total: int

    @property
    def is_enough(self) -> bool:
        return self.total > 0 and 100 * self.covered >= PERCENT_MIN * self.total

    def __str__(self) -> str:
        return f"{100 * self.covered / self.total:.1f} % of {self.total:,}" if self.total else "nothing was measured"


@attrs.frozen
class Row:
    """The measured coverage of one part."""

    name: str
    statements: CoverageCount
    branches: CoverageCount

    @property
    def is_enough(self) -> bool:
        return self.statements.is_enough and self.branches.is_enough


def rows(files: Mapping[str, Mapping[str, int]]) -> list[Row]:
    """Return the coverage of each part. ``files`` has coverage's counts by path, relative to the repository's root."""
    found: list[Row] = []
    for name, paths in PARTS.items():
        counts = [counted for file, counted in files.items() if file.startswith(tuple(map(_start, paths)))]

        def share(covered: str, total: str, counts: list[Mapping[str, int]] = counts) -> CoverageCount:
            return CoverageCount(sum(one[covered] for one in counts), sum(one[total] for one in counts))

        statements = share("covered_lines", "num_statements")
        found.append(Row(name, statements, share("covered_branches", "num_branches")))
    return found


def _start(path: str) -> str:
    return path if path.endswith(".py") else f"{path}/"


def _measured() -> dict[str, Mapping[str, int]]:
    """Load the results of the last run under coverage."""
    coverage = Coverage()
    coverage.load()
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / "report.json"
        coverage.json_report(outfile=str(path))
        files: dict[str, Any] = json.loads(path.read_text())["files"]
    return {Path(file).as_posix(): report["summary"] for file, report in files.items()}


def main() -> int:
    """Return 0 if every part reaches the threshold, and otherwise 1."""
    table = Table("part", "statements", "branches", "")
    measured = rows(_measured())
    for row in measured:
        table.add_row(row.name, str(row.statements), str(row.branches), "" if row.is_enough else "too little")
    console = Console()
    console.print(table)
    missed = [row.name for row in measured if not row.is_enough]
    for name in missed:
        include = ",".join(path if path.endswith(".py") else f"{path}/*" for path in PARTS[name])
        console.print(
            f"{name}: below {PERCENT_MIN} %; python -m coverage report -m --include '{include}'", soft_wrap=True
        )
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
