"""``Window``: runs the requests of a bulk transfer several at a time, under trio or asyncio."""

from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import Future
from typing import Final

import anyio
import attrs
from anyio.abc import TaskGroup

from replog.errors import leaves
from replog.wire.flow_control import FlowControl

_FAR_S: Final = 0.02
_FIRST_BYTES: Final = 2**17


class Window(FlowControl):
    """The ``FlowControl`` of one transfer, with the event loop's clock and tasks."""

    async def measure[Result](self, request: Awaitable[Result]) -> Result:
        """Await a small request that goes the same way as the pieces, and take its time as the round trip."""
        began_s = anyio.current_time()
        result = await request
        self.round_trip_s = anyio.current_time() - began_s
        return result

    @property
    def is_distant(self) -> bool:
        return self.round_trip_s > _FAR_S

    def widen_for(self, first_bytes: int) -> None:
        """Keep several small pieces of a distant transfer in flight from the start, and through TCP's slow start."""
        if self.is_distant:
            self._width_min = _FIRST_BYTES // max(1, first_bytes)
            self._resize(max(self.width, self._width_min))

    async def timed[Result](self, pieces: int, request: Awaitable[Result]) -> Result:
        """Await a request, such as a ``submit_many`` of several pieces, and pass its time to ``on_answered``."""
        began_s = anyio.current_time()
        result = await request
        self.on_answered(pieces, anyio.current_time() - began_s)
        return result

    async def run[Item, Result](
        self, call: Callable[[Item], Awaitable[Result]], items: Iterable[Item], take: Callable[[Result], object]
    ) -> None:
        """Do ``take(await call(item))`` for each item in order, but start the calls of later items early.

        The calls may reach the node in any order. A call's exception is raised in its turn, and cancels the later
        calls. No task outlives this method.
        """
        calls = _CallQueue(self, call)
        try:
            async with anyio.create_task_group() as tasks:
                for item in items:
                    if self.width == 1 and not calls:
                        take(await self.timed(1, call(item)))
                        continue
                    calls.start(tasks, item)
                    while len(calls) >= self.width:
                        take(await calls.take_oldest())
                while calls:
                    take(await calls.take_oldest())
            return
        except BaseExceptionGroup as group:
            failure = next(leaves(group))
        raise failure


@attrs.frozen
class _Call[Item, Result]:
    """One call of ``Window.run``. ``pieces`` counts it and the calls that were in flight when it was started."""

    item: Item
    pieces: int
    ended: anyio.Event = attrs.field(factory=anyio.Event)
    result: Future[Result] = attrs.field(factory=Future)


class _CallQueue[Item, Result]:
    """The calls of one ``Window.run`` whose results have not been taken, oldest first."""

    def __init__(self, window: Window, call: Callable[[Item], Awaitable[Result]]) -> None:
        self._window = window
        self._call = call
        self._calls: deque[_Call[Item, Result]] = deque()
        self._unstarted: deque[_Call[Item, Result]] = deque()
        """The calls that no task runs yet. Each task takes the oldest, because trio starts tasks in any order."""

    def __len__(self) -> int:
        return len(self._calls)

    def start(self, tasks: TaskGroup, item: Item) -> None:
        in_flight = sum(not earlier.ended.is_set() for earlier in self._calls)
        call: _Call[Item, Result] = _Call(item, in_flight + 1)
        self._calls.append(call)
        self._unstarted.append(call)
        tasks.start_soon(self._run_next)

    async def _run_next(self) -> None:
        call = self._unstarted.popleft()
        try:
            call.result.set_result(await self._window.timed(call.pieces, self._call(call.item)))
        except Exception as error:
            call.result.set_exception(error)
        call.ended.set()

    async def take_oldest(self) -> Result:
        """Wait for the oldest call, and return its result or raise its exception."""
        call = self._calls.popleft()
        await call.ended.wait()
        return call.result.result()
