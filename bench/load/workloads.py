"""What one caller of our load generator does, again and again."""

from __future__ import annotations

import functools
import itertools
import os
import random
import time
from collections.abc import Awaitable, Callable, Iterator

import replog
from shop_sm.commands import AdjustStock, PlaceOrder, PutProduct, RegisterCustomer, Wanted, encode_command
from shop_sm.limits import PAY_WITHIN_MS_DEFAULT

from .plan import LoadPlan
from .put_machine import encode_put

Call = Callable[[], Awaitable[object]]
"""One operation; an awaitable of its own each time."""

ORDER_LINES = 3
PRODUCTS = 1000
CUSTOMERS = 1000
_CHUNK = 256
_DRAWN = 2**16
_ENDLESS_STOCK = 10**9
_YEAR_MS = 365 * 86_400_000
_ONE_READ_IN = 10
"""Of ``mixed``: one write for nine reads, a common mix of web applications."""


def state_machine_for(work: str) -> str:
    """Which state machine the replicas must run for this work."""
    return "shop_sm:Shop" if work == "order" else "bench.load.put_machine:PutMachine"


async def prepare(client: replog.Client, plan: LoadPlan) -> None:
    """Store what the work presupposes: every key that may be read, or a catalogue with stock and customers."""
    if plan.work in ("put", "submit_many"):
        return
    payloads = iter(_shop() if plan.work == "order" else _puts(plan))
    while chunk := list(itertools.islice(payloads, _CHUNK)):
        await client.submit_many(chunk, timeout=60.0)


@functools.cache
def _puts(plan: LoadPlan) -> list[bytes]:
    """One put for every key, shared by all callers: with a list each, every collection walks a million references."""
    value = b"v" * plan.value_bytes
    return [encode_put(key_name(number), value) for number in range(plan.keys)]


@functools.cache
def _keys(plan: LoadPlan) -> list[bytes]:
    return [key_name(number) for number in range(plan.keys)]


def _shop() -> Iterator[bytes]:
    for number in range(PRODUCTS):
        yield encode_command(PutProduct(_sku(number), f"Product {number}", 100 + number, "USD"))
        yield encode_command(AdjustStock(_sku(number), _ENDLESS_STOCK, f"delivery-{number}"))
    for number in range(CUSTOMERS):
        yield encode_command(RegisterCustomer(f"c-{number:04d}", f"Customer {number}"))


def key_name(number: int) -> bytes:
    """The key of this number, as everybody's load writes it."""
    return b"key-%06d" % number


def _sku(number: int) -> str:
    return f"sku-{number:06d}"


def caller(client: replog.Client, plan: LoadPlan, number: int) -> Call:
    """The operation that caller ``number`` repeats."""
    chosen = random.Random(number)
    match plan.work:
        case "put":
            return _put(client, plan)
        case "submit_many":
            return _submit_many(client, plan, chosen)
        case "order":
            return _order(client, plan, chosen, number)
        case "linearizable" | "stale":
            return _read(client, plan)
        case "mixed":
            return _mixed(client, plan, chosen)
    raise ValueError(f"no such work: {plan.work}")


@functools.cache
def _drawn(plan: LoadPlan, of: Callable[[LoadPlan], list[bytes]]) -> Iterator[bytes]:
    """Some of them at random, for ever; drawn before the load begins, since drawing costs a tenth of a call."""
    return itertools.cycle(random.Random(0).choices(of(plan), k=_DRAWN))


def _put(client: replog.Client, plan: LoadPlan) -> Call:
    payloads, timeout = _drawn(plan, _puts), plan.deadline_s
    return lambda: client.submit(next(payloads), timeout=timeout)


def _submit_many(client: replog.Client, plan: LoadPlan, chosen: random.Random) -> Call:
    payloads, timeout = chosen.choices(_puts(plan), k=plan.batch), plan.deadline_s
    return lambda: client.submit_many(payloads, timeout=timeout)


def _read(client: replog.Client, plan: LoadPlan) -> Call:
    keys, timeout = _drawn(plan, _keys), plan.deadline_s
    if plan.work == "stale":
        return lambda: client.query(next(keys), consistency="stale", timeout=timeout)
    return lambda: client.query(next(keys), timeout=timeout)


def _mixed(client: replog.Client, plan: LoadPlan, chosen: random.Random) -> Call:
    write, read = _put(client, plan), _read(client, plan)
    return lambda: write() if chosen.randrange(_ONE_READ_IN) == 0 else read()


def _order(client: replog.Client, plan: LoadPlan, chosen: random.Random, number: int) -> Call:
    """Orders of three lines under ids nobody else uses, ascending as the shop advises."""
    payloads, timeout = _orders(chosen, str(number)), plan.deadline_s
    return lambda: client.submit(next(payloads), timeout=timeout)


def orders(count: int) -> Iterator[bytes]:
    """So many of them, for whoever fills a shop.

    They may be paid in a year: else, in a shop that is kept for the next time, all would be overdue, and each new order
    would close some of them.
    """
    return itertools.islice(_orders(random.Random(0), "fill", pay_within_ms=_YEAR_MS), count)


def _orders(chosen: random.Random, name: str, *, pay_within_ms: int = PAY_WITHIN_MS_DEFAULT) -> Iterator[bytes]:
    run = f"{time.time_ns() // 1_000_000:013d}-{os.getpid()}"
    for number in itertools.count():
        lines = [Wanted(_sku(product), 1) for product in chosen.sample(range(PRODUCTS), ORDER_LINES)]
        customer = f"c-{chosen.randrange(CUSTOMERS):04d}"
        yield encode_command(PlaceOrder(f"{run}-{number:07d}-{name}", customer, lines, pay_within_ms=pay_within_ms))
