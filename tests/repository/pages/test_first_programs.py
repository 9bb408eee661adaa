"""The README's log and the comparison's counter replicate across three processes, as their pages say."""

from __future__ import annotations

import signal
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


class Terminals(ExitStack):
    """Runs the first program of a page on three data directories."""

    def __init__(self, page, folder):
        super().__init__()
        self._folder, self.processes = folder, {}
        self.members = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(reserved_ports(3), 1)}
        program = next(block.text for block in blocks((ROOT / page).read_text()) if block.kind == "python")
        (folder / "program.py").write_text(program)
        for node in self.members:
            replog.format_directory(folder / node, node=node, members=self.members, cluster="page")

    def start(self, *nodes):
        for node in nodes:
            with (self._folder / f"{node}.out").open("w") as screen:
                words = [sys.executable, "-u", "program.py", node]
                process = subprocess.Popen(words, cwd=self._folder, stdin=subprocess.PIPE, stdout=screen, bufsize=0)
            self.processes[node] = self.enter_context(process)
            self.callback(process.kill)

    def end(self, node, how=signal.SIGKILL):
        self.processes[node].send_signal(how)
        assert self.processes.pop(node).wait() == -how

    def type(self, node, line):
        self.processes[node].stdin.write(f"{line}\n".encode())

    def expect(self, nodes, *lines):
        screens = [self._folder / f"{node}.out" for node in nodes]
        wait_until(lambda: all(screen.read_text().splitlines() == list(lines) for screen in screens), str(lines))


def test_the_readme_log_goes_on_after_its_leader_is_killed(tmp_path):
    with Terminals("README.md", tmp_path) as terminals:
        terminals.start(*terminals.members)
        terminals.type("n2", "hello")
        terminals.expect(terminals.members, "1 hello")
        with replog.blocking.connect(list(terminals.members.values())) as client:
            terminals.end(leader := wait_until(lambda: client.status().leader, "a node leads"))
        terminals.type(min(terminals.processes), "again")
        terminals.expect(terminals.processes, "1 hello", "2 again")
        terminals.start(leader)
        terminals.expect([leader], "1 hello", "2 again")
        terminals.end(leader, signal.SIGINT)


def test_the_counter_survives_a_kill_of_all_three_processes(tmp_path):
    with Terminals("docs/comparison.md", tmp_path) as terminals:
        for typist, total in (("n1", "5"), ("n3", "10")):
            terminals.start(*terminals.members)
            terminals.type(typist, 5)
            terminals.expect([typist], total)
            for node in terminals.members:
                terminals.end(node)
