"""The worker's side of a ``Queue``: the iterator over jobs, and the block in which one job runs."""

from __future__ import annotations

import secrets
import traceback
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    contextmanager,
    suppress,
)
from functools import partial
from types import TracebackType
from typing import Any, Final, Generic, NoReturn, Self

import anyio
from typing_extensions import TypeVar

from replog.errors import ReplogError
from replog.process.logger import Logger

from .leases import LeaseLost, Link, Renewal, RoundTrips

T = TypeVar("T", default=Any)

log = Logger(__name__)

ERROR_LENGTH_MAX: Final = 1000


class Deliveries(Generic[T]):
    """An endless iterator, async or blocking, over the jobs that one worker takes."""

    def __init__(self, queue: Any, link: Link) -> None:
        self._queue, self._link = queue, link

    def __aiter__(self) -> Self:
        self._link.expect(is_blocking=False)
        return self

    def __iter__(self) -> Self:
        self._link.expect(is_blocking=True)
        return self

    def __next__(self) -> Delivery[T]:
        request = _JobRequest(self._queue, self._link)
        try:
            return self._link.block_on(request.wait())
        except BaseException:
            # This thread waits for the withdrawal, because Ctrl-C closes the client next.
            with suppress(ReplogError):
                self._link.block_on(request.withdraw())
            raise

    async def __anext__(self) -> Delivery[T]:
        request = _JobRequest(self._queue, self._link)
        try:
            return await request.wait()
        except BaseException:
            await request.withdraw()
            raise


class _JobRequest(Generic[T]):
    """A worker's request for one job. Its id lets the worker give back a job whose id it never received."""

    def __init__(self, queue: Any, link: Link) -> None:
        self._queue, self._link, self._taker = queue, link, secrets.token_hex(8)
        self._may_have_job = False

    async def wait(self) -> Delivery[T]:
        """Take a job, as soon as one is ready."""
        queue, link, lease_s = self._queue, self._link, self._queue._lease.total_seconds()
        round_trips = RoundTrips("lease", lease_s)

        async def take() -> tuple[float, Any]:
            return anyio.current_time(), await link.client.call(queue.take, self._taker)

        while True:
            self._may_have_job = True
            sent_s, job = await link.retry(take)
            if job is None:
                self._may_have_job = False
                await link.wait_for(queue._counts.only("ready"), bool)
                continue
            if round_trips.check(sent_s):
                extend = partial(link.client.call, queue.extend, job.id, job.attempt)
                return Delivery(queue, link, job, Renewal(link, extend, lease_s, sent_s), self.withdraw)

    async def withdraw(self) -> None:
        """Give back the job, if any. A client's commands run in order, so this follows a ``take`` in flight."""
        if self._may_have_job:
            await self._link.give_back(partial(self._link.client.call, self._queue.withdraw, self._taker))


class Delivery(Generic[T]):
    """One attempt at a job, used as a context manager that renews the job's lease.

    - If the block finishes, the job is acknowledged.
    - If it raises an ``Exception``, the exception is logged and suppressed, and the job is retried after its backoff.
    - If it is cancelled or interrupted, the job becomes ready again at once.
    - If the lease is lost, an async block is cancelled; a blocking block runs on and can test ``is_lost``.

    The lease is renewed only inside the block. If it has ended before, entering raises ``LeaseLost``.

    Attributes:
        id: The job's id, which is the same in every attempt.
        value: What was pushed.
        attempt: The number of this attempt, from 1.
    """

    def __init__(
        self,
        queue: Any,
        link: Link,
        job: Any,
        renewal: Renewal,
        withdraw: Callable[[], Coroutine[Any, Any, None]],
    ) -> None:
        self.id: int = job.id
        self.value: T = job.value
        self.attempt: int = job.attempt
        self._queue, self._link, self._renewal = queue, link, renewal
        self._withdraw, self._is_used = withdraw, False
        self._async_block: AbstractAsyncContextManager[None]
        self._block: AbstractContextManager[None]

    @property
    def is_lost(self) -> bool:
        """Whether the lease has ended, so that another worker may have the job."""
        return self._renewal.is_lost

    async def __aenter__(self) -> Self:
        self._begin(is_blocking=False)
        if self.is_lost:
            await self._refuse()
        self._async_block = self._worked_on_async()
        await self._async_block.__aenter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool:
        return bool(await self._async_block.__aexit__(kind, error, traceback))

    def __enter__(self) -> Self:
        self._begin(is_blocking=True)
        if self.is_lost:
            self._link.block_on(self._refuse())
        self._block = self._worked_on()
        self._block.__enter__()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool:
        return bool(self._block.__exit__(kind, error, traceback))

    def _begin(self, *, is_blocking: bool) -> None:
        self._link.expect(is_blocking=is_blocking)
        if self._is_used:
            raise RuntimeError("a job can be entered only once; take the next one from jobs()")
        self._is_used = True

    async def _refuse(self) -> NoReturn:
        """Give back a job that was never started, and raise ``LeaseLost``."""
        await self._withdraw()
        raise LeaseLost(
            f"the lease on job {self.id} ended before its block was entered; take a job only when it can start"
        )

    @asynccontextmanager
    async def _worked_on_async(self) -> AsyncIterator[None]:
        is_finished, failure = False, None
        try:
            async with self._renewal.cancelling():
                yield
                is_finished = True
        except Exception as error:
            failure = error
        finally:
            await self._report(is_finished, failure)

    @contextmanager
    def _worked_on(self) -> Iterator[None]:
        is_finished, failure = False, None
        try:
            with self._renewal.in_background():
                yield
                is_finished = True
        except Exception as error:
            failure = error
        finally:
            with suppress(ReplogError):
                self._link.block_on(self._report(is_finished, failure))

    async def _report(self, is_finished: bool, failure: Exception | None) -> None:
        """Tell the queue how the attempt ended. If that fails, the lease expires and the job runs again."""
        queue, link = self._queue, self._link
        if failure is not None:
            log.warning("job_failed", job=self.id, attempt=self.attempt, exc_info=failure)
            text = traceback.format_exception_only(failure)[0].strip()[:ERROR_LENGTH_MAX]
            report = partial(
                link.client.call, queue.fail, self.id, self.attempt, text.encode(errors="replace").decode()
            )
        else:
            report = partial(link.client.call, queue.ack if is_finished else queue.release, self.id, self.attempt)
        if not await link.give_back(report) and is_finished:
            with anyio.CancelScope(deadline=self._renewal.deadline_s), suppress(ReplogError):
                await link.retry(report)
