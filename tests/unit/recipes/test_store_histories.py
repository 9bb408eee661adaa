"""Seeded histories of stores with kinds, ``trim_after`` and idempotency keys, compared with a plain list.

``LOG_SEEDS=1000`` runs that many. Programs with three classes share a log: the first, one with an added field, and
one with a migration. The added field is deployed and rolled back before a record uses it. The programs' replies are
lost, their snapshots fail, and they crash. Time passes with each turn of the event loop, so a seed always gives the
same history.
"""

import asyncio
import json
import os
import random
from collections import Counter
from contextlib import suppress
from datetime import timedelta
from functools import partial

import attrs
import pytest
from structlog.testing import capture_logs

import replog
from replog.recipes import Log, ResultLost, Trimmed
from replog.recipes.checkpoint import INCOMPLETE_EDGE
from replog.recipes.clients import checkpoint_scheduler, checkpoint_transfer, store_applier
from replog.recipes.record import position_of
from replog.service.calls.methods import decode_request

from .log_fixtures import FastSandbox
from .test_log_histories import FaultyClient, History

SEEDS = int(os.environ.get("LOG_SEEDS", "25"))
CI_SEEDS = (*range(6), 11)
"""Seed 11 is the first in which a store without a kind meets a field that it lacks."""
TRIM_AFTER = timedelta(seconds=2)


@attrs.frozen
class Plain:
    number: int


@attrs.frozen
class Sized(Plain):
    size: int = 0


@attrs.frozen
class Tagged(Sized):
    tag: int = 0


class First(replog.Service):
    log = Log[Plain]()


class Second(replog.Service):
    log = Log[Sized]()


class Third(replog.Service, version=2):
    log = Log[Tagged]()
    log.migrate(
        to=2, old=Sized, up=lambda old: Tagged(old.number, old.size), down=lambda new: Sized(new.number, new.size)
    )


PROGRAMS = [(First.log, Plain), (Second.log, Sized), (Third.log, Tagged)]


def fields_of(value):
    return [*attrs.astuple(value), 0, 0][:3]


class Rows:
    def __init__(self, history):
        self.history, self.rows, self.cursor, self.has_kind = history, [], None, True
        self.predecessors = {}
        """For the position of each snapshot, the checkpoint that the log had then, if it was trimmed."""

    def apply(self, record):
        self.rows.append(fields_of(record.value))
        self.cursor = record.cursor
        assert self.rows == self.history.model[: record.position]
        return record.position

    async def snapshot(self, file):
        await self.history.pause()
        if self.rows != self.history.model[: len(self.rows)]:
            self.history.faults.append("a snapshot lacks a field")
        if self.history.random.random() < 0.2:
            raise OSError("the disk is full")
        self.predecessors.setdefault(len(self.rows), self.history.current() if self.history.trim_position() else None)
        file.write(json.dumps([self.rows, self.cursor]).encode())

    def restore(self, file):
        self.rows, self.cursor = json.load(file)
        assert self.rows == self.history.model[: len(self.rows)]


class Foreign(Rows):
    def restore(self, file):
        raise AssertionError("the store has got the checkpoint of another one")


class StoreClient(FaultyClient):
    """Checks each upload's fields, and notes whether the rules let the second class inherit those of the first."""

    store = cls = None

    async def submit(self, payload, **options):
        if (request := decode_request(payload)).method.endswith("begin_upload"):
            history, position = self.history, position_of("log", request.arguments["after"][1])
            listed = {step for start, step, _ in request.arguments["writer"]["fields"] if start >= INCOMPLETE_EDGE[0]}
            for column, name in ((1, "size"), (2, "tag")):
                needed = f".{name}" if name in attrs.fields_dict(self.cls) else INCOMPLETE_EDGE[1]
                if needed not in listed and any(row[column] for row in history.model[:position]):
                    history.faults.append(f"a record has used {name}, but a checkpoint does not list {needed}")
            if self.cls is Sized:
                before = self.store.predecessors[position]
                must_inherit = before is not None and history.trim_position() <= before.position
                history.has_inherited |= must_inherit
                history.may_list_size |= not must_inherit
        return await super().submit(payload, **options)


class SteppedLoop(asyncio.SelectorEventLoop):
    now_s = 0.0

    def time(self):
        return self.now_s


