"""Runs a short Python program in a process that is forked from a server, which has already imported replog.

A fresh interpreter spends most of a short command's time on imports. The forked child is still a real process, with
its own arguments, environment, streams and exit code. Start a fresh interpreter instead for a test of imports, hash
seeds, signals or file descriptors, and for every node.

The server reads one JSON request per line from stdin, and writes each exit code to stdout.
"""

from __future__ import annotations

import atexit
import gc
import json
import os
import pkgutil
import runpy
import signal
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from importlib import import_module
from pathlib import Path

_LIBRARIES = ("anyio._backends._trio", "rich.markdown", "rich.table", "structlog")
_PACKAGES = ("replog", "shop_sm")
_LEFT_OUT = ("replog.gateway", "replog.pki", "replog.pytest_plugin", "replog.sim", "shop_sm.web")
"""Few commands need these packages, and every fork would pay for their memory."""

_idle: defaultdict[tuple[str, str], list[subprocess.Popen[str]]] = defaultdict(list)
"""The servers that run no program at the moment, by interpreter and ``PYTHONPATH``."""


def run_forked(
    arguments: Sequence[object],
    *,
    python: object = sys.executable,
    cwd: object = None,
    env: Mapping[str, str] | None = None,
    input: bytes = b"",
    timeout_s: int = 240,
) -> subprocess.CompletedProcess[bytes]:
    """Run the equivalent of ``python -P ARGUMENTS``, which are ``-m MODULE ...`` or ``SCRIPT ...``.

    A program that is still running after ``timeout_s`` ends with the return code ``-SIGALRM``.
    """
    words, variables = [*map(str, arguments)], dict(os.environ if env is None else env)
    idle = _idle[str(python), variables.get("PYTHONPATH", "")]
    try:
        server = idle.pop()
    except IndexError:
        server = _start_server(str(python), variables)
    with tempfile.TemporaryDirectory() as streams:
        Path(streams, "0").write_bytes(input)
        try:
            print(json.dumps((words, str(cwd or Path.cwd()), variables, streams, timeout_s)), file=server.stdin)
            code = int(server.stdout.readline())
        except BaseException:  # such as the timeout of a test, while the program is still running
            _stop_server(server)
            raise
        idle.append(server)
        return subprocess.CompletedProcess(words, code, *(Path(streams, name).read_bytes() for name in "12"))


def _start_server(python: str, variables: Mapping[str, str]) -> subprocess.Popen[str]:
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "bufsize": 1}
    return subprocess.Popen([python, "-P", __file__], cwd="/", env=variables, process_group=0, **pipes)


def _stop_server(server: subprocess.Popen[str]) -> None:
    os.killpg(server.pid, signal.SIGKILL)
    server.communicate()


def stop_servers() -> None:
    """Stop the idle servers. A server also ends by itself when the process that started it does."""
    for servers in _idle.values():
        while servers:
            _stop_server(servers.pop())


def _import_all(package: str) -> None:
    for found in pkgutil.iter_modules(import_module(package).__path__, f"{package}."):
        if not found.name.endswith(".__main__") and found.name not in _LEFT_OUT:
            with suppress(ModuleNotFoundError):  # the environment of another Python lacks the extras
                (_import_all if found.ispkg else import_module)(found.name)


def _serve() -> None:
    gc.disable()
    for name in _LIBRARIES:
        import_module(name)
    for name in _PACKAGES:
        _import_all(name)
    library = sys.modules["replog"]
    if not callable(library.local_cluster):  # in the first release, importing this module hides its function
        library.local_cluster = library.local_cluster.local_cluster
    gc.freeze()  # a child's collector would otherwise touch, and so copy, every page of the server
    gc.enable()
    for line in sys.stdin:
        if (child := os.fork()) == 0:
            _run_as_main(*json.loads(line))
            return
        print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), flush=True)


def _run_as_main(words: list[str], folder: str, variables: dict[str, str], streams: str, timeout_s: int) -> None:
    signal.alarm(timeout_s)
    for number in range(3):
        opened = os.open(f"{streams}/{number}", os.O_RDWR | os.O_CREAT)
        os.dup2(opened, number)
        os.close(opened)
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(variables)
    if words[0] == "-m":
        sys.argv[:] = words[1:]
        runpy.run_module(words[1], run_name="__main__", alter_sys=True)
    else:
        sys.argv[:] = words
        runpy.run_path(words[0], run_name="__main__")


if __name__ == "__main__":
    _serve()
else:
    atexit.register(stop_servers)
