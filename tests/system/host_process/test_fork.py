"""A forked child holds none of the replica's resources, and its exit does not affect the replica."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import trio

from replog import open_replica
from replog.config import ReplicaConfig
from replog.errors import Refused
from replog.paxos.ballot import NodeId
from replog.paxos.membership import Membership
from replog.state_machine import Command, State, StateMachine, StateView
from replog.storage.datadir.layout import DirectoryLock, format_directory, holder_of
from tests.ports import reserved_ports
from tests.unit.node.in_process_cluster import DEADLINE_S
from tests.unit.node.machines import Ledger

pytestmark = pytest.mark.slow

PROGRAM = """
import multiprocessing, os, signal, sys, time
import trio
from replog import open_replica
from tests.system.host_process.test_fork import settings
from tests.unit.node.machines import Ledger

def child():
    {child}

async def main():
    async with open_replica(settings(sys.argv[1], int(sys.argv[2])), Ledger()) as replica:
        await replica.submit(b"a")
        pid = os.fork()
        if not pid:
            child()
            {in_child}
            os._exit(0)
        with trio.fail_after({deadline_s}):
            {in_parent}
            for _ in range(3):
                print((await replica.submit(b"a")).reply.decode(), flush=True)

trio.run(main)
print("left", flush=True)
"""
WAIT = """while not (ended := os.waitpid(pid, os.WNOHANG))[0]:
                await trio.sleep(0.01)
            print("child", os.waitstatus_to_exitcode(ended[1]), flush=True)"""
WAIT_AND_EXIT = """print("child", os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), flush=True)
            os._exit(0)"""
"""For the parent of a child that uses the event loop: the parent cannot rely on the loop afterwards."""


def settings(folder: str, port: int) -> ReplicaConfig:
    return ReplicaConfig(data_dir=Path(folder), members={NodeId(1): f"127.0.0.1:{port}"})


@pytest.fixture
def place(tmp_path: Path) -> tuple[str, int]:
    membership = Membership(version=1, voters=(NodeId(1),))
    format_directory(tmp_path / "data", node=NodeId(1), cluster=bytes(16), membership=membership)
    return str(tmp_path / "data"), reserved_ports(1)[0]


def program(
    place: tuple[str, int], *, child: str = "pass", in_child: str = "pass", in_parent: str = WAIT
) -> subprocess.Popen[str]:
    text = PROGRAM.format(child=child, in_child=in_child, in_parent=in_parent, deadline_s=DEADLINE_S)
    return subprocess.Popen(
        [sys.executable, "-c", text, *map(str, place)], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    )


@pytest.mark.parametrize(("child", "code"), [("os._exit(7)", 7), ("os.execvp('false', ['false'])", 1)])
def test_the_parent_replica_survives_a_childs_exit_or_exec(place: tuple[str, int], child: str, code: int) -> None:
    """The replica keeps running in the parent after the child exits or execs."""
    done, errors = program(place, child=child).communicate(timeout=2 * DEADLINE_S)
    lines = done.splitlines()
    assert f"child {code}" in lines, errors
    assert [line for line in lines if line.isdecimal()] == ["2", "3", "4"], errors
    assert lines[-1] == "left"


def test_the_parent_replica_survives_a_multiprocessing_worker(place: tuple[str, int]) -> None:
    """``multiprocessing`` ends its children with ``os._exit``, even if their function calls ``sys.exit``."""
    in_parent = """worker = multiprocessing.get_context("fork").Process(target=sys.exit, args=(7,))
            worker.start()
            await trio.to_thread.run_sync(worker.join)
            print("worker", worker.exitcode, flush=True)"""
    done, errors = program(place, in_parent=in_parent).communicate(timeout=2 * DEADLINE_S)
    assert done.splitlines() == ["worker 7", "2", "3", "4", "left"], errors


def test_sys_exit_in_a_forked_child_leaves_the_stored_data_intact(place: tuple[str, int]) -> None:
    """A child that calls ``sys.exit`` may stall the event loop of its parent, but the stored data stays intact."""
    done, errors = program(place, child="sys.exit(7)", in_parent=WAIT_AND_EXIT).communicate(timeout=2 * DEADLINE_S)
    assert done.splitlines() == ["child 7"], errors

    async def reopen() -> bytes:
        async with open_replica(settings(*place), Ledger()) as replica:
            return (await replica.submit(b"a")).reply

    assert trio.run(reopen) == b"2"


def test_replica_calls_in_a_forked_child_fail_with_a_fork_error(place: tuple[str, int]) -> None:
    """Calls on the replica in a forked child fail immediately, with an error that mentions the fork."""
    in_child = """for ask in (lambda: replica.submit(b"a"), lambda: replica.query(b"a", consistency="stale")):
                try:
                    await ask()
                except Exception as error:
                    print("child heard", type(error).__name__, error, flush=True)"""
    done, errors = program(place, in_child=in_child, in_parent=WAIT_AND_EXIT).communicate(timeout=2 * DEADLINE_S)
    heard = [line for line in done.splitlines() if line.startswith("child heard")]
    assert len(heard) == 2, (done, errors)
    assert all("fork" in said for said in heard)


@pytest.mark.parametrize("end", ["orderly", "killed"])
def test_a_running_forked_child_holds_neither_lock_nor_port(place: tuple[str, int], end: str) -> None:
    """While a forked child is still alive, another process can open the directory and listen on the same port."""
    stays = "print('here', os.getpid(), flush=True); signal.pause()"  # prints after it released both
    with program(place, child=stays, in_parent="pass") as parent:
        assert parent.stdout is not None
        lines = iter(parent.stdout)
        child = int(next(line for line in lines if line.startswith("here")).split()[1])
        try:
            if end == "killed":
                parent.kill()
            else:
                assert next(line for line in lines if line == "left\n")
            parent.wait(DEADLINE_S)
            assert Path(f"/proc/{child}").exists()

            async def again() -> bytes:
                async with open_replica(settings(*place), Ledger()) as replica:
                    return (await replica.submit(b"b")).reply

            assert trio.run(again) == b"1"
        finally:
            os.kill(child, signal.SIGKILL)


def test_the_lock_error_names_the_process_that_inherited_the_lock(tmp_path: Path) -> None:
    """If a process inherited the lock from one that has exited, the error names both and says which one exited."""
    code = (
        "import subprocess, sys; from pathlib import Path; from replog.storage.datadir.layout import DirectoryLock\n"
        "lock = DirectoryLock(Path(sys.argv[1]))\n"
        "print(subprocess.Popen(['sleep', '60'], pass_fds=[lock._file_descriptor], stdout=subprocess.DEVNULL).pid)"
    )
    taker = subprocess.Popen([sys.executable, "-c", code, str(tmp_path)], stdout=subprocess.PIPE, text=True)
    heir = int(taker.communicate(timeout=DEADLINE_S)[0])
    try:
        with pytest.raises(Refused, match=f"id {heir}, which inherited it from exited process {taker.pid}"):
            DirectoryLock(tmp_path)
        assert holder_of(tmp_path) == str(heir)
    finally:
        os.kill(heir, signal.SIGKILL)


class Forking(StateMachine):
    """A state machine that forks in ``apply`` and ``query``. The child unwinds instead of calling ``os._exit``."""

    def apply(self, state: State, command: Command) -> bytes:
        return b"%d" % self._fork()

    def query(self, view: StateView, request: bytes) -> bytes:
        return b"%d" % self._fork()

    def _fork(self) -> int:
        pid = os.fork()
        if not pid:
            raise SystemExit(0)
        return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])  # blocks until the child exits


FORKING = """
import sys
import trio
from replog import open_replica
from tests.system.host_process.test_fork import Forking, settings

