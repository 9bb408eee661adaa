"""A program on typed services. mypy and pyright must reject exactly the lines that end in ``# mistake``."""

from dataclasses import dataclass
from datetime import timedelta
from typing import assert_type

import replog
import replog.blocking
from replog.recipes import KV, Job, Locks, Log, LogRecord, Queue, Store
from replog.testing import Sandbox
from tests.unit.service.flags import Flag, Flags


class App(Flags, version=2):
    kv = KV[int]()
    locks = Locks()
    mail = Queue[Flag]()
    sizes = replog.Table[str, float]()
    sizes.migrate(to=2, old=int, up=float, down=round)

    @replog.command(since=2)
    def send(self, name: str) -> int:
        self.after(timedelta(hours=1), self.expire, name)
        self.after(timedelta(hours=1), self.expire, 5)  # mistake
        self.flags[name] = "on"  # mistake
        self.by_value.find(5)  # mistake
        self.mail.push(name)  # mistake
        self.mail.push(self.flags[name], priority="high")  # mistake
        return self.mail.push(self.flags[name], priority=1)

    @replog.command(since=2)
    def unlock(self, pin: replog.Secret[int], hint: replog.Secret[str] | None = None) -> int:
        assert_type(pin, int)
        assert_type(hint, str | None)
        return pin


@dataclass(frozen=True)
class Issue:
    project: int
    tags: frozenset[str]
    watchers: list[int] | None


class Issues(replog.Service):
    issues = replog.Table[int, Issue]()
    by_tag = issues.index_each(lambda issue: issue.tags)
    by_watcher = issues.index_each(lambda issue: issue.watchers)
    by_pair = issues.index_each(lambda key, issue: ((tag, -key) for tag in issue.tags), unique=True)


assert_type(Issues.by_tag, replog.Index[int, Issue, str])
assert_type(Issues.by_watcher, replog.Index[int, Issue, int])
assert_type(Issues.by_pair, replog.Index[int, Issue, tuple[str, int]])
Issues.by_tag.find(["bug"])  # mistake
Issues.issues.index_each(lambda issue: issue.project)  # mistake


async def use(client: replog.Client) -> None:
    assert_type(await client.call(Flags.set, "dark", "on", expect=0), Flag)
    assert_type(await client.with_options(timeout=1, consistency="stale").call(Flags.get, "dark"), Flag | None)
    assert_type(await client.call(App.send, "dark"), int)
    assert_type(await client.call_with_slot(App.send, "dark"), tuple[int, int])
    assert_type(await client.call_with_slot(App.kv.get, "size"), tuple[int | None, int])
    assert_type(await client.call(App.kv.get, "size"), int | None)
    assert_type(await client.call(App.mail.take), Job[Flag] | None)
    await client.call(Store.kv.put, "size", [1])
    await client.call(App.unlock, 1234, "birthday")
    await client.call(App.unlock, "1234")  # mistake
    await client.call(Flags.set, "dark", 1)  # mistake
    await client.call(Flags.set, "dark")  # mistake
    await client.call(Flags.set, "dark", "on", expected=0)  # mistake
    await client.call(Flags.unset, "dark")  # mistake
    await client.call(App.kv.put, "size", "large")  # mistake
    await client.call(App.kv.get)  # mistake
    name: str = await client.call(Flags.get, "dark")  # mistake
    async for batch in client.watch(Flags.flags):
        assert_type(batch.changes[0].key, str)
        assert_type(batch.changes[0].value, Flag | None)
    async for sizes in client.watch(App.kv):
        assert_type(sizes.changes[0].value, int | None)
    async with App.locks.hold(client, name) as lease:
        assert_type(lease.token, int)
    async for job in App.mail.jobs(client):
        async with job:
            assert_type(job.value, Flag)
            assert_type(job.priority, int)


def use_blocking(client: replog.blocking.Client, sandbox: Sandbox) -> None:
    assert_type(client.call(Flags.having, "on"), list[str])
    assert_type(sandbox.call(Flags.set, "dark", "on", ttl=timedelta(hours=1)), Flag)
    client.call(Flags.having, None)  # mistake
    sandbox.call(Flags.set, "dark", "on", ttl=3600)  # mistake


class Names:
    def apply(self, record: LogRecord[str]) -> int:
        return record.position


class AsyncNames:
    async def apply(self, record: LogRecord[str]) -> bytes:
        return record.value.encode()


async def use_stores(client: replog.Client, sandbox: Sandbox, names: Log[str], numbers: Log[int]) -> None:
    async with names.replicate(client, AsyncNames()) as replicated:
        assert_type(await replicated.submit("a"), bytes)
    with names.replicate(sandbox, Names()) as blocking:
        assert_type(blocking.submit("a"), int)
    numbers.replicate(client, Names())  # mistake
