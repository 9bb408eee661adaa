"""A lone blocking caller against real replicas with TLS, while signals interrupt it and the leader is killed."""

import signal
import threading
from collections.abc import Callable
from contextlib import suppress

import pytest

from replog.pytest_plugin import Cluster
from replog.recipes import Store

pytestmark = pytest.mark.processes


@pytest.mark.slow
def test_each_command_runs_at_most_once_and_in_order(replog_cluster: Callable[..., Cluster]) -> None:
    cluster = replog_cluster(Store, tls=True)
    client, acknowledged, is_armed = cluster.client.with_options(timeout=120), [], False
    caller, is_done = threading.get_ident(), threading.Event()

    def interrupt(*_: object) -> None:
        nonlocal is_armed
        if is_armed:
            is_armed = False
            raise KeyboardInterrupt

    def send_signals() -> None:
        while not is_done.wait(0.02):
            signal.pthread_kill(caller, signal.SIGUSR1)

    def write(numbers: range) -> None:
        nonlocal is_armed
        for number in numbers:
            with suppress(KeyboardInterrupt):
                is_armed = number % 2 == 1
                client.call(Store.kv.put, "number", number)
                is_armed = False
                acknowledged.append(number)
            assert acknowledged[-1] <= client.call(Store.kv.get, "number") <= number

    previous, sender = signal.signal(signal.SIGUSR1, interrupt), threading.Thread(target=send_signals)
    sender.start()
    try:
        with cluster.client.watch(Store.kv) as batches:
            cursor = next(batches).cursor
        write(range(100))
        cluster.kill(cluster.leader())
        write(range(100, 200))
    finally:
        is_done.set()
        sender.join()
        signal.signal(signal.SIGUSR1, previous)
    client.call(Store.kv.put, "number", 200)
    written: list[int] = []
    with cluster.client.watch(Store.kv, after=cursor, timeout=120) as batches:
        while 200 not in written:
            written += [change.value for change in next(batches).changes]
    assert written == sorted(set(written))
    assert set(acknowledged) <= set(written)
