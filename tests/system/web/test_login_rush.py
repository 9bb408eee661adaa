"""Logins under overload: the order of the hash queue, and clients that disconnect while they wait."""

import asyncio
import json
import math
import random
import threading
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlencode

import pytest
import trio
import uvicorn
from uvicorn.server import ServerState

from shop_sm.web.problems import Problem
from shop_sm.web.server import LimitedProtocol, listening
from shop_sm.web.services.hash_queue import HASHES_AT_ONCE, OLDEST_EVERY, HashQueue

from .asgi_clients import PASSWORD, QUICK, open_site

HASH_S = 0.25
CAPACITY = HASHES_AT_ONCE / HASH_S


async def rush(load: float, patience_s: float, count: int) -> dict[int, float]:
    """Let visitors arrive at ``load`` times the capacity. Return the simulated time of each success, in order."""
    queue, rng, served, hashing = HashQueue(), random.Random(count), {}, set()

    async def visit(number: int, until_s: float) -> None:
        with suppress(Problem):
            async with queue.turn(lambda: trio.current_time() > until_s):
                hashing.add(number)
                assert trio.current_time() <= until_s
                assert len(hashing) <= HASHES_AT_ONCE
                await trio.sleep(HASH_S)
                hashing.remove(number)
            if trio.current_time() <= until_s:
                served[number] = trio.current_time()

    async with trio.open_nursery() as nursery:
        for number in range(count):
            nursery.start_soon(visit, number, trio.current_time() + patience_s)
            await trio.sleep(rng.expovariate(load * CAPACITY))
    return served


@pytest.mark.slow
@pytest.mark.parametrize(("load", "patience_s"), [(4, 12), (4, 2), (1.2, 5)])
async def test_logins_succeed_in_a_lasting_overload(autojump_clock: object, load: float, patience_s: float) -> None:
    served, end_s = await rush(load, patience_s, 1_000), 1_000 / load / CAPACITY
    assert sum(end_s / 2 < at_s < end_s for at_s in served.values()) > 0.7 * CAPACITY * end_s / 2


async def test_a_short_queue_is_served_in_order(autojump_clock: object) -> None:
    assert list(await rush(10, math.inf, 8)) == list(range(8))


@pytest.mark.parametrize("load", [1.2, 4])
async def test_no_patient_visitor_starves(autojump_clock: object, load: float) -> None:
    served = await rush(load, math.inf, 150)
    assert len(served) == 150
    assert all(turn <= OLDEST_EVERY * number for turn, number in enumerate(served))


async def test_a_cancelled_request_frees_its_place(autojump_clock: object) -> None:
    queue, entered = HashQueue(), []

    async def hold() -> None:
        async with queue.turn(lambda: False):
            entered.append(True)
            await trio.sleep_forever()

    for _ in range(2):
        with trio.move_on_after(1):
            async with trio.open_nursery() as nursery:
                for _ in range(5):
                    nursery.start_soon(hold)
    assert len(entered) == 2 * HASHES_AT_ONCE


@pytest.mark.slow
@pytest.mark.parametrize(("path", "status"), [("/sign-in", b"303"), ("/api/sessions", b"201")])
@pytest.mark.parametrize(
    ("version", "pipelined"), [("1.0", ""), ("1.1", ""), ("1.1", "GET /cart HTTP/1.1\r\nHost: shop\r\n\r\n")]
)
def test_a_closed_connection_leaves_the_queue_and_a_half_closed_one_is_answered(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, path: str, status: bytes, version: str, pipelined: str
) -> None:
    fields = {"name": "Ann", "password": PASSWORD}
    kind, body = ("json", json.dumps(fields)) if "api" in path else ("x-www-form-urlencoded", urlencode(fields))
    request = f"POST {path} HTTP/{version}\r\nhost: shop\r\n"
    request += f"content-type: application/{kind}\r\ncontent-length: {len(body)}\r\n\r\n"
    may_finish, hashed, turn = threading.Event(), [], HashQueue.turn
    monkeypatch.setattr(type(QUICK), "verify", lambda *_: hashed.append(True) or may_finish.wait(60))

    async def visit() -> list[bytes]:
        site, steps, readers, writers = await open_site(tmp_path), asyncio.Semaphore(0), [], []
        await site.customer()
        monkeypatch.setattr(HashQueue, "turn", lambda *arguments: steps.release() or turn(*arguments))

        class Observed(LimitedProtocol):
            def eof_received(self) -> bool:
                steps.release()
                return super().eof_received()

        config, state = uvicorn.Config(site.app, lifespan="off", log_config=None), ServerState()
        listener, loop = listening("127.0.0.1", 0), asyncio.get_running_loop()
        async with await loop.create_server(lambda: Observed(config, state, {}), sock=listener):
            for stays in [True] * HASHES_AT_ONCE + [True, True, False, False, False, True]:
                reader, writer = await asyncio.open_connection(*listener.getsockname())
                writer.write((request + body + pipelined * stays).encode())
                await steps.acquire()
                (writer.write_eof if stays else writer.close)()
                await steps.acquire()
                readers += [reader] * stays
                writers.append(writer)
            may_finish.set()
            answers = [(await reader.read())[:12] for reader in readers]
            await asyncio.gather(*state.tasks)
            for writer in writers:
                writer.close()
            return answers

    assert asyncio.run(asyncio.wait_for(visit(), 60)) == [b"HTTP/1.1 " + status] * (HASHES_AT_ONCE + 3)
    assert len(hashed) == HASHES_AT_ONCE + 3
