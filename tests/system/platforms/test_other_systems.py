"""Nodes without the calls that macOS lacks, and clients without those that Windows lacks. No real such system runs."""

import ast
from pathlib import Path

import pytest
import trio

from replog.local_cluster import local_cluster

from .systems import IMITATION, ROOT, python, variables

pytestmark = [pytest.mark.slow, pytest.mark.processes]

MACHINE = "examples.counter:Counter"
CLIENT = """
import sys, replog, replog.blocking, replog.ports
class Machine(replog.StateMachine): ...
with replog.blocking.connect([sys.argv[1]]) as client:
    print(client.submit(b"5", timeout=120).reply, client.query(b"", timeout=120))
"""


def test_only_one_module_of_each_interpreter_uses_platform_specific_calls() -> None:
    """A node's subinterpreter has its own, because it must load ``ctypes`` at once, and the first loads it lazily."""
    modules = {"fcntl", "termios", "tty", "resource", "ctypes", "pwd", "grp"}
    calls = {"fsync", "fdatasync", "posix_fallocate", "posix_fadvise", "register_at_fork"}
    users = {
        path.name
        for path in (ROOT / "replog").rglob("*.py")
        for node in ast.walk(ast.parse(path.read_text()))
        if (isinstance(node, ast.Import) and modules & {alias.name for alias in node.names})
        or (isinstance(node, ast.ImportFrom) and node.module in modules)
        or (isinstance(node, ast.Attribute) and node.attr in calls and ast.unparse(node.value) == "os")
    }
    assert users == {"operating_system.py", "stuck_call_restart.py"}


async def test_a_macos_node_serves_a_windows_client(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    trace = tmp_path / "syncs"
    for name, value in (variables("macos") | {"SYNC_TRACE": str(trace)}).items():
        monkeypatch.setenv(name, value)
    monkeypatch.syspath_prepend(IMITATION)  # nodes get this process's import path
    async with local_cluster(replicas=1, state_machine=MACHINE, data_dir=tmp_path / "cluster") as cluster:
        done = await trio.to_thread.run_sync(python, "windows", "-c", CLIENT, cluster.endpoints[0])
        assert (done.stdout, done.stderr) == ("b'5' b'5'\n", "")
        command = ("-m", "replog", "submit", "2", "--timeout", 120, "--endpoints", cluster.endpoints[0])
        done = await trio.to_thread.run_sync(python, "windows", *command)
        assert (done.returncode, done.stdout.split()[-1:]) == (0, ["7"]), done.stderr
        assert await cluster.stop("n1") == 0
    calls = {line.replace(f"{tmp_path}/cluster/n1/", "") for line in trace.read_text().splitlines()}
    assert {"full log/journal", "full log/data.mdb", "full state/data.mdb", "full origin.partial", "full log"} <= calls
    assert not [call for call in calls if call.startswith("plain")]


def test_an_unsupported_system_gets_one_clear_error(tmp_path: Path) -> None:
    done = python("freebsd14", "-m", "replog", "verify", tmp_path / "n1")
    assert done.returncode == 4, done.stderr
    assert "only on Linux and macOS" in " ".join(done.stderr.split())
    assert "Traceback" not in done.stderr
    assert not (tmp_path / "n1").exists()


@pytest.mark.long
def test_the_demo_runs_on_macos() -> None:
    done = python("macos", "-m", "shop_sm", "demo")
    assert done.returncode == 0, done.stderr
