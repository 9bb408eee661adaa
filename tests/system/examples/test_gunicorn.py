"""The manual's layouts for Flask and Django, under a real gunicorn."""

import http.client
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import pytest
from anyio.from_thread import start_blocking_portal

import replog
from tests.ports import reserved_ports

from .test_applications import DEADLINE_S, wait_for

pytestmark = [pytest.mark.slow, pytest.mark.processes]

FLASK = """
import os, replog.blocking
from flask import Flask
from replog.recipes import Store

app = Flask(__name__)
client = replog.blocking.connect()
client.call(Store.kv.put, "started", True)  # With --preload, the parent has a session when it forks.

@app.get("/<key>")
def visit(key):
    client.call(Store.kv.put, key, key)
    return f"{os.getpid()} {client.call(Store.kv.get, key)}"
"""

DJANGO = """
import os, replog.blocking
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.http import HttpResponse
from django.urls import path
from replog.recipes import Store

database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["127.0.0.1"], DATABASES={"default": database})
writer, reader = replog.blocking.connect(), replog.blocking.connect()

def visit(request, key):
    writer.call(Store.kv.put, key, key)
    with connection.cursor() as cursor:
        cursor.execute("select %s", [reader.call(Store.kv.get, key)])
        return HttpResponse(f"{os.getpid()} {cursor.fetchone()[0]}")

urlpatterns = [path("<key>", visit)]
app = get_wsgi_application()
"""

EMBEDDED = """
import atexit, os, pathlib, time, replog.blocking
from contextlib import ExitStack
from replog.recipes import Store

process = ExitStack()
atexit.register(process.close)
client = process.enter_context(replog.blocking.open_replica("replica.toml", Store(), exit_on_failure=True))

def app(environ, start_response):
    key = environ["PATH_INFO"][1:]
    if key == "slow":  # Keep the directory until the next worker has found it locked.
        pathlib.Path("slow").touch()
        while "other_worker_awaited" not in pathlib.Path("server.log").read_text():
            time.sleep(0.05)
    client.with_options(timeout=120).call(Store.kv.put, key, key)
    start_response("200 OK", [])
    return [f"{os.getpid()} {key}".encode()]
"""


class Server:
    def __init__(self, process: subprocess.Popen[bytes], port: int) -> None:
        self.process = process
        self._port = port

    def visit(self, key: str) -> str:
        """Store and read a key, and return the process id of the worker that did it."""
        with closing(http.client.HTTPConnection("127.0.0.1", self._port, timeout=DEADLINE_S)) as connection:
            connection.request("GET", f"/{key}")
            worker, _, value = connection.getresponse().read().decode().partition(" ")
        assert value == key
        return worker


@contextmanager
def gunicorn(folder: Path, application: str, *flags: str) -> Iterator[Server]:
    """Run gunicorn, and check that it stops cleanly."""
    (folder / "web.py").write_text(application)
    with socket.create_server(("127.0.0.1", 0)) as listener, (folder / "server.log").open("wb") as log:
        port = listener.getsockname()[1]
        process = subprocess.Popen(
            [sys.executable, "-m", "gunicorn", f"--bind=fd://{listener.fileno()}", "--timeout=0", *flags, "web:app"],
            cwd=folder,
            env={**os.environ, "HOME": str(folder)},
            stderr=log,
            pass_fds=[listener.fileno()],
            process_group=0,
        )
    try:
        yield Server(process, port)
        process.terminate()
        assert process.wait(DEADLINE_S) == 0
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
        print(output := (folder / "server.log").read_text())
    assert "Traceback" not in output


@pytest.fixture(scope="module")
def endpoints() -> Iterator[str]:
    starting = replog.local_cluster(replicas=1, state_machine="replog.recipes:Store")
    with start_blocking_portal() as portal, portal.wrap_async_context_manager(starting) as cluster:
        yield ",".join(cluster.endpoints)


@pytest.mark.parametrize(
    ("application", "flags"),
    [(FLASK, ["--preload", "--threads=2"]), (DJANGO, ["--worker-class=gevent"])],
    ids=["flask", "django-gevent"],
)
def test_workers_share_a_module_level_client(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, endpoints: str, application: str, flags: list[str]
) -> None:
    monkeypatch.setenv("REPLOG_ENDPOINTS", endpoints)
    workers: set[str] = set()
    with gunicorn(tmp_path, application, "--workers=2", *flags) as server, ThreadPoolExecutor(8) as pool:
        wait_for(lambda: workers.update(pool.map(server.visit, map(str, range(16)))) or len(workers) == 2)


@pytest.fixture
def replica_folder(tmp_path: Path) -> Path:
    address = f"127.0.0.1:{reserved_ports(1)[0]}"
    replog.format_directory(tmp_path / "data", node="n1", cluster="web", members=["n1"])
    (tmp_path / "replica.toml").write_text(f'data_dir = "data"\nmembers = {{ n1 = "{address}" }}\n')
    return tmp_path


@pytest.mark.skipif(sys.platform != "linux", reason="workers recognise each other through /proc")
def test_a_reload_hands_the_replica_to_the_new_worker(replica_folder: Path) -> None:
    flags = ["--threads=2", f"--graceful-timeout={DEADLINE_S:.0f}"]
    with gunicorn(replica_folder, EMBEDDED, *flags) as server, ThreadPoolExecutor(1) as pool:
        slow = pool.submit(server.visit, "slow")
        wait_for((replica_folder / "slow").exists)
        server.process.send_signal(signal.SIGHUP)
        assert slow.result(DEADLINE_S) != server.visit("after")


def test_a_reloader_that_opens_the_replica_in_its_parent_is_named(replica_folder: Path) -> None:
    (replica_folder / "web.py").write_text(EMBEDDED)
    program = "import subprocess, sys, web; subprocess.run([sys.executable, 'web.py'])"
    ended = subprocess.run(
        [sys.executable, "-c", program], cwd=replica_folder, capture_output=True, text=True, timeout=DEADLINE_S
    )
    assert "reloaders" in ended.stderr
