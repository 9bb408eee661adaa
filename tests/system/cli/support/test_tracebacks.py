"""``replog dev`` prints the traceback of a state machine that raises.

These tests start processes. The others are in ``tests/unit/cli/support/test_tracebacks.py``.
"""

from pathlib import Path

import pytest

from tests.ports import base_port
from tests.system.cli.node.test_dev import dev, healthy
from tests.unit.cli.conftest import Replog


@pytest.mark.slow
@pytest.mark.processes
def test_dev_prints_the_failing_source_line(replog: Replog) -> None:
    words = ("--replicas", 1, "--base-port", base_port(), "--state-machine", "tests.unit.node.machines:Ledger")
    with dev(*words, PYTHONPATH=str(Path(__file__).parents[4])) as cluster:
        (endpoint,) = cluster.wait_until(healthy)["endpoints"]
        assert replog("submit", "--endpoints", endpoint, "!secret").code != 0
        assert cluster.process.stderr is not None
        lines = []
        for line in cluster.process.stderr:
            lines.append(line.rstrip())
            if lines[-1] == "ValueError":
                break
        assert cluster.stop() == 0
    assert lines[-5].startswith("n1: apply raised ValueError in slot ")
    assert lines[-3].endswith(", in apply")
    assert lines[-2:] == ["    raise ValueError(payload.decode())", "ValueError"]
    assert "secret" not in "".join(lines)
