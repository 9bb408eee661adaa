"""A program that makes the client's main calls. Its arguments are the kind of client, and the endpoints of a counter.

``REPLOG_ENDPOINTS`` names a cluster of ``replog.recipes:Store``. The program prints one line, and then expects that
cluster's leader to be killed before its standard input ends.
"""

import os
import sys
from datetime import timedelta

import anyio

import replog
import replog.blocking
from replog.recipes import Store

OPTIONS = replog.ClientOptions(timeout_s=120)
COUNTER_TLS = replog.TlsOptions.in_folder(os.environ["COUNTER_TLS"])
TTL = timedelta(minutes=5)
LARGE = "x" * 900_000
"""More than a socket takes in one write."""


def blocking(key: str, counter: list[str], store: list[str]) -> None:
    with replog.blocking.connect(counter, options=OPTIONS, tls=COUNTER_TLS) as client:
        assert client.submit(b"5").reply == client.query(b"")
    with replog.blocking.connect(store, options=OPTIONS) as client, client.watch(Store.kv.under(key)) as watch:
        assert not next(watch).changes
        client.call(Store.kv.put, key, LARGE)
        assert [change.value for change in next(watch).changes] == [LARGE]
        with Store.locks.hold(client, key, ttl=TTL) as first:
            print("holding", flush=True)
            sys.stdin.read()
            client.call(Store.kv.put, key, "after")
        assert [change.value for change in next(watch).changes] == ["after"]
        with Store.locks.hold(client, key, ttl=TTL) as second:
            assert second.token > first.token
        assert client.call(Store.kv.get, key) == "after"


async def asynchronous(key: str, counter: list[str], store: list[str]) -> None:
    async with replog.connect(counter, options=OPTIONS, tls=COUNTER_TLS) as client:
        assert (await client.submit(b"5")).reply == await client.query(b"")
    async with replog.connect(store, options=OPTIONS) as client, client.watch(Store.kv.under(key)) as watch:
        assert not (await anext(watch)).changes
        await client.call(Store.kv.put, key, LARGE)
        assert [change.value for change in (await anext(watch)).changes] == [LARGE]
        async with Store.locks.hold(client, key, ttl=TTL) as first:
            print("holding", flush=True)
            await anyio.to_thread.run_sync(sys.stdin.read)
            await client.call(Store.kv.put, key, "after")
        assert [change.value for change in (await anext(watch)).changes] == ["after"]
        async with Store.locks.hold(client, key, ttl=TTL) as second:
            assert second.token > first.token
        assert await client.call(Store.kv.get, key) == "after"


if __name__ == "__main__":
    kind, *counter = sys.argv[1:]
    arguments = kind, counter, os.environ["REPLOG_ENDPOINTS"].split(",")
    if kind == "blocking":
        blocking(*arguments)
    else:
        anyio.run(asynchronous, *arguments, backend=kind)
