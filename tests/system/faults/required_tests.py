"""Fail the run if a whole family of fault tests was skipped on a machine that can run it.

This applies with ``REQUIRE_FAULT_TESTS=1``, which ``.ci/run`` sets, on a machine with /dev/fuse, strace and root. A
skip there would hide a broken harness. ``tests/conftest.py`` imports the hooks.
"""

import os
import shutil
from collections import Counter
from pathlib import Path

import pytest

FAMILIES = ("power_cut", "injected", "network_namespace")

_ran: Counter[str] = Counter()
_skipped: Counter[str] = Counter()


def is_required() -> bool:
    """Return whether this run must execute the fault tests."""
    has_what_it_takes = Path("/dev/fuse").exists() and shutil.which("strace") is not None and os.geteuid() == 0
    return os.environ.get("REQUIRE_FAULT_TESTS") == "1" and has_what_it_takes


def skipped_families() -> list[str]:
    """Return the families in which some tests were skipped and none ran."""
    return [family for family in FAMILIES if _skipped[family] and not _ran[family]]


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    """Count each test once. Under xdist, the controller counts."""
    for family in FAMILIES:
        if family in report.keywords:
            if report.skipped:
                _skipped[family] += 1
            elif report.when == "call":
                _ran[family] += 1


def pytest_sessionfinish(session: pytest.Session) -> None:
    """Fail the run if a whole family was skipped."""
    is_worker = hasattr(session.config, "workerinput")
    if not is_worker and is_required() and skipped_families():
        session.exitstatus = pytest.ExitCode.TESTS_FAILED


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Print the families that were skipped."""
    if is_required():
        for family in skipped_families():
            terminalreporter.write_line(f"FAILED: every test of the family {family} was skipped", red=True)
