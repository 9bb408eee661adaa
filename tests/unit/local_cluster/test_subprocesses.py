"""Child processes that end with the process that started them, and not before."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from replog.local_cluster import subprocesses


def test_racing_threads_share_one_starter_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    """Two racing threads get the same starter thread, because the kernel would kill a discarded one's children."""
    both, make = threading.Barrier(2, timeout=5.0), subprocesses._new_starter

    def make_slowly() -> subprocesses._Starter:
        both.wait()
        return make()

    monkeypatch.setattr(subprocesses, "_new_starter", make_slowly)
    with ThreadPoolExecutor(2) as threads:
        first, second = threads.map(subprocesses._starter, [-1, -1])
    assert first is second
