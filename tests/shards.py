"""A pytest plugin for ``--shard-files``: each xdist worker collects and runs only its own shard of the test files.

xdist normally makes every worker import every test file. That takes a large part of a run whose tests are all short.
A checksum of a file's path decides its shard, so the load is even only if there are many files and none takes long.
Name directories on the command line, because every worker collects a file that is named there.
"""

import zlib
from collections.abc import Sequence
from pathlib import Path

import pytest


def configure(config: pytest.Config, forked: tuple[str, ...]) -> None:
    """Register the hooks of a worker or of the controller. A run without workers needs none.

    The files whose paths start with one of ``forked`` share a shard, so that only one worker starts their fork servers.
    """
    if worker := getattr(config, "workerinput", None):
        shard = int(worker["workerid"].removeprefix("gw"))
        config.pluginmanager.register(_Worker(shard, worker["workercount"], forked))
    elif config.option.numprocesses:
        config.option.dist = "each"  # each worker runs all that it has collected
        config.option.maxworkerrestart = "0"  # a replacement would have a new id, and so another shard
        config.pluginmanager.register(_Controller())


class _Worker:
    def __init__(self, shard: int, shard_count: int, forked: tuple[str, ...]) -> None:
        self._shard, self._shard_count, self._forked = shard, shard_count, forked

    def pytest_ignore_collect(self, collection_path: Path, config: pytest.Config) -> bool | None:
        """Ignore the files of other shards, and leave the decision on all other paths to pytest."""
        name = collection_path.relative_to(config.rootpath).as_posix()
        return (name.endswith(".py") and self._shard_of(name) != self._shard) or None

    def _shard_of(self, name: str) -> int:
        """The last shard has the forked files, so it gets two of the other files where each other shard gets three."""
        if name.startswith(self._forked):
            return self._shard_count - 1
        return zlib.crc32(name.encode()) % (3 * self._shard_count - 1) % self._shard_count


class _Controller:
    def __init__(self) -> None:
        self._test_count = 0

    def pytest_sessionstart(self, session: pytest.Session) -> None:
        self._session = session

    def pytest_xdist_node_collection_finished(self, ids: Sequence[str]) -> None:
        self._test_count += len(ids)

    def pytest_runtest_logstart(self) -> None:
        """Correct the total of the progress display. xdist has taken it from one worker."""
        self._session.testscollected = self._test_count

    def pytest_testnodedown(self, error: object) -> None:
        """Fail the run if a worker crashes, even outside a test, because nothing runs the rest of its shard."""
        if error:
            self._session.testsfailed += 1
