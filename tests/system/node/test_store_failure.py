"""With ``exit_on_failure``, a failed store ends its process, unless the program handles the error."""

import subprocess
import sys

import pytest

import replog
from tests.ports import reserved_ports

pytestmark = [pytest.mark.processes, pytest.mark.slow]

PROGRAM = """
import math, threading, trio, replog, replog.blocking
from contextlib import suppress
from replog.recipes import Log

class App(replog.Service):
    numbers = Log[int]()

class Store:
    def apply(self, record):
        return 1 // record.value

config = replog.ReplicaConfig(data_dir="n1")
options = {"exit_on_failure": True, "options": replog.ClientOptions(timeout_s=120)}

async def in_task(*handled):
    async with replog.open_replica(config, App(), **options) as replica:
        with suppress(*handled):
            async with App.numbers.replicate(replica, Store(), kind="a") as replicated:
                assert replica._hosts_leader()
                await replicated.submit(0)

def in_thread(*handled, kind=None):
    with replog.blocking.open_replica(config, App(), **options) as replica, suppress(*handled):
        with App.numbers.replicate(replica, Store(), kind=kind) as replicated:
            replica.call(App.numbers.append, 0)
            threading.Event().wait(100) if kind else replicated.sync()

with suppress(ZeroDivisionError):  # as a web server does
    """


@pytest.mark.parametrize(
    ("call", "code"),
    [
        ("trio.run(in_task)", 1),
        ("trio.run(in_task, ZeroDivisionError)", 0),
        ("in_thread()", 1),
        ("in_thread(ZeroDivisionError)", 0),
        ("in_thread(ZeroDivisionError, kind='a')", 1),
    ],
)
def test_the_exit_code_after_a_store_has_failed(call, code, tmp_path):
    members = {"n1": f"127.0.0.1:{reserved_ports(1)[0]}"}
    replog.format_directory(tmp_path / "n1", node="n1", members=members, cluster="test")
    (tmp_path / "app.py").write_text(PROGRAM + call)
    done = subprocess.run([sys.executable, "app.py"], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (done.returncode, "because a store failed" in done.stderr) == (code, bool(code)), done.stderr
    assert "position 1 of the log numbers" in done.stderr
