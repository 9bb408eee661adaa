"""Decides which tests get the marker ``slow``, which moves them from ``make test`` to ``make slow``.

Each line of ``slow_tests.txt`` is the beginning of a test's id, without ``tests/``. A line that starts with ``+`` names
an exception, which stays in ``make test``.
"""

from __future__ import annotations

from pathlib import Path

_LINES = [line for line in Path(__file__).with_name("slow_tests.txt").read_text().splitlines() if line[:1] not in "#"]
SLOW = tuple(f"tests/{line}" for line in _LINES if not line.startswith("+ "))
KEPT = tuple(f"tests/{line[2:]}" for line in _LINES if line.startswith("+ "))

FORKED = tuple(
    f"tests/{start}"
    for start in (
        "repository/monitoring/",
        "system/admin_http/",
        "system/backup/",
        "system/cli/cluster/",
        "system/cli/data/",
        "system/http_gateway/",
        "system/migration/",
        "system/processes/test_activation.py",
        "system/processes/test_blocking_client.py",
        "system/processes/test_faults.py",
        "system/processes/test_full_restarts.py",
        "system/processes/test_member",
        "system/processes/test_recording.py",
        "system/processes/test_reformatted_majority.py",
        "system/processes/test_schema_check.py",
        "system/processes/test_service",
        "system/processes/test_slow_queries.py",
        "system/processes/test_tables.py",
        "system/processes/test_tls.py",
        "system/processes/test_watch.py",
        "system/processes/test_worker_pool.py",
        "system/shop_sm/test_processes.py",
    )
)
"""These tests are not about how a process starts, so their nodes and commands come from ``fork_server``."""


def is_slow(test_id: str) -> bool:
    return test_id.startswith(SLOW) and not test_id.startswith(KEPT)
