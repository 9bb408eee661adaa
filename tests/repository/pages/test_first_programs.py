"""The README's log replicates across three processes, as the page says."""

import os
import signal
import socket
import subprocess
import sys
from contextlib import ExitStack

import pytest

import replog
from tests.polling import wait_until
from tests.ports import reserved_ports
from tests.repository.imports import ROOT

from .page_runner import blocks

pytestmark = [pytest.mark.slow, pytest.mark.processes]

TIMEOUT_S = 0.5
IMPATIENT = f"""
import functools, runpy, replog
options = replog.ClientOptions(timeout_s={TIMEOUT_S})
replog.blocking.open_replica = functools.partial(replog.blocking.open_replica, options=options)
runpy.run_path("program.py", run_name="__main__")
"""
"""Runs the program with a short default timeout, so that the test need not outlast the real one."""


def is_listening(address):
    host, port = address.split(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0


class Terminals(ExitStack):
    """Runs the first program of a page on three data directories."""

    def __init__(self, page, folder, launcher="program.py"):
        super().__init__()
        self._launcher = launcher
        self._folder, self.processes = folder, {}
        self.members = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(reserved_ports(3), 1)}
        program = next(block.text for block in blocks((ROOT / page).read_text()) if block.kind == "python")
        (folder / "program.py").write_text(program)
        for node in self.members:
            replog.format_directory(folder / node, node=node, members=self.members, cluster="page")

    def start(self, node, *arguments):
        """Start the program. Its output goes to a file, so it must flush each line."""
        environment = {**os.environ, "PYTHONUNBUFFERED": ""}
        with (self._folder / f"{node}.out").open("w") as screen, (self._folder / f"{node}.err").open("w") as errors:
            words = [sys.executable, self._launcher, node, *arguments]
            streams = {"stdin": subprocess.PIPE, "stdout": screen, "stderr": errors}
            process = subprocess.Popen(words, cwd=self._folder, env=environment, bufsize=0, **streams)
        self.processes[node] = self.enter_context(process)
        self.callback(process.kill)

    def end(self, node):
        self.processes[node].kill()
        assert self.processes.pop(node).wait() == -signal.SIGKILL

    def press_ctrl_c(self, node):
        self.processes[node].send_signal(signal.SIGINT)
        assert self.processes.pop(node).wait(120) == 0
        assert "Traceback" not in (self._folder / f"{node}.err").read_text()

    def outlast_the_timeout(self, node):
        """Wait until a call of another client has timed out at this node twice, which outlasts ``IMPATIENT``."""
        options = replog.ClientOptions(timeout_s=TIMEOUT_S)
        with replog.blocking.connect([self.members[node]], options=options) as client:
            wait_until(lambda: is_listening(self.members[node]), f"{node} listens")
            for _ in range(2):
                with pytest.raises(replog.Unavailable):
                    client.query(b"")
        assert self.processes[node].poll() is None

    def expect(self, nodes, *lines):
        screens = [self._folder / f"{node}.out" for node in nodes]
        wait_until(lambda: all(screen.read_text().splitlines() == list(lines) for screen in screens), str(lines))


def test_the_readme_log_goes_on_after_its_leader_is_killed(tmp_path):
    with Terminals("README.md", tmp_path) as terminals:
        for node in terminals.members:
            terminals.start(node, "hello")
        history = ["1 hello", "2 hello", "3 hello"]
        terminals.expect(terminals.members, *history)
        with replog.blocking.connect(list(terminals.members.values())) as client:
            terminals.end(leader := wait_until(lambda: client.status().leader, "a node leads"))
        terminals.start(leader, "again")
        terminals.expect(terminals.members, *history, "4 again")
        terminals.press_ctrl_c(leader)


def test_the_readme_log_waits_for_a_majority_and_ends_on_ctrl_c(tmp_path):
    (tmp_path / "impatient.py").write_text(IMPATIENT)
    with Terminals("README.md", tmp_path, "impatient.py") as terminals:
        terminals.start("n1", "hello")
        terminals.outlast_the_timeout("n1")  # before the second node starts
        terminals.start("n2", "hello")
        terminals.expect(["n1", "n2"], "1 hello", "2 hello")
        terminals.end("n2")
        terminals.outlast_the_timeout("n1")  # after the second node has died
        terminals.start("n2", "again")
        terminals.expect(["n1", "n2"], "1 hello", "2 hello", "3 again")
        terminals.end("n2")
        terminals.press_ctrl_c("n1")  # while it follows the log
        terminals.start("n1", "never")
        terminals.outlast_the_timeout("n1")
        terminals.press_ctrl_c("n1")  # while it waits to append
