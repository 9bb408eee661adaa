"""The workloads of ``bench log``, which run the same code on replog and on NATS JetStream.

The readers of ``readers-100`` and of the deliveries share a second process, and have a connection each. Every reader
checks each position and value. The log must end at the last acknowledged append.
"""

import abc
import asyncio
import json
import random
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from subprocess import PIPE
from typing import Protocol

from bench.errors import ChildFailed, WrongResult
from bench.load.plan import LoadPlan
from bench.load.reply_log import ReplyLog
from bench.load.slices import read_command_line

from .generator import serve_workload
from .workloads import Workload

type OnRecord = Callable[[int, bytes], None]
"""Receives a record's position and value."""

_AS_READERS = "--as-readers"
_PAUSE_S = 0.02
"""The time between a record's arrival and the next append, in which the readers become idle."""


class LogBackend(Protocol):
    """One connection to a replicated log whose positions count from 1."""

    async def append(self, value: bytes) -> object:
        """Append a value, and wait until it is durable."""

    async def extend(self, values: list[bytes]) -> object:
        """Append all values or none, and wait until they are durable."""

    async def last_position(self) -> int:
        """Return the position of the newest record."""

    async def follow(self, after: int, on_record: OnRecord) -> None:
        """Deliver the records behind the position ``after``, until cancelled."""


type ConnectLog = Callable[[Sequence[str]], AbstractAsyncContextManager[LogBackend]]


def record_value(plan: LoadPlan) -> bytes:
    """Return the value of every record of a workload."""
    return random.Random(0).randbytes(plan.value_bytes)


class CheckedReader:
    """Follows a log, and checks that it gets each position once, in order and with ``value``."""

    def __init__(self, backend: LogBackend, after: int, value: bytes) -> None:
        self._position = self._awaited = after
        self._value = value
        self._problem = ""
        self._arrived_s = 0.0
        self._wake = asyncio.Event()
        self._task = asyncio.create_task(backend.follow(after, self._on_record))
        self._task.add_done_callback(lambda _: self._wake.set())

    def _on_record(self, position: int, value: bytes) -> None:
        self._position += 1
        if position != self._position or value != self._value:
            self._problem = f"a reader expected record {self._position}, but got a wrong one at position {position}"
            self._wake.set()
        if position >= self._awaited:
            self._arrived_s = time.perf_counter()
            self._wake.set()

    async def arrival_s(self, last: int) -> float:
        """Wait for the log's last record, and return when it arrived. Raise ``WrongResult`` after a wrong record."""
        self._awaited = last
        while self._position < last and not self._problem:
            if self._task.done():
                raise WrongResult(f"a reader stopped at position {self._position}: {self._task.exception()!r}")
            self._wake.clear()
            await self._wake.wait()
        if self._problem:
            raise WrongResult(self._problem)
        return self._arrived_s

    async def aclose(self) -> None:
        self._task.cancel()
        await asyncio.wait([self._task])


class Appends(Workload[LogBackend]):
    """Appends ``plan.batch`` values with each call, beside ``plan.readers`` readers in another process."""

    async def start(self, connect: Callable[[], Awaitable[LogBackend]]) -> None:
        await super().start(connect)
        self._value = record_value(self._plan)
        self._first = self._last = await self._backends[0].last_position()
        if self._plan.readers:
            command = ["setpriv", "--pdeathsig", "KILL", *sys.orig_argv, _AS_READERS]  # They end with this process.
            self._readers = await asyncio.create_subprocess_exec(
                *command, stdin=PIPE, stdout=PIPE, start_new_session=True
            )
            await self._arrivals_s(self._last)

    async def run_slice(self, plan: LoadPlan) -> int:
        operations = await super().run_slice(plan)
        if plan.readers:  # Readers that lag would otherwise take CPU time from the next system.
            await self._arrivals_s(self._last)
        return operations

    async def _operate(self, backend: LogBackend, caller: int) -> None:
        count = self._plan.batch
        await (backend.append(self._value) if count == 1 else backend.extend([self._value] * count))
        self._last += count

    async def _arrivals_s(self, last: int) -> list[float]:
        """Wait until every reader has the position ``last``, and return when each got it."""
        assert self._readers.stdin is not None
        assert self._readers.stdout is not None
        self._readers.stdin.write(b"%d\n" % last)
        answer = json.loads(await self._readers.stdout.readline() or '"the process ended"')
        if isinstance(answer, str):
            raise ChildFailed(f"the readers failed: {answer}")
        return list(answer)

    async def verify(self) -> None:
        if (last := await self._backends[0].last_position()) != self._last:
            raise WrongResult(f"the log ends at position {last}, but the acknowledged appends end at {self._last}")


class _Passes(Appends):
    """A workload that repeats one step, and does not cut the last step short at the end of a slice."""

    async def run_slice(self, plan: LoadPlan) -> int:
        log = ReplyLog(plan, operations_per_answer=plan.keys)
        operations = 0
        log.open(began_s := time.perf_counter())
        while not operations or time.perf_counter() < began_s + plan.seconds:
            started_s = time.perf_counter()
            for arrived_s in await self._step():
                log.answered(started_s, arrived_s)
                operations += plan.keys
        log.close(time.perf_counter())
        return operations

    @abc.abstractmethod
    async def _step(self) -> list[float]:
        """Deliver ``plan.keys`` records to each reader, and return when each reader had them."""


class Deliveries(_Passes):
    """Appends one record at a time. A latency lasts from the start of the append until one reader has the record."""

    async def _step(self) -> list[float]:
        arrivals_s, _ = await asyncio.gather(self._arrivals_s(self._last + 1), self._operate(self._backends[0], 0))
        await asyncio.sleep(_PAUSE_S)
        return arrivals_s


class CatchUps(_Passes):
    """Reads the log's last ``plan.keys`` records, each time with a new reader."""

    async def start(self, connect: Callable[[], Awaitable[LogBackend]]) -> None:
        await super().start(connect)
        for _ in range(self._plan.keys // self._plan.batch):
            await self._operate(self._backends[0], 0)

    async def _step(self) -> list[float]:
        reader = CheckedReader(self._backends[0], self._first, self._value)
        arrived_s = await reader.arrival_s(self._last)
        await reader.aclose()
        return [arrived_s]


async def _serve_readers(connect: ConnectLog, endpoints: Sequence[str], plan: LoadPlan) -> None:
    """Answer each position on stdin with the times at which the readers got it. They start behind the first one."""
    requests = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(requests), sys.stdin)
    async with AsyncExitStack() as stack:
        backends = [await stack.enter_async_context(connect(endpoints)) for _ in range(plan.readers)]
        readers: list[CheckedReader] = []
        async for line in requests:
            readers = readers or [CheckedReader(backend, int(line), record_value(plan)) for backend in backends]
            try:
                print(json.dumps([await reader.arrival_s(int(line)) for reader in readers]), flush=True)
            except WrongResult as error:
                print(json.dumps(str(error)), flush=True)


def run_log_generator(connect: ConnectLog) -> None:
    """Run the workload that the command line names, or its readers, on the log that ``connect`` opens."""
    if are_readers := _AS_READERS in sys.argv:
        sys.argv.remove(_AS_READERS)
    endpoints, plan, _ = read_command_line(__doc__)
    if are_readers:
        asyncio.run(_serve_readers(connect, endpoints, plan))
    else:
        workload = {"append": Appends, "delivery": Deliveries, "catch_up": CatchUps}[plan.work](plan)
        asyncio.run(serve_workload(workload, plan, endpoints, connect))
