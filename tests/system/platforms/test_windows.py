"""The client and its commands on Windows, against nodes on this system. ``systems`` provides the Windows.

Wine 8.0 lacks one socket request that trio makes at its start, so the tests substitute that request.
"""

import errno
import gzip
import json
import shlex
import shutil
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from subprocess import CompletedProcess

import pytest
import trio
from anyio.from_thread import start_blocking_portal

import replog
from replog.cli.kit.exit_codes import ExitCode
from replog.local_cluster import LocalCluster, local_cluster
from replog.ports import free_ports, reserve_port
from replog.process.operating_system import stream_error

from .systems import DEADLINE_S, python, start

pytestmark = [pytest.mark.slow, pytest.mark.processes]

PROGRAM = Path(__file__).with_name("client_program.py")
STORE = "replog.recipes:Store"
COUNTER = "examples.counter:Counter"

Command = Callable[..., CompletedProcess[str]]


def running(machine: str, replicas: int) -> Iterator[LocalCluster]:
    cluster = local_cluster(replicas=replicas, state_machine=machine, tls=True)
    with start_blocking_portal("trio") as portal, portal.wrap_async_context_manager(cluster) as started:
        yield started


@pytest.fixture(scope="module")
def store() -> Iterator[LocalCluster]:
    yield from running(STORE, 1)


@pytest.fixture(scope="module")
def counter() -> Iterator[LocalCluster]:
    yield from running(COUNTER, 1)


@pytest.fixture
def command(store: LocalCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Command:
    """Return a function that runs ``replog`` in an empty directory."""
    monkeypatch.chdir(tmp_path)

    def run(words: str, cluster: LocalCluster = store, stdin: str = "") -> CompletedProcess[str]:
        return python("windows", "-m", "replog", *shlex.split(words), environment=cluster.variables, stdin=stdin)

    return run


@pytest.mark.parametrize(
    ("kind", "tls"),
    [("blocking", False), pytest.param("blocking", True, marks=pytest.mark.long), ("asyncio", True), ("trio", True)],
)
async def test_a_client_makes_its_main_calls_and_survives_the_leader(
    kind: str, tls: bool, counter: LocalCluster
) -> None:
    async with local_cluster(state_machine=STORE, tls=tls) as cluster:
        environment = cluster.variables | {"COUNTER_TLS": counter.variables["REPLOG_TLS"]}
        by_name = counter.endpoints[0].replace("127.0.0.1", "localhost")
        with start("windows", "-W", "error", PROGRAM, kind, by_name, environment=environment) as program:
            try:
                assert program.stdout is not None
                if await trio.to_thread.run_sync(program.stdout.readline):
                    cluster.kill(await cluster.leader(timeout_s=DEADLINE_S))
                _, stderr = await trio.to_thread.run_sync(program.communicate, "", DEADLINE_S)
            finally:
                program.kill()
    assert (program.returncode, stderr) == (0, "")


def test_a_blocking_client_works_after_the_main_thread_has_ended(counter: LocalCluster) -> None:
    program = """
import os, threading, replog.blocking
def work():
    with replog.blocking.connect([os.environ["REPLOG_ENDPOINTS"]]) as client:
        client.query(b"", timeout=120)
        connected.set()
        threading.main_thread().join()
        print(len({client.query(b"", timeout=120) for _ in range(3)}))
connected = threading.Event()
threading.Thread(target=work).start()
connected.wait()
"""
    done = python("windows", "-c", program, environment=counter.variables)
    assert (done.stdout, done.stderr) == ("1\n", "")


async def test_clients_that_close_at_any_moment_disturb_no_other() -> None:
    program = """
import asyncio, os, anyio, replog
async def work():
    for patience_s in (0.001, 0.003, 0.01, 0.03, None) * 10:
        with anyio.move_on_after(patience_s):
            async with replog.connect([os.environ["REPLOG_ENDPOINTS"]]) as client:
                await client.query(b"", timeout=60)
async def main():
    await asyncio.gather(*(work() for _ in range(6)))
asyncio.run(main())
"""
    async with local_cluster(replicas=1, state_machine=COUNTER) as cluster:  # without TLS, connections come faster
        done = await trio.to_thread.run_sync(lambda: python("windows", "-c", program, environment=cluster.variables))
    assert (done.returncode, done.stderr) == (0, "")


def test_the_sandbox_and_every_command_can_be_imported() -> None:
    program = """
import importlib, pkgutil, replog.cli, replog.testing
print(len([importlib.import_module(one.name) for one in pkgutil.walk_packages(replog.cli.__path__, "replog.cli.")]))
"""
    done = python("windows", "-c", program)
    assert done.returncode == 0, done.stderr
    assert int(done.stdout) > 30


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("--version", replog.__version__),
        ("--help", "status"),
        ("serve --help", "--config"),
        ("completion bash", "replog"),
        ("status --timeout 60", "n1"),
        ("call kv.put key=a value=1 --timeout 60", "1"),
        ("watch --once --json --timeout 60", "cursor"),
        ("log tail --json --timeout 60", "slot"),
        ("member list --timeout 60", "n1"),
        ("upgrade status --timeout 60", "n1"),
        ("compact", "n1"),
    ],
)
def test_a_client_command_works(command: Command, words: str, expected: str) -> None:
    done = command(words)
    assert done.returncode == 0, done.stderr
    assert expected in done.stdout


