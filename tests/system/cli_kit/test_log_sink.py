"""A blocked, full or closed stderr loses log lines and has no other effect on a node.

These tests start processes. The others are in ``tests/unit/cli_kit/test_log_sink.py``.
"""

import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest
import trio

from replog.client import ask_status
from replog.wire.status import NodeStatus
from tests.ports import reserved_ports
from tests.system.cli.node.test_serve import DEADLINE_S, environment, format_data


def started(file: Path, stderr: int | None) -> subprocess.Popen[bytes]:
    """Start a node with this descriptor as its stderr. If it is None, close all three standard streams."""
    words = [sys.executable, "-m", "replog", "serve", "--config", str(file), "--log-level", "debug"]
    if stderr is None:
        return subprocess.Popen(["sh", "-c", 'exec "$@" 0<&- 1>&- 2>&-', "sh", *words], env=environment())
    return subprocess.Popen(words, stderr=stderr, env=environment())


def status_of(file: Path) -> NodeStatus:
    address = file.read_text().partition('n1 = "')[2].partition('"')[0]

    async def ask() -> NodeStatus:
        with trio.fail_after(DEADLINE_S):
            while True:
                try:
                    return await ask_status(address, timeout=1.0)
                except Exception:
                    await trio.sleep(0.05)

    return trio.run(ask)


def probe(file: Path, count: int) -> None:
    """Make the node log something."""
    host, _, port = file.read_text().partition('n1 = "')[2].partition('"')[0].rpartition(":")
    for _ in range(count):
        socket.create_connection((host, int(port)), DEADLINE_S).close()


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.parametrize(
    "where",
    [
        "reader gone",
        "not read",
        pytest.param("disk full", marks=pytest.mark.long),
        pytest.param("closed", marks=pytest.mark.long),
    ],
)
def test_a_node_serves_and_stops_cleanly_with_broken_log_output(tmp_path: Path, where: str) -> None:
    """The node starts, responds and exits with 0 on SIGTERM. No log output ends up in its data files."""
    file = tmp_path / "replica.toml"
    (port,) = reserved_ports(1)
    file.write_text(f'data_dir = "data"\nstate_machine = "shop_sm:Shop"\nmembers = {{n1 = "127.0.0.1:{port}"}}\n')
    format_data(file)
    reader, writer = os.pipe()
    full = os.open("/dev/full", os.O_WRONLY)
    if where == "not read":
        os.set_blocking(writer, False)
        try:
            while os.write(writer, b"." * 4096):  # fill the pipe before the node starts
                pass
        except BlockingIOError:
            os.set_blocking(writer, True)
    process = started(file, {"closed": None, "disk full": full}.get(where, writer))
    try:
        if where == "reader gone":
            os.close(reader)
        status_of(file)
        probe(file, 20)
        report = status_of(file)
        if where in ("reader gone", "disk full"):
            assert report.counters["log_lines_lost"] > 0
        process.send_signal(signal.SIGTERM)
        assert process.wait(DEADLINE_S) == 0
    finally:
        process.kill()
        process.wait()
        for descriptor in (full, writer, *((reader,) if where != "reader gone" else ())):
            os.close(descriptor)
    done = subprocess.run(
        [sys.executable, "-m", "replog", "verify", str(file.parent / "data")],
        capture_output=True,
        text=True,
        check=False,
        env=environment(),
    )
    assert done.returncode == 0, done.stdout + done.stderr
