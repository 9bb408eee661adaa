"""The application workloads. Each runs the same code on every system, and verifies its result after the last slice.

No operation may fail. An error ends the load generator, because the expected result would be unknown after it.
"""

import abc
import asyncio
import itertools
import random
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from typing import Any

from bench.errors import WrongResult
from bench.load.plan import LoadPlan
from bench.load.slices import Slice, run_open_slice
from bench.load.workloads import grown_customers

from .backends import DataBackend, GrownOrderBackend, LockBackend, OrderBackend
from .order_ledger import GrownOrderLedger, OrderLedger, ShopTotals, check_total
from .service import OPENING_BALANCE, PAGE_ROWS, make_user

WORKERS = 16
JOBS_AHEAD = 1
_KEPT_READS = 100
_JOB_BYTES = 100


class Workload[Backend](abc.ABC):
    """A closed-loop workload whose ``plan.outstanding`` callers share the connections evenly."""

    def __init__(self, plan: LoadPlan) -> None:
        self._plan = plan
        self._rng = random.Random()
        self._backends: list[Backend] = []

    async def start(self, connect: Callable[[], Awaitable[Backend]]) -> None:
        """Open the connections, and store the rows that the workload needs."""
        self._backends = [await connect() for _ in range(self._plan.connections)]

    async def run_slice(self, plan: LoadPlan) -> int:
        """Run one short burst of load, and return the number of operations in it."""
        callers = zip(range(plan.outstanding), itertools.cycle(self._backends))
        return await Slice(plan, ()).run([partial(self._operate, backend, number) for number, backend in callers])

    @abc.abstractmethod
    async def _operate(self, backend: Backend, caller: int) -> None:
        """Run one operation."""

    @abc.abstractmethod
    async def verify(self) -> None:
        """Raise ``WrongResult`` unless the system did what all the operations asked for."""


class Orders[Shop: OrderBackend](Workload[Shop]):
    """Places orders of three random products."""

    async def start(self, connect: Callable[[], Awaitable[Shop]]) -> None:
        await super().start(connect)
        await self._backends[0].open_shop()
        self._ledger = self._new_ledger(await self._backends[0].shop_totals())

    def _new_ledger(self, before: ShopTotals) -> OrderLedger:
        return OrderLedger(before)

    async def _operate(self, backend: Shop, caller: int) -> None:
        order, basket = self._ledger.next_order()
        check_total(order, basket, await backend.place(order, basket))

    async def verify(self) -> None:
        self._ledger.verify(await self._backends[0].shop_totals())


class GrownOrders(Orders[GrownOrderBackend]):
    """Places orders with random ids in a grown shop. It leaves no background work for another system's slice."""

    async def start(self, connect: Callable[[], Awaitable[GrownOrderBackend]]) -> None:
        await super().start(connect)
        await self._backends[0].settle()

    def _new_ledger(self, before: ShopTotals) -> OrderLedger:
        if before.orders < self._plan.keys:
            raise WrongResult(f"the grown shop has {before.orders:,} earlier orders instead of {self._plan.keys:,}")
        return GrownOrderLedger(before, grown_customers(self._plan.keys))

    async def run_slice(self, plan: LoadPlan) -> int:
        if plan.rate_per_s:
            operations = await run_open_slice(partial(self._operate, self._backends[0], 0), plan)
        else:
            operations = await super().run_slice(plan)
        await self._backends[0].settle()
        return operations


class _OnUsers(Workload[DataBackend]):
    async def start(self, connect: Callable[[], Awaitable[DataBackend]]) -> None:
        await super().start(connect)
        if await self._backends[0].user(self._plan.keys - 1) is None:
            await self._backends[0].add_users(self._plan.keys)


class Saves(_OnUsers):
    """Replaces random rows. Each row belongs to one caller, so that its last revision is known."""

    def __init__(self, plan: LoadPlan) -> None:
        super().__init__(plan)
        self._revisions = itertools.count(self._rng.randrange(2**40))
        self._saved: dict[int, int] = {}

    async def _operate(self, backend: DataBackend, caller: int) -> None:
        id = self._rng.randrange(caller, self._plan.keys, self._plan.outstanding)
        revision = self._saved[id] = next(self._revisions)
        await backend.save(id, make_user(id, revision))

    async def verify(self) -> None:
        backend = self._backends[0]
        rows = [row for start in range(0, self._plan.keys, PAGE_ROWS) for row in await backend.scan(start)]
        if len(rows) != self._plan.keys:
            raise WrongResult(f"the table has {len(rows)} rows instead of {self._plan.keys}")
        for id, revision in self._saved.items():
            if backend.as_user(rows[id]) != make_user(id, revision):
                raise WrongResult(f"row {id} is {rows[id]}, but revision {revision} was saved last")


class RowReads(_OnUsers):
    """Reads random rows. It keeps the newest replies and compares them after the measurement."""

    _ROWS = 1

    def __init__(self, plan: LoadPlan) -> None:
        super().__init__(plan)
        self._replies: deque[tuple[int, Sequence[Any]]] = deque(maxlen=_KEPT_READS)

    async def _operate(self, backend: DataBackend, caller: int) -> None:
        id = self._rng.randrange(self._plan.keys)
        self._replies.append((id, [await backend.user(id)]))

    async def verify(self) -> None:
        for start, rows in self._replies:
            users = [self._backends[0].as_user(row) for row in rows if row is not None]
            expected = [make_user(id, int(user.score)) for id, user in enumerate(users, start)]
            if len(users) != self._ROWS or users != expected:
                raise WrongResult(f"a read of {self._ROWS} rows from id {start} returned {users}")