async def main():
    async with open_replica(settings(sys.argv[1], int(sys.argv[2])), Forking()) as replica:
        for _ in range(2):
            print("apply", (await replica.submit(b"a")).reply.decode(), flush=True)
            print("query", (await replica.query(b"a")).decode(), flush=True)
            print("stale", (await replica.query(b"a", consistency="stale")).decode(), flush=True)

trio.run(main)
print("left", flush=True)
"""


def test_a_forked_child_that_returns_from_apply_or_query_is_terminated(place: tuple[str, int]) -> None:
    """A forked child that returns from ``apply`` or ``query`` is terminated, and the parent keeps running.

    Otherwise the child would run the replica's loop forever, even after its parent has exited.
    """
    done = subprocess.run(
        [sys.executable, "-c", FORKING, *map(str, place)], capture_output=True, text=True, timeout=2 * DEADLINE_S
    )
    told = [line for line in done.stdout.splitlines() if line.split()[0] in ("apply", "query", "stale", "left")]
    assert told == ["apply 1", "query 1", "stale 1"] * 2 + ["left"], done.stderr
    assert done.stderr.count("returned from apply or query; exiting it") == 6


def test_node_tasks_stay_idle_in_a_forked_child(place: tuple[str, int]) -> None:
    """The node's tasks stay idle in a forked child, although the timer inherited from the parent still fires."""
    in_child = """class Steps(trio.abc.Instrument):
                count = 0
                def before_task_step(self, task):
                    self.count += 1
            steps = Steps()
            trio.lowlevel.add_instrument(steps)
            await trio.sleep(0.5)
            print("steps", steps.count, flush=True)
            os._exit(0)"""
    done, errors = program(place, in_child=in_child, in_parent=WAIT_AND_EXIT).communicate(timeout=2 * DEADLINE_S)
    steps = next((int(line.split()[1]) for line in done.splitlines() if line.startswith("steps")), None)
    assert steps is not None, (done, errors)
    assert steps < 500
