"""Real nodes heal by themselves after a call that cannot be interrupted, or that crashes them (S4 to S6)."""

import ctypes
import os
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest

import replog
import replog.blocking
from replog.local_cluster.cluster import replica_environment
from replog.paxos.membership import Membership
from replog.process.operating_system import parent_death_hook
from replog.storage.datadir.layout import format_directory
from tests.fork_server import ForkedPopen
from tests.polling import wait_until
from tests.ports import reserved_ports

from .runaway_service import Runaway, names_culprit

pytestmark = [pytest.mark.slow, pytest.mark.processes]

_PR_SET_MDWE = 65


class Nodes:
    """Served nodes with a limit of 2 s. ``supervise`` starts those that have exited, as systemd would."""

    def __init__(self, folder, count, stack, variables, options):
        self._folder, self._stack, self._options = folder, stack, options
        self._variables = replica_environment() | {"REPLOG_NODE_COMMAND_LIMIT_S": "2"} | variables
        self.addresses = [f"127.0.0.1:{port}" for port in reserved_ports(count)]
        numbers = tuple(range(1, count + 1))
        members = ", ".join(f'n{number} = "{self.addresses[number - 1]}"' for number in numbers)
        for number in numbers:
            membership = Membership(version=1, voters=numbers)
            format_directory(folder / f"n{number}", node=number, cluster=bytes(range(16)), membership=membership)
            (folder / f"n{number}.toml").write_text(
                f'data_dir = "n{number}"\nstate_machine = "{Runaway.__module__}:Runaway"\nmembers = {{{members}}}\n'
            )
        self.exits = 0
        self.processes = {number: self._start(number) for number in numbers}

    def _start(self, number):
        words = [sys.executable, "-m", "replog", "serve", "--config", self._folder / f"n{number}.toml"]
        popen = subprocess.Popen if self._options else ForkedPopen
        with open(self._folder / "output", "a") as output:
            process = popen(words, env=self._variables, stdout=output, stderr=output, **self._options)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        return process

    @property
    def output(self):
        return (self._folder / "output").read_text()

    def supervise(self, function, *arguments):
        with ThreadPoolExecutor(1) as pool:
            outcome = pool.submit(function, *arguments)

            def is_done():
                for number, process in self.processes.items():
                    if process.poll() is not None:
                        self.exits += 1
                        self.processes[number] = self._start(number)
                return outcome.done()

            wait_until(is_done)
            return outcome.result()


@contextmanager
def running(folder, count, variables=None, **options):
    with ExitStack() as stack:
        nodes = Nodes(folder, count, stack, variables or {}, options)
        options = replog.ClientOptions(timeout_s=100)
        yield nodes, stack.enter_context(replog.blocking.connect(nodes.addresses, options=options))


def test_a_command_that_keeps_the_gil_fails_with_its_line_and_no_node_exits(tmp_path):
    with running(tmp_path, 3) as (nodes, client):
        assert client.call(Runaway.work, "ok") == 1
        with pytest.raises(replog.CommandFailed) as raised:
            client.call(Runaway.work, "pattern")
        assert names_culprit(str(raised.value), "work")
        assert client.call(Runaway.work, "ok") == 2
        assert [process.poll() for process in nodes.processes.values()] == [None] * 3
        assert "call_stuck" in nodes.output


def test_a_crashing_timer_is_parked_with_its_line(tmp_path):
    with running(tmp_path, 1) as (nodes, client):
        client.call(Runaway.later, "crash")
        nodes.supervise(wait_until, lambda: "timer_failed" in nodes.output)
        assert client.call(Runaway.work, "ok") == 1
        assert names_culprit(nodes.output, "work")
        assert (nodes.exits, "Segmentation fault" in nodes.output) == (1, True)


def test_a_call_that_ends_its_process_without_a_trace_is_refused_after_three_deaths(tmp_path):
    with running(tmp_path, 1) as (nodes, client):
        with pytest.raises(replog.CommandFailed, match="inside look 3 times"):
            nodes.supervise(client.call, Runaway.look, "exit")
        assert nodes.exits == 3


def test_a_stuck_node_exits_after_sigterm(tmp_path):
    with running(tmp_path, 1, {"REPLOG_NODE_COMMAND_LIMIT_S": "4"}) as (nodes, client):
        client.call(Runaway.later, "pattern")
        wait_until(lambda: "culprit pattern" in nodes.output)
        nodes.processes[1].terminate()
        assert nodes.processes[1].wait(120) == 3


@pytest.mark.skipif(sys.platform != "linux", reason="needs prctl")
def test_a_restart_works_after_a_fork_and_keeps_what_the_process_was_started_with(tmp_path):
    """As under the example unit, no memory may become executable, and the node reports to a socket."""
    die_with_parent = parent_death_hook()

    def restrict():
        die_with_parent()
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
        ctypes.CDLL(None).prctl(_PR_SET_MDWE, *map(ctypes.c_ulong, (1, 0, 0, 0)))

    with ExitStack() as stack:
        manager = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        manager.bind(name := f"\0replog-test-{os.getpid()}")
        manager.settimeout(120)
        parent = stack.enter_context(ThreadPoolExecutor(1))  # the signal comes when the parent's thread ends
        started = running(tmp_path, 1, {"NOTIFY_SOCKET": f"@{name[1:]}"}, preexec_fn=restrict)
        nodes, client = parent.submit(stack.enter_context, started).result()
        process = nodes.processes[1]
        assert client.call(Runaway.fork) == 7
        with pytest.raises(replog.CommandFailed) as raised:
            client.call(Runaway.look, "sleep")
        assert names_culprit(str(raised.value), "look")
        assert client.call(Runaway.look, "ok") == process.pid
        for _ in range(2):
            while manager.recv(1000) != b"READY=1":
                pass
        parent.shutdown()
        assert process.wait(120) == -signal.SIGKILL
