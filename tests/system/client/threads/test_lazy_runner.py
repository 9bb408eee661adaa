"""A blocking client without ``with``: first use, ``fork``, exit, and green threads.

These tests start processes. The others are in ``tests/unit/client/threads/test_lazy_runner.py``.
"""

import os
import subprocess
import sys

import pytest

from tests.polling import DEADLINE_S
from tests.unit.client.threads.leader import Leader

pytestmark = pytest.mark.slow


def output_of(program: str, leader: Leader) -> str:
    """Run a program and check that it ends without an error or a leak."""

    ended = subprocess.run(
        [sys.executable, "-W", "default::ResourceWarning", "-W", "ignore::DeprecationWarning", "-c", program],
        env={**os.environ, "REPLOG_ENDPOINTS": leader.address},
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )
    assert (ended.returncode, ended.stderr) == (0, ""), ended.stderr
    return ended.stdout


def test_exit_closes_the_session_and_later_exit_handlers_can_still_call(leader: Leader) -> None:
    program = """
import atexit
atexit.register(lambda: print(client.submit(b"last").session))
import replog.blocking
client = replog.blocking.connect()
for _ in range(10):
    client.submit(b"a")
"""
    assert output_of(program, leader) == "2\n"
    assert leader.closed == [1]


FORKS = """
import os, sys, threading, time, replog.blocking
client = replog.blocking.connect()
is_ending = threading.Event()
def work():
    try:
        while not is_ending.is_set() and os.getpid() == parent:
            assert client.submit(b"parent").reply == b"parent"
    finally:
        while os.getpid() != parent:  # A green thread survives the fork.
            time.sleep(60)
parent, worker = os.getpid(), threading.Thread(target=work, daemon=True)
worker.start()
for _ in range(3):
    if not (child := os.fork()):
        with client:
            assert [client.submit(b"child").reply for _ in range(10)] == [b"child"] * 10
        sys.exit()
    assert os.waitpid(child, 0)[1] == 0
is_ending.set()
worker.join()
client.submit(b"parent")
"""
"""Forks while another thread makes the client's first call, and then while it makes later ones."""


def assert_each_process_had_its_own_session(leader: Leader) -> None:
    children = [payloads for payloads in leader.sessions.values() if b"child" in payloads]
    assert children == [[b"child"] * 10] * 3
    assert len(leader.sessions) == 4


def test_a_forked_child_opens_its_own_session(leader: Leader) -> None:
    output_of(FORKS, leader)
    assert_each_process_had_its_own_session(leader)


def test_the_clients_thread_imports_nothing(leader: Leader) -> None:
    """A child that is forked during an import in another thread would wait forever for that module's lock."""
    program = """
import sys, replog.blocking
client = replog.blocking.connect(["localhost:" + replog.blocking.given_endpoints(None)[0].split(":")[1]])
before = set(sys.modules)
client.submit(b"a"), client.query(b"a"), client.close()
print(*set(sys.modules) - before)
"""
    assert output_of(program, leader).split() == []


def test_a_watch_of_the_parent_raises_in_a_forked_child(leader: Leader) -> None:
    program = """
import os, replog.blocking
watch = replog.blocking.connect().watch()
if not os.fork():
    try:
        next(watch)
    except RuntimeError as error:
        print(error)
else:
    os.wait()
"""
    assert "forked" in output_of(program, leader)


PATCHES = {
    "gevent": "import warnings, gevent.monkey as m; warnings.filterwarnings('ignore', 'Monkey'); m.patch_all()",
    "eventlet": "import warnings; warnings.simplefilter('ignore'); import eventlet; eventlet.monkey_patch()",
}
each_library = pytest.mark.parametrize("library", PATCHES)


@each_library
@pytest.mark.parametrize("is_patched_late", [False, True], ids=["early", "late"])
def test_green_threads_share_several_clients_and_see_no_event_loop(
    leader: Leader, library: str, is_patched_late: bool
) -> None:
    """Django's ORM refuses to run if ``asyncio.get_running_loop`` succeeds."""
    connects = """
import os, replog.blocking
clients = [replog.blocking.connect(["localhost:" + os.environ["REPLOG_ENDPOINTS"].split(":")[1]]) for _ in range(3)]
"""
    calls = """
import asyncio, threading
def work(client, payload):
    for _ in range(10):
        assert (client.submit(payload).reply, client.query(payload)) == (payload, payload)
        assert asyncio._get_running_loop() is None
threads = [threading.Thread(target=work, args=(clients[n % 3], b"%d" % n)) for n in range(12)]
[thread.start() for thread in threads]
[thread.join() for thread in threads]
clients[0].close()
async def main():
    loop = asyncio.get_running_loop()
    work_in_a_loop = clients[1].query(b"a"), replog.blocking.connect().query(b"a")
    assert asyncio.get_running_loop() is loop
asyncio.run(main())
"""
    parts = [connects, PATCHES[library]] if is_patched_late else [PATCHES[library], connects]
    output_of("\n".join([*parts, calls]), leader)
    assert (len(leader.commands), len(leader.sessions)) == (120, 3)


@each_library
def test_a_forked_child_with_green_threads_opens_its_own_session(leader: Leader, library: str) -> None:
    """The client is in use before the first fork, because no green thread may be starting during one."""
    output_of(
        PATCHES[library] + FORKS.replace("worker.start()", "client.query(b'a'); worker.start(); time.sleep(0.01)"),
        leader,
    )
    assert_each_process_had_its_own_session(leader)


@each_library
def test_a_replica_is_refused_under_green_threads(leader: Leader, library: str) -> None:
    program = """
import replog.blocking, replog.recipes
config = replog.ReplicaConfig(data_dir="none", members={"n1": "127.0.0.1:9"})
try:
    with replog.blocking.open_replica(config, replog.recipes.Store()):
        pass
except replog.Refused as error:
    print(error)
"""
    assert library in output_of(PATCHES[library] + program, leader)
