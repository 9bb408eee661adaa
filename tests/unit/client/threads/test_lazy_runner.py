"""A blocking client without ``with``: first use, ``fork``, exit, and green threads."""

import gc
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from replog import blocking
from replog.errors import Unavailable
from tests.polling import DEADLINE_S, wait_until

from .leader import Leader


def client_threads() -> set[threading.Thread]:
    return {thread for thread in threading.enumerate() if thread.name == "replog client"}


def test_concurrent_first_calls_start_one_thread_and_session(leader: Leader, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("REPLOG_ENDPOINTS", f" {leader.address}, ")
    before = client_threads()
    client = blocking.connect()
    assert client_threads() <= before
    with ThreadPoolExecutor(8) as pool:
        assert {receipt.session for receipt in pool.map(client.submit, [b"a"] * 8)} == {1}
    assert len(client_threads() - before) == 1
    client.close()
    assert client_threads() <= before


@pytest.mark.parametrize("value", ["", " , ", "host:port"])
def test_an_unusable_variable_is_named_at_once(monkeypatch: pytest.MonkeyPatch, value: str) -> None:
    monkeypatch.setenv("REPLOG_ENDPOINTS", value)
    with pytest.raises(ValueError, match="REPLOG_ENDPOINTS"):
        blocking.connect()


@pytest.mark.parametrize("is_used", [False, True])
def test_a_closed_client_stays_closed(leader: Leader, is_used: bool) -> None:
    with ExitStack() as stack:
        client = blocking.connect([leader.address])
        if is_used:
            stack.enter_context(client).submit(b"a")
        client.close()
    with pytest.raises(Unavailable, match="was closed"):
        client.submit(b"b")


def test_an_unreferenced_client_closes_unless_an_iterator_needs_it(leader: Leader) -> None:
    client = blocking.connect([leader.address])
    client.submit(b"a")
    runner, watch = client._runner, client.watch()
    del client
    gc.collect()
    assert not runner._is_closed
    del watch
    gc.collect()
    runner._thread.join(DEADLINE_S)
    wait_until(lambda: leader.closed == [1])


# --- green threads ---