def test_submit_reads_standard_input_and_query_sees_it(command: Command, counter: LocalCluster) -> None:
    done = command("submit --lines --timeout 60", counter, stdin="2\n3\n")
    assert done.returncode == 0, done.stderr
    first, second = map(int, done.stdout.split())
    assert second == first + 3 == int(command("query '' --timeout 60", counter).stdout)


def test_a_debug_bundle_is_written(command: Command, tmp_path: Path) -> None:
    done = command("debug bundle bundle.gz --timeout 60")
    assert done.returncode == 0, done.stderr
    assert list(json.loads(gzip.decompress((tmp_path / "bundle.gz").read_bytes()))["nodes"]) == ["n1"]


def test_certificates_can_be_checked(command: Command, store: LocalCluster, tmp_path: Path) -> None:
    shutil.copytree(store.variables["REPLOG_TLS"], tmp_path / "admin")
    done = command("cert check admin")
    assert done.returncode == 0, done.stderr


def test_a_command_ends_quietly_when_its_reader_has_left(store: LocalCluster) -> None:
    with start("windows", "-m", "replog", "top", "--interval", 0.1, environment=store.variables) as top:
        try:
            assert top.stdout is not None
            assert top.stderr is not None
            assert top.stdout.readline()
            top.stdout.close()
            assert (top.wait(DEADLINE_S), top.stderr.read()) == (ExitCode.PIPE_CLOSED, "")
        finally:
            top.kill()


def test_the_error_that_windows_gives_for_a_broken_pipe_is_recognised(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(sys, "platform", "win32")
        error = stream_error(OSError(errno.EINVAL, "Invalid argument"), "stdout")
    assert isinstance(error, BrokenPipeError)


def test_an_unreachable_cluster_is_reported_as_such(command: Command) -> None:
    (port,) = free_ports(1)
    with reserve_port(port):
        done = command(f"status --endpoints 127.0.0.1:{port}")
    assert done.returncode == ExitCode.UNREACHABLE, done.stderr
    assert "Traceback" not in done.stderr


def test_a_failed_lookup_is_reported_as_such() -> None:
    program = """
import socket
from replog.net.resolver import describe_dns_error
print(describe_dns_error(socket.gaierror(socket.EAI_NONAME, "")))
"""
    done = python("windows", "-c", program)
    assert (done.stdout, done.stderr) == ("unknown host\n", "")


def test_a_command_with_cleanup_runs_while_ctrl_c_is_ignored() -> None:
    program = """
import signal
from replog.cli.kit.signals import cleaning_up_on_termination
signal.signal(signal.SIGINT, signal.SIG_IGN)
with cleaning_up_on_termination():
    pass
assert signal.getsignal(signal.SIGINT) is signal.SIG_IGN
"""
    done = python("windows", "-c", program)
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.parametrize(
    "words",
    [
        "dev",
        "init data --node n1 --member n1=127.0.0.1:1",
        "serve --config replica.toml",
        "config check replica.toml",
        "join data --address 127.0.0.1:1",
        "rejoin old",
        "inspect old",
        "verify old",
        "archive wal",
        "restore old.backup data --member n1=127.0.0.1:1",
        "backup create backups",
        "backup create -",
        "backup inspect old.backup",
        "backup verify old.backup",
        "backup install old.backup old",
        "backup prune old --keep 7d",
        "recover survey old",
        f"upgrade rehearse old.backup --archive old --state-machine {STORE}",
        f"history key --state-machine {STORE}",
        f"bisect --state-machine {STORE}",
        "cert ca certs --cluster prod",
    ],
)
def test_a_command_that_stores_data_is_refused_and_creates_nothing(
    command: Command, words: str, tmp_path: Path
) -> None:
    (tmp_path / "old").mkdir()
    (tmp_path / "old.backup").touch()
    (tmp_path / "replica.toml").write_text(f'data_dir = "old"\nstate_machine = "{STORE}"\n')
    before = set(tmp_path.rglob("*"))
    done = command(words)
    assert done.returncode == ExitCode.REFUSED, done.stderr
    assert "only on Linux and macOS" in done.stderr
    assert set(tmp_path.rglob("*")) == before
