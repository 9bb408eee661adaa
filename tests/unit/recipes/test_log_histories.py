"""Seeded histories of a log, compared with a plain list. ``LOG_SEEDS=1000`` runs that many.

Writers, readers and stores run concurrently against a sandbox. Their calls are delayed, lose their replies and are
cancelled. Their processes crash, the replica restarts, and the record type is migrated. asyncio runs the tasks in a
fixed order and on a virtual clock, so a seed always gives the same history.
"""

import asyncio
import functools
import math
import os
import random
from collections import Counter
from collections.abc import Coroutine, Sequence
from contextlib import suppress
from datetime import timedelta
from typing import Any

import pytest

import replog
from replog.client.window import Window
from replog.recipes import PositionMismatch, Replicated, ResultLost, Trimmed
from replog.recipes.clients import checkpoint_transfer, store_applier
from replog.recipes.parts import checkpoints, log
from replog.service.calls.methods import NO_RESULT, decode_request, is_rejection
from replog.testing.async_client import AsyncSandboxClient

from .log_fixtures import FastSandbox, Journal, Journal2, ListStore, Note
from .sandbox_clients import JumpingSelector

SEEDS = int(os.environ.get("LOG_SEEDS", "100"))
CI_SEEDS = (*range(12), 42)
"""Seed 42 is the first in which a result is lost."""
NOTES = Journal.notes


@functools.cache
def empty_sandbox() -> FastSandbox:
    return FastSandbox(Journal())


class FaultyClient(AsyncSandboxClient):
    def __init__(self, history: History) -> None:
        super().__init__(history.sandbox)
        self.history, self.is_dead = history, False

    async def submit(self, payload: bytes, **_: Any) -> replog.Receipt:
        await self.history.pause()
        if self.is_dead:
            raise replog.OutcomeUnknown("the process has crashed")
        receipt = self.history.commit(payload)
        await self.history.pause()
        if self.history.random.random() < 0.02:
            raise replog.OutcomeUnknown("the reply was lost")
        return receipt

    async def submit_many(self, payloads: Any, **_: Any) -> list[replog.Receipt]:
        receipts: list[replog.Receipt] = []
        for payload in payloads:
            if self.history.random.random() < 0.05:  # the disk is full for a moment
                error = (replog.OutcomeUnknown if receipts else replog.StorageFull)("refused")
                error.results = [*receipts, *[None] * (len(payloads) - len(receipts))]
                raise error
            receipts.append(await self.submit(payload))
        return receipts

    async def read(self, request: bytes, consistency: str = "", **_: Any) -> replog.Answer:
        await self.history.pause()
        if consistency == "stale" and self.history.random.random() < 0.2:  # the node is behind
            return self.history.answers.get(request) or empty_sandbox().read(request)
        answer = self.history.answers[request] = self.history.sandbox.read(request)
        self.history.seen["download restarted"] += b".chunk" in request and answer.reply == NO_RESULT
        await self.history.pause()
        return answer