class PageReads(RowReads):
    """Reads pages that start at random rows. ``plan.work`` names the backend's method."""

    _ROWS = PAGE_ROWS

    async def _operate(self, backend: DataBackend, caller: int) -> None:
        start = self._rng.randrange(self._plan.keys - PAGE_ROWS + 1)
        self._replies.append((start, await getattr(backend, self._plan.work)(start)))


class Counts(_OnUsers):
    """Counts all users through the index of their cities."""

    def __init__(self, plan: LoadPlan) -> None:
        super().__init__(plan)
        self._answers: set[int] = set()

    async def _operate(self, backend: DataBackend, caller: int) -> None:
        self._answers.add(await backend.count("City"))

    async def verify(self) -> None:
        if wrong := self._answers - {self._plan.keys}:
            raise WrongResult(f"a count of {self._plan.keys} rows returned {min(wrong)}")


def random_transfers(accounts: int, changes: Counter[int]) -> Iterator[tuple[int, int, int]]:
    """Yield the source, target and amount of random transfers, and add their effect on each balance to ``changes``."""
    below = random.Random().randrange
    while True:
        source = below(accounts)
        amount = 1 + below(100)
        target = (source + 1 + below(accounts - 1)) % accounts
        changes[source] -= amount
        changes[target] += amount
        yield source, target, amount


class Transfers(Workload[DataBackend]):
    """Moves money between random accounts, and keeps its own books to compare every balance with."""

    def __init__(self, plan: LoadPlan) -> None:
        super().__init__(plan)
        self._before: list[int] = []
        self._changes: Counter[int] = Counter()
        self._transfers = random_transfers(plan.keys, self._changes)

    async def start(self, connect: Callable[[], Awaitable[DataBackend]]) -> None:
        await super().start(connect)
        existing = await self._backends[0].balances(self._plan.keys)
        await self._backends[0].open_accounts(len(existing), self._plan.keys)
        self._before = existing + [OPENING_BALANCE] * (self._plan.keys - len(existing))

    async def _operate(self, backend: DataBackend, caller: int) -> None:
        await backend.transfer(*next(self._transfers))

    async def verify(self) -> None:
        expected = [balance + self._changes[id] for id, balance in enumerate(self._before)]
        found = await self._backends[0].balances(self._plan.keys)
        if wrong := sum(one != other for one, other in itertools.zip_longest(found, expected)):
            raise WrongResult(f"{wrong} balances are wrong; the sum is {sum(found)} and should be {sum(expected)}")


class Jobs(Workload[DataBackend]):
    """Each caller pushes a job and waits until a worker has acknowledged it.

    Each worker has its own connection. With ``job_shared``, all use the first connection of the callers.
    """

    def __init__(self, plan: LoadPlan) -> None:
        super().__init__(plan)
        self._workers: list[asyncio.Task[None]] = []
        self._numbers = itertools.count()
        self._pending: dict[bytes, asyncio.Future[None]] = {}
        self._unexpected_jobs = 0
        self._worker_error: Exception | None = None

    async def start(self, connect: Callable[[], Awaitable[DataBackend]]) -> None:
        await super().start(connect)
        for _ in range(WORKERS):
            backend = self._backends[0] if self._plan.work == "job_shared" else await connect()
            self._workers.append(asyncio.create_task(self._work(backend)))

    async def _work(self, backend: DataBackend) -> None:
        try:
            await backend.work(self._on_done, JOBS_AHEAD if self._plan.work == "job_ahead" else 0)
        except Exception as error:
            for done in self._pending.values():  # Their callers could otherwise wait for ever.
                done.set_exception(error)
            self._pending.clear()
            self._worker_error = error

    def _on_done(self, value: bytes) -> None:
        if done := self._pending.pop(value, None):
            done.set_result(None)
        else:
            self._unexpected_jobs += 1

    async def _operate(self, backend: DataBackend, caller: int) -> None:
        value = b"%*d" % (_JOB_BYTES, next(self._numbers))
        done = self._pending[value] = asyncio.get_running_loop().create_future()
        await backend.push(value)
        await done

    async def verify(self) -> None:
        if any(worker.done() for worker in self._workers):
            raise WrongResult(f"a worker stopped: {self._worker_error!r}")
        if self._unexpected_jobs:
            raise WrongResult(f"{self._unexpected_jobs} jobs ran twice or were never pushed")
        if left := await self._backends[0].unfinished_jobs():
            raise WrongResult(f"{left} acknowledged jobs are still in the queue")


class Handovers(Workload[LockBackend]):
    """All callers take and release one lock. No two may hold it at once, and its fencing token must increase."""

    def __init__(self, plan: LoadPlan) -> None:
        super().__init__(plan)
        self._name = f"lock-{self._rng.getrandbits(32)}"
        self._is_held = False
        self._token = 0
        self._violations = 0

    async def _operate(self, backend: LockBackend, caller: int) -> None:
        async with backend.hold(self._name) as token:
            self._violations += self._is_held or token <= self._token
            self._is_held = True
            self._token = token
            await asyncio.sleep(0)
            self._is_held = False

    async def verify(self) -> None:
        if self._violations:
            raise WrongResult(f"{self._violations} holders overlapped with another one or had an old fencing token")
