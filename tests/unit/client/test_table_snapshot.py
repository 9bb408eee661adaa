"""An export gives rows of one version, whichever node converts them and whenever a version is activated."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any

import anyio.lowlevel
import pytest

import replog
from replog.operations.data.table_snapshot import snapshot_pages
from replog.testing import Sandbox


class Euros(replog.Service):
    prices = replog.Table[str, int]()

    @replog.command
    def put(self, name: str, price: int) -> None:
        self.prices[name] = price


class Cents(replog.Service, version=2, previous=Euros):
    prices = replog.Table[str, int]()
    prices.migrate(to=2, old=int, up=lambda euros: 100 * euros)


def filled() -> Sandbox:
    sandbox = Sandbox(Euros())
    sandbox.call(Euros.put, "a", 1)
    sandbox.call(Euros.put, "b", 2)
    return sandbox


class Watch:
    """Sends a snapshot, one row in each batch."""

    def __init__(self, rows: list[tuple[bytes, bytes]]) -> None:
        self._state = SimpleNamespace()
        self._batches = [
            SimpleNamespace(
                changes=[SimpleNamespace(key=key, value=value)], slot=7, reset=at == 1, is_complete=at == len(rows)
            )
            for at, (key, value) in enumerate(rows, 1)
        ]

    def __aiter__(self) -> Watch:
        return self

    async def __anext__(self) -> SimpleNamespace:
        await anyio.lowlevel.checkpoint()
        return self._batches.pop(0)


class Cluster:
    """A client whose stale queries go to ``follower``."""

    def __init__(self, leader: Sandbox, follower: Sandbox) -> None:
        self._leader, self._follower = leader, follower

    async def query(self, request: bytes, *, consistency: str, min_slot: int = 0, **_options: object) -> bytes:
        await anyio.lowlevel.checkpoint()
        assert consistency != "stale" or min_slot == 7
        return (self._follower if consistency == "stale" else self._leader).query(request)

    @asynccontextmanager
    async def watch(self, prefix: bytes, **_options: object) -> AsyncIterator[Watch]:
        yield Watch([(key, row) for key, row in self._leader._store.scan(b"", None) if key.startswith(prefix)])


async def test_a_follower_that_has_not_activated_the_version_does_not_end_the_export() -> None:
    leader = filled()
    leader.upgrade(Cents())
    client: Any = Cluster(leader, filled())
    pages = [(page.is_first, page.rows) async for page in snapshot_pages(client, "prices", None, 1)]
    assert pages == [(True, [("a", 100)]), (False, [("b", 200)])]


async def test_an_activation_starts_a_new_snapshot() -> None:
    node, pages = filled(), []
    client: Any = Cluster(node, node)
    async for page in snapshot_pages(client, "prices", None, 1):
        if not pages:
            node.upgrade(Cents())
        pages.append((page.is_first, page.rows))
    assert pages == [(True, [("a", 1)]), (True, [("a", 100)]), (False, [("b", 200)])]


async def test_an_undecodable_row_ends_the_export(monkeypatch: pytest.MonkeyPatch) -> None:
    node = filled()
    monkeypatch.setattr(replog.Table, "_decode_row", lambda _table, _data: 1 / 0)
    client: Any = Cluster(node, node)
    with pytest.raises(replog.Refused, match="cannot decode"):
        await anext(snapshot_pages(client, "prices", None, 1))
