"""Decides which tests get the marker ``slow``, which moves them from ``make test`` to ``make slow``.

Each line of ``slow_tests.txt`` is the beginning of a test's id, without ``tests/``. A line that starts with ``+`` names
an exception, which stays in ``make test``.
"""

from __future__ import annotations

from pathlib import Path

_LINES = [line for line in Path(__file__).with_name("slow_tests.txt").read_text().splitlines() if line[:1] not in "#"]
SLOW = tuple(f"tests/{line}" for line in _LINES if not line.startswith("+ "))
KEPT = tuple(f"tests/{line[2:]}" for line in _LINES if line.startswith("+ "))


def is_slow(test_id: str) -> bool:
    return test_id.startswith(SLOW) and not test_id.startswith(KEPT)
