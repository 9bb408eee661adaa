"""``Window``: runs the requests of a bulk transfer several at a time, under trio or asyncio."""

from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import Future
from typing import Final

import anyio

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
        calls: deque[tuple[anyio.Event, Future[Result]]] = deque()
        unstarted: deque[tuple[Item, int, anyio.Event, Future[Result]]] = deque()

        async def ask() -> None:
            item, pieces, ended, result = unstarted.popleft()  # trio starts tasks in any order
            try:
                result.set_result(await self.timed(pieces, call(item)))
            except Exception as error:
                result.set_exception(error)
            ended.set()

        async def take_oldest() -> None:
            ended, result = calls.popleft()
            await ended.wait()
            take(result.result())

        try:
            async with anyio.create_task_group() as tasks:
                for item in items:
                    if self.width == 1 and not calls:
                        take(await self.timed(1, call(item)))
                        continue
                    calls.append((anyio.Event(), Future()))
                    unstarted.append((item, sum(not ended.is_set() for ended, _ in calls), *calls[-1]))
                    tasks.start_soon(ask)
                    while len(calls) >= self.width:
                        await take_oldest()
                while calls:
                    await take_oldest()
            return
        except BaseExceptionGroup as group:
            failure = next(leaves(group))
        raise failure
