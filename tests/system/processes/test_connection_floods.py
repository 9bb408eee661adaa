"""Real nodes survive connection floods, and peers and operators can still connect.

``connection_floods`` runs larger ones.
"""

import subprocess
import sys
from pathlib import Path

import pytest
import trio

from . import connection_floods

pytestmark = [pytest.mark.slow, pytest.mark.processes]

MEMORY_MAX = 240 * 2**20
"""A node uses 165 MiB with any number of such clients, plus one or two replies under load.

It would use 500 MiB if it buffered the data of all 60 clients.
"""


def test_peers_and_status_requests_are_accepted_at_the_open_file_limit(tmp_path: Path) -> None:
    """A node at its hard open-file limit rejects excess clients, but accepts a restarted peer and status requests."""
    program = (
        "import trio; from pathlib import Path; from tests.system.processes import connection_floods; "
        "connection_floods.FILES = 256; "
        f"print(trio.run(lambda: connection_floods.idle(Path({str(tmp_path)!r}), hard=256, count=300)))"
    )  # Use a subprocess, because an unprivileged process cannot raise its hard limit again.
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False, timeout=480)
    assert done.returncode == 0, done.stderr
    assert all(50 < held < 256 for held in eval(done.stdout)), done.stdout


@pytest.mark.long
def test_clients_beyond_the_soft_open_file_limit_are_accepted(tmp_path: Path) -> None:
    """With only a soft open-file limit of 1,024, which a node may raise, every node accepts all 300 clients."""
    assert trio.run(lambda: connection_floods.idle(tmp_path, hard=None, count=300)) == [300] * 3


def test_connections_that_close_immediately_produce_one_log_line(tmp_path: Path) -> None:
    """500 connections that close immediately produce one log line in total."""
    assert sum(trio.run(lambda: connection_floods.probes(tmp_path, 500)).values()) == 1


def test_clients_that_do_not_read_cost_a_bounded_amount_of_memory(tmp_path: Path) -> None:
    """Clients that never read their replies use bounded memory and do not block other clients' reads."""
    assert trio.run(lambda: connection_floods.unread_replies(tmp_path, 60)) < MEMORY_MAX


def test_incomplete_frames_use_bounded_memory(tmp_path: Path) -> None:
    """Incomplete frames use bounded memory, because the node closes the connections with the largest backlogs."""
    assert trio.run(lambda: connection_floods.partial_frames(tmp_path, 60)) < MEMORY_MAX
