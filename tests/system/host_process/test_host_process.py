"""The library leaves its host process as it found it. Each test runs a host program in a new interpreter.

These tests start processes. The others are in ``tests/unit/process/test_host_process.py``.
"""

import json
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

from replog.paxos.ballot import NodeId
from replog.paxos.membership import Membership
from replog.storage.datadir.layout import format_directory
from tests.ports import reserved_ports
from tests.repository.imports import ROOT

USE_REPLICA = """
def use_replica(while_running=lambda: None):
    import sys, pathlib, trio, replog
    from tests.unit.node.machines import Ledger

    async def main():
        config = replog.ReplicaConfig(data_dir=pathlib.Path(sys.argv[1]), members={1: f"127.0.0.1:{sys.argv[2]}"})
        async with replog.open_replica(config, Ledger()) as replica:
            assert (await replica.submit(b"a", timeout=120)).reply == b"1"
            assert await replica.query(b"a", timeout=120) == b"1"
            replica.status()
            while_running()

    trio.run(main)
"""


def run_host(folder: Path, program: str) -> subprocess.CompletedProcess[str]:
    """Run ``program``, which may call ``use_replica``, and require that it succeeds."""
    membership = Membership(version=1, voters=(NodeId(1),))
    format_directory(folder / "data", node=NodeId(1), cluster=bytes(16), membership=membership)
    arguments = [USE_REPLICA + textwrap.dedent(program), str(folder / "data"), str(reserved_ports(1)[0])]
    done = subprocess.run([sys.executable, "-c", *arguments], cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done


@pytest.mark.slow
def test_importing_and_using_the_library_changes_no_module_and_no_setting(tmp_path: Path) -> None:
    """The dependencies are imported first, so that only replog's own effects count."""
    program = """
    import decimal, gc, locale, logging, os, random, resource, signal, socket, sys, threading, types, warnings
    import anyio, attrs, cattrs, crc32c, h11, idna, lmdb, msgspec, structlog, trio, xxhash

    resource.setrlimit(resource.RLIMIT_NOFILE, (512, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    sys.setrecursionlimit(2_345)
    sys.setswitchinterval(0.002)
    sys.set_int_max_str_digits(5_000)
    warnings.filterwarnings("error", category=UserWarning)

    def settings():
        return {
            "limits": (sys.getrecursionlimit(), sys.get_int_max_str_digits(), threading.stack_size()),
            "interpreter": (sys.getswitchinterval(), sys.gettrace(), sys.getprofile(), sys.path[:], sys.meta_path[:]),
            "gc": (gc.isenabled(), gc.get_threshold(), gc.get_freeze_count(), gc.callbacks[:]),
            "signals": [signal.getsignal(number) for number in signal.valid_signals()],
            "signal mask": signal.pthread_sigmask(signal.SIG_BLOCK, []),
            "rlimits": [resource.getrlimit(value) for name, value in vars(resource).items() if "RLIMIT_" in name],
            "warnings": warnings.filters[:],
            "environment": (dict(os.environ), os.getcwd(), locale.setlocale(locale.LC_ALL)),
            "umask": [line for line in open("/proc/self/status") if line.startswith("Umask")],
            "logging": (logging.root.level, logging.root.handlers[:], structlog.is_configured()),
            "defaults": (socket.getdefaulttimeout(), decimal.getcontext().prec, random.getstate()),
        }

    def is_ours(value):
        return str(getattr(value, "__module__", "")).startswith("replog")

    modules = {name: dict(vars(module)) for name, module in list(sys.modules.items()) if name != "__main__"}
    before = settings()

    def check(may_differ=()):
        assert not [name for name, value in settings().items() if value != before[name] and name not in may_differ]
        for name, old in modules.items():
            for key, value in list(vars(sys.modules[name]).items()):
                assert not is_ours(value), (name, key)
                if callable(old.get(key)) and not key.startswith("_"):
                    assert value is old[key], (name, key)

    import replog, replog.operations.backup, replog.blocking, replog.sim
    for name in replog.__all__:
        getattr(replog, name)
    check()
    use_replica(lambda: check(may_differ=["signals"]))  # trio.run handles SIGINT while it runs
    check()
    """
    run_host(tmp_path, program)


@pytest.mark.slow
def test_each_way_of_embedding_shortens_the_switch_interval_and_restores_it(tmp_path: Path) -> None:
    program = """
    import pathlib, sys, trio, replog, replog.blocking
    from tests.unit.node.machines import Ledger

    config = replog.ReplicaConfig(data_dir=pathlib.Path(sys.argv[1]), members={1: f"127.0.0.1:{sys.argv[2]}"})

    def show():
        print(round(sys.getswitchinterval() * 1e6))

    async def in_own_loop():
        async with trio.open_nursery() as nursery:
            await nursery.start(replog.run_replica, config, Ledger())
            show()
            nursery.cancel_scope.cancel()

    use_replica(show)
    show()
    with replog.blocking.open_replica(config, Ledger()):
        show()
    show()
    trio.run(in_own_loop)
    show()
    """
    assert run_host(tmp_path, program).stdout.split() == ["500", "5000"] * 3


@pytest.mark.slow
def test_an_unconfigured_host_sees_only_warnings_and_errors_on_stderr(tmp_path: Path) -> None:
    """The limit on the size of files causes a real warning."""
    program = """
    import resource
    resource.setrlimit(resource.RLIMIT_FSIZE, (2**40, 2**40))
    use_replica()
    from replog.process.logger import Logger
    try:
        payload = "con" + "fidential"
        raise ValueError("the cause")
    except ValueError as error:
        Logger("replog.test").bind(node="n9").error("failed", exc_info=error)
    """
    done = run_host(tmp_path, program)
    assert done.stdout == ""
    assert all(text in done.stderr for text in ("limit_too_small", "node=n1", "node=n9", "ValueError: the cause"))
    assert not any(text in done.stderr for text in ("[info", "[debug", "confidential"))


def test_a_host_without_stderr_sees_nothing_on_stdout(tmp_path: Path) -> None:
    program = """
    import sys
    from replog.process.logger import Logger
    sys.stderr = None
    Logger("replog.test").error("failed")
    """
    assert run_host(tmp_path, program).stdout == ""


@pytest.mark.slow
@pytest.mark.parametrize(
    "steps",
    [
        pytest.param("configure(); use_replica()", id="before the import"),
        pytest.param("import replog.embedding; configure(); use_replica()", id="after the import"),
        pytest.param("use_replica(configure)", id="while the replica runs"),
    ],
)
def test_a_configured_host_gets_events_through_its_configuration(tmp_path: Path, steps: str) -> None:
    program = f"""
    import structlog
    def configure():
        processors = [structlog.processors.add_log_level, structlog.processors.JSONRenderer(default=str)]
        structlog.configure(processors=processors, cache_logger_on_first_use=True)
    {steps}
    """
    events = [json.loads(line) for line in run_host(tmp_path, program).stdout.splitlines()]
    assert ("stopped", "info", "n1") in [(event["event"], event["level"], event.get("node")) for event in events]