class StoreHistory(History):
    def __init__(self, seed, seen):
        super().__init__(seed, seen)
        self.sandbox, self.newest = FastSandbox(First()), 0
        self.values, self.times, self.faults = {}, [], []
        self.may_use_fields = self.has_inherited = False
        self.operator = None
        self.may_list_size = False
        """Whether the second class has had a reason to list its added field in a checkpoint."""

    def commit(self, payload):
        receipt, request = self.sandbox.submit(payload), decode_request(payload)
        if request.method == "log.append" and request.key in self.values:
            self.model.append(fields_of(self.values.pop(request.key)))
            self.times.append(self.sandbox.now)
        trim = self.sandbox.rows(First.log._trim_point).get(None)
        if trim and self.times[trim.position - 1] > self.sandbox.now - TRIM_AFTER:
            self.faults.append("a young record was trimmed")
        return receipt

    def current(self):
        headers = self.sandbox.rows(First.log._checkpoints._headers).values()
        return next((one for one in headers if one.phase == "current"), None)

    def trim_position(self):
        trim = self.sandbox.rows(First.log._trim_point).get(None)
        return trim.position if trim else 0

    async def submit(self, replicated, cls):
        self.count += 1
        added = [int(self.may_use_fields and self.random.random() < 0.2) for _ in attrs.fields(cls)[1:]]
        value = self.values[key := str(self.count)] = cls(self.count, *added)
        for _ in range(self.random.choice((1, 2))):
            try:
                position = await replicated.submit(value, idempotency_key=key)
            except ResultLost as error:
                position = error.position
            except replog.OutcomeUnknown:
                continue
            assert self.model[position - 1] == fields_of(value)

    async def process(self, client, store):
        log, cls = PROGRAMS[self.random.choice((self.newest, self.random.randint(0, self.newest)))]
        client.store, client.cls = store, cls
        options = {"kind": "rows", "trim_after": TRIM_AFTER} if store.has_kind else {}
        async with log.replicate(client, store, after=store.cursor, **options) as replicated:
            while True:
                await asyncio.sleep(self.random.random())
                try:
                    if self.random.random() < (0.05 if store.has_kind else 0.3):
                        with suppress(OSError, replog.OutcomeUnknown, replog.Rejected, replog.Refused):
                            await replicated.checkpoint()
                    await self.submit(replicated, cls)
                except replog.Unavailable:
                    assert log is not PROGRAMS[self.newest][0]

    async def host(self, has_kind):
        store = Rows(self)
        for _ in range(4):
            store = self.random.choice((store, Rows(self)))
            store.has_kind = has_kind
            await self.interrupted(self.process(client := StoreClient(self), store), 300, client)
        return store

    async def pause(self, scale=1):
        if asyncio.current_task() is not self.operator:  # its delays would outlast the hosts
            await super().pause(scale)

    async def take_checkpoint(self, log, cls):
        (client := StoreClient(self)).store, client.cls = Rows(self), cls
        self.operator = asyncio.current_task()
        async with log.replicate(client, client.store, kind="rows") as replicated:
            await self.submit(replicated, cls)
            with suppress(OSError, replog.OutcomeUnknown):
                await replicated.checkpoint()

    async def roll_back(self):
        """Take a checkpoint with the second class, and go back to the first. The hosts keep their programs."""
        await self.take_checkpoint(Second.log, Sized)
        self.sandbox.restart(First())
        async with First.log.replicate(self.sandbox.async_client(), Rows(self), kind="rows") as replicated:
            try:
                await replicated.sync()
            except replog.Unavailable:
                assert self.may_list_size
            else:
                self.seen["rolled back"] += self.has_inherited
        self.sandbox.restart(Second())

    async def operate(self):
        for deploy in (partial(self.sandbox.restart, Second()), partial(self.sandbox.upgrade, Third())):
            await asyncio.sleep(self.random.uniform(0, 15))
            deploy()
            self.newest += 1
            while not self.may_use_fields and self.random.random() < 0.5:
                await self.roll_back()
            self.may_use_fields = True
            with suppress(Trimmed):
                async with PROGRAMS[self.newest][0].replicate(FaultyClient(self), Foreign(self), kind="other"):
                    pass

    async def tick(self):
        while True:
            asyncio.get_running_loop().now_s += 0.05
            self.sandbox.advance(timedelta(seconds=0.05))
            await asyncio.sleep(0)

    async def run(self):
        clock, client = asyncio.create_task(self.tick()), self.sandbox.async_client()
        if self.random.random() < 0.6:  # begin with a trimmed log
            await self.take_checkpoint(First.log, Plain)
            self.sandbox.advance(TRIM_AFTER)
            self.sandbox.call(First.log._replog_trim_covered, "rows", TRIM_AFTER)
        *stores, _, _ = await asyncio.gather(self.host(True), self.host(True), self.host(False), self.operate())
        self.sandbox.advance(timedelta(hours=2))
        assert [one.phase for one in self.sandbox.rows(First.log._checkpoints._headers).values()] in ([], ["current"])
        for store in (*stores, Rows(self)):
            async with Third.log.replicate(client, store, after=store.cursor, kind="rows"):
                assert store.rows == self.model
        async with Third.log.replicate(client, Rows(self), kind="rows", trim_after=TRIM_AFTER):
            while self.is_unbounded():  # noqa: ASYNC110
                await asyncio.sleep(1)
        clock.cancel()
        assert self.faults == self.sandbox.timer_failures == []

    def is_unbounded(self):
        current = self.sandbox.call(Third.log._checkpoints.current)
        return sum(map(len, self.sandbox.rows(b"log.records/").values())) > (current.size if current else 0)


@pytest.mark.slow
@pytest.mark.parametrize(
    "seeds",
    [
        pytest.param(CI_SEEDS, id="few"),
        *(pytest.param(range(first, first + 25), marks=pytest.mark.long) for first in range(0, SEEDS, 25)),
    ],
    ids=str,
)
def test_histories_agree_with_a_list(seeds, monkeypatch):
    monkeypatch.setattr(checkpoint_transfer, "CHECKPOINT_CHUNK_BYTES", 60)
    monkeypatch.setattr(store_applier, "STORE_SLICE_S", 0)
    monkeypatch.setattr(checkpoint_scheduler, "Random", partial(random.Random, 0))
    seen = Counter()
    with capture_logs() as logs:
        for seed in seeds:
            try:
                with asyncio.Runner(loop_factory=SteppedLoop) as runner:
                    runner.run(asyncio.wait_for(StoreHistory(seed, seen).run(), 1000))
            except Exception as error:
                error.add_note(f"seed {seed}")
                raise
    assert seen["rolled back"]
    expected = {"checkpoint_taken", "checkpoint_failed", "checkpoint_restored", "store_paused"}
    assert {one["event"] for one in logs} >= expected
    assert {type(one["exc_info"]) for one in logs if "exc_info" in one} == {OSError}