class History:
    def __init__(self, seed: int, seen: Counter[str]) -> None:
        self.random, self.seen, self.sandbox = random.Random(seed), seen, FastSandbox(Journal())
        self.model: list[str] = []
        self.answers: dict[bytes, replog.Answer] = {}
        self.trimmed = self.count = 0

    async def pause(self, scale: int = 1) -> None:
        for _ in range(scale * self.random.choice((0, 0, 1, 1, 2, 3, 5, 30))):
            await asyncio.sleep(0)

    def note(self) -> Note:
        self.count += 1
        return Note(str(self.count))

    def commit(self, payload: bytes) -> replog.Receipt:
        """Run a command in the sandbox and in the model."""
        receipt, request = self.sandbox.submit(payload), decode_request(payload)
        given = request.arguments
        if request.method in ("notes.append", "notes.extend", "write"):
            is_accepted = given.get("expect") in (None, len(self.model)) and not given.get("is_rejected")
            assert is_accepted != is_rejection(receipt.reply)
            if is_accepted:
                self.model += [value["text"] for value in given.get("values", [given.get("value", given)])]
        elif not is_rejection(receipt.reply):
            self.trimmed = max(self.trimmed, given.get("through", 0), given.get("trim_through", 0))
        return receipt

    async def interrupted(self, work: Coroutine[Any, Any, Any], scale: int, crash: FaultyClient | None = None) -> None:
        """Run ``work``, and cancel it after a random time. The client ``crash`` can then no longer clean up."""
        task = asyncio.create_task(work)
        for _ in range(self.random.randrange(1, scale)):
            if not task.done():
                await asyncio.sleep(0)
        if task.cancel():
            self.seen["crash" if crash else "cancellation"] += 1
        if crash:
            crash.is_dead = True
        await asyncio.wait([task])
        if not task.cancelled():
            task.result()

    async def write(self) -> None:
        client = FaultyClient(self)
        for _ in range(8):
            await self.pause(3)
            note, expect = self.note(), self.random.choice((None, None, len(self.model)))
            with suppress(replog.OutcomeUnknown, replog.Rejected):
                match self.random.randrange(3):
                    case 0:
                        position = await client.call(NOTES.append, note, expect=expect)
                    case 1:
                        position = await client.call(NOTES.extend, [self.note(), self.note(), note], expect=expect)
                    case _:
                        position = await client.call(Journal.write, note.text, self.random.random() < 0.3)
                assert self.model[position - 1] == note.text

    async def read(self) -> None:
        client, position = FaultyClient(self), 0
        reader = NOTES.follow(client)

        async def step() -> None:
            nonlocal position, reader
            try:
                record = await anext(reader)
            except Trimmed as error:
                first = error.first_position
            else:
                assert (record.position, record.value.text) == (position + 1, self.model[position])
                position += 1
                if self.random.random() < 0.1:
                    reader = NOTES.follow(client, after=record.cursor)
                return
            assert position < first - 1 <= self.trimmed
            self.seen["reader trimmed"] += 1
            reader = NOTES.follow(client, after=(position := first - 1))

        for _ in range(20):
            await self.interrupted(step(), 40)
        while position < len(self.model):
            await step()

    async def use(self, replicated: Replicated[Note], store: ListStore) -> None:
        acknowledged, note, choice = len(self.model), self.note(), self.random.random()
        with suppress(replog.OutcomeUnknown, PositionMismatch):
            if choice < 0.5:
                try:
                    position, text = await replicated.submit(note)
                except ResultLost as error:
                    position, text = error.position, note.text
                    self.seen["result lost"] += 1
                    assert position <= len(store.texts)
                    assert store.restores
                assert text == self.model[position - 1] == note.text
            elif choice < 0.6:
                assert acknowledged <= await replicated.sync() == len(store.texts)
            else:
                assert await replicated.checkpoint(trim=choice < 0.9) >= acknowledged
        assert store.texts == self.model[: len(store.texts)]

    async def host(self) -> ListStore:
        """Run a process with a store three times. Its store may survive, like one on disk."""

        async def caller(replicated: Replicated[Note]) -> None:
            for _ in range(2):
                with suppress(TimeoutError):
                    async with asyncio.timeout(None) as timeout:
                        canceller = asyncio.create_task(expire(timeout))
                        try:
                            await self.use(replicated, store)
                        finally:
                            canceller.cancel()

        async def expire(scope: asyncio.Timeout) -> None:
            if self.random.random() < 0.2:
                await self.pause(5)
                scope.reschedule(0)

        async def process(client: FaultyClient) -> None:
            async with NOTES.replicate(client, store, after=store.cursor) as replicated, asyncio.TaskGroup() as tasks:
                for _ in range(2):
                    tasks.create_task(caller(replicated))

        store = ListStore()
        for _ in range(3):
            store = self.random.choice((store, ListStore()))
            await self.interrupted(process(client := FaultyClient(self)), 400, client)
        return store

    async def operate(self) -> None:
        for _ in range(6):
            await self.pause(10)
            self.sandbox.advance(timedelta(milliseconds=self.random.choice((1, 10, 1000))))
            if (choice := self.random.random()) < 0.4:
                self.sandbox.restart()
            elif choice < 0.5:
                self.sandbox.upgrade(Journal2())
            elif self.sandbox.call(NOTES._checkpoints.current):
                with suppress(replog.OutcomeUnknown, replog.Rejected):
                    await FaultyClient(self).call(NOTES.trim, self.random.randint(0, len(self.model)))

    async def run(self) -> None:
        hosts = asyncio.gather(self.host(), self.host(), self.host())
        await asyncio.gather(hosts, self.write(), self.read(), self.operate())
        self.seen["upload left"] += len(self.sandbox.rows(NOTES._checkpoints._headers)) > 1
        self.sandbox.advance(timedelta(hours=1))
        for store in (*hosts.result(), ListStore()):
            async with NOTES.replicate(self.sandbox.async_client(), store, after=store.cursor):
                assert store.texts == self.model
        current = self.sandbox.call(NOTES._checkpoints.current)
        assert list(self.sandbox.rows(NOTES._checkpoints._headers).values()) == ([current] if current else [])
        assert len(self.sandbox.rows(NOTES._checkpoints._chunks)) == (current.chunks if current else 0)
        assert len(self.sandbox.rows(b"notes.records/")) == len(self.model) - self.trimmed
        assert not self.sandbox.timer_failures


@pytest.mark.slow
@pytest.mark.parametrize(
    "seeds",
    [
        pytest.param(CI_SEEDS, id="few"),
        *(pytest.param(range(first, first + 100), marks=pytest.mark.long) for first in range(0, SEEDS, 100)),
    ],
    ids=str,
)
def test_histories_agree_with_a_list(seeds: Sequence[int], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(checkpoint_transfer, "CHECKPOINT_CHUNK_BYTES", 60)
    monkeypatch.setattr(checkpoints, "SWEEP_CHUNKS", 2)
    monkeypatch.setattr(log, "SWEEP_RECORDS", 4)
    monkeypatch.setattr(log, "READ_RECORDS_MAX", 4)
    seen: Counter[str] = Counter()
    for seed in seeds:
        monkeypatch.setattr(store_applier, "STORE_SLICE_S", math.inf if seed % 2 else 0)
        monkeypatch.setattr(Window, "on_answered", lambda one, *_, width=1 + seed % 3: setattr(one, "width", width))
        try:
            asyncio.run(asyncio.wait_for(History(seed, seen).run(), 60), loop_factory=JumpingSelector().new_loop)
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise
    assert set(+seen) == {"crash", "cancellation", "reader trimmed", "result lost", "download restarted", "upload left"}
