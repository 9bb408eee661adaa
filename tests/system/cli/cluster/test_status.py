"""The text and JSON output of ``replog status``.

These tests start processes. The others are in ``tests/unit/cli/cluster/test_status.py``.
"""

import json
import signal
import subprocess
import sys

import pytest

from tests.unit.cli.fake_nodes import fake_cluster


@pytest.mark.slow
def test_watch_polls_until_interrupted() -> None:
    """``--watch`` prints one JSON object per poll. On Ctrl-C it exits quietly with the code of the last verdict."""
    with fake_cluster(3) as nodes:
        words = ["status", "--watch", "--interval", "0.01", "--json", "--endpoints", nodes[0].address]
        with subprocess.Popen(
            [sys.executable, "-m", "replog", *words], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
        ) as watching:
            assert watching.stdout is not None
            assert watching.stderr is not None
            assert json.loads(watching.stdout.readline())["verdict"] == "healthy"
            nodes[1].mood = nodes[2].mood = "hangs_up"
            while json.loads(watching.stdout.readline())["verdict"] != "no_quorum":
                pass
            watching.send_signal(signal.SIGINT)
            watching.stdout.read()
            assert watching.stderr.read() == ""
            assert watching.wait(timeout=120) == 3


INTERRUPTED_POLL = """
import runpy, signal
from replog.client.admin import status_poll

poll_cluster = status_poll.poll_cluster

async def interrupted_poll(*args, **kwargs):
    signal.raise_signal(signal.SIGINT)
    print("deferred", flush=True)
    return await poll_cluster(*args, **kwargs)

status_poll.poll_cluster = interrupted_poll
runpy.run_module("replog", run_name="__main__")
"""


@pytest.mark.slow
@pytest.mark.parametrize("command", [["status", "--watch"], ["top"]], ids=["status", "top"])
def test_ctrl_c_in_the_middle_of_a_poll_waits_for_a_checkpoint(command) -> None:
    """An immediate ``KeyboardInterrupt`` could be raised inside anyio's ``start_soon``, which does not survive it."""
    with fake_cluster(3) as nodes:
        words = [*command, "--endpoints", nodes[0].address]
        ended = subprocess.run(
            [sys.executable, "-c", INTERRUPTED_POLL, *words], capture_output=True, text=True, timeout=120, check=False
        )
    assert ended.stdout == "deferred\n"
    assert "Traceback" not in ended.stderr
    assert ended.returncode == 130, ended.stderr
