"""A fork server that has the commands' imports preloaded, which cuts their startup cost to a third.

Rows that test the environment or file descriptors start a fresh interpreter instead (see ``Row.is_plain``).

The server reads one JSON request per line from stdin and writes each exit code to stdout.
"""

from __future__ import annotations

import json
import os
import runpy
import signal
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from importlib import import_module
from pathlib import Path
from types import TracebackType

IMPORTED = (
    *("anyio._backends._trio", "cattrs", "lmdb", "rich.markdown", "rich.table", "structlog", "trio"),
    *("bench", "replog.cli.app", "replog.client", "replog.storage.datadir.layout", "shop_sm.cli", "shop_sm.client"),
)


class WarmStart:
    """A handle to a fork server process that runs one command at a time."""

    def __init__(self, timeout_s: int) -> None:
        self._timeout_s = timeout_s
        command = [sys.executable, "-P", "-m", __name__]
        variables = {**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))}  # import the tree under test
        self._process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=variables
        )

    def __enter__(self) -> WarmStart:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self._process.terminate()
        self._process.communicate()

    def run(
        self, module: str, words: Sequence[str], folder: Path, variables: Mapping[str, str]
    ) -> tuple[int, bytes, bytes]:
        """Run the equivalent of ``python -m MODULE WORDS`` in ``folder``.

        Returns:
            The exit code or the negated signal number (SIGALRM on timeout), then stdout and stderr.
        """
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        with tempfile.TemporaryDirectory() as streams:
            request = (module, list(words), str(folder), dict(variables), streams, self._timeout_s)
            print(json.dumps(request), file=self._process.stdin, flush=True)
            code = int(self._process.stdout.readline())
            return code, Path(streams, "1").read_bytes(), Path(streams, "2").read_bytes()


def main() -> None:
    for name in IMPORTED:
        import_module(name)
    for line in sys.stdin:
        child = os.fork()
        if child == 0:
            run_as_main(*json.loads(line))
            return
        print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), flush=True)


def run_as_main(
    module: str, words: list[str], folder: str, variables: dict[str, str], streams: str, timeout_s: int
) -> None:
    signal.alarm(timeout_s)
    for number, path in enumerate((os.devnull, f"{streams}/1", f"{streams}/2")):
        opened = os.open(path, os.O_RDWR | os.O_CREAT)
        os.dup2(opened, number)
        os.close(opened)
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(variables)
    sys.argv[1:] = words
    runpy.run_module(module, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
