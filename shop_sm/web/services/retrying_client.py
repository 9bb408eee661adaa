"""A shop client that retries, so that a replica or leader failure only delays a web request.

Every shop command carries its own ID, so a retry never applies a command twice.
"""

import math
from collections.abc import Awaitable, Callable, Sequence
from contextvars import ContextVar
from functools import partial

import anyio

from replog.errors import OutcomeUnknown, Overloaded, SessionExpired, Unavailable
from shop_sm import commands, queries
from shop_sm.answers import Answer, decode_answer
from shop_sm.client import Consistency, LogClient, decoded
from shop_sm.results import BatchDone, Result, SingleResult, decode_result, explained

PAUSE_S = 0.05
WITHIN_S = 10.0
"""The default timeout of a web request."""
_FOLLOW_UPS = (
    commands.PayOrder,
    commands.RecordPayment,
    commands.RefundOrder,
    commands.RefundLines,
    commands.ExpireOrders,
)
"""These record money that has moved, or free reserved stock, so they wait for their turn during an overload."""
SEARCHES_AT_ONCE = 2
"""A node runs four long queries for one connection. The other two places stay free for the reads of payments."""
_SEARCHES = (
    queries.OrdersQuery,
    queries.ProductSearchQuery,
    queries.LowStockQuery,
    queries.RefundsDueQuery,
    queries.ShelvesQuery,
)
"""The queries that can read far more records than they return."""
_is_after_change = ContextVar("is_after_change", default=False)


async def after_change[T](rest: Awaitable[T]) -> T:
    """Await the rest of a request that has already changed the shop, and so must not report that nothing was done.

    Its calls wait for their turn during an overload, and raise ``OutcomeUnknown`` instead of ``Unavailable``.
    """
    token = _is_after_change.set(True)
    try:
        return await rest
    finally:
        _is_after_change.reset(token)


async def _despite_overload[T](call: Callable[..., Awaitable[T]], payload: bytes, *, timeout: float) -> T:  # noqa: ASYNC109
    with anyio.move_on_after(timeout):
        return await call(payload, timeout=math.inf)  # a call without a deadline is never shed
    raise OutcomeUnknown("the cluster did not answer in time.")


class RetryingShop:
    """A shop client that retries commands and queries until their timeout.

    Args:
        log: An open replog client. The caller remains responsible for closing it.
    """

    def __init__(self, log: LogClient) -> None:
        self._log = log
        self._searches = anyio.Semaphore(SEARCHES_AT_ONCE)

    async def run(self, command: commands.SingleCommand | commands.Once, *, within_s: float) -> SingleResult:
        """Run a command.

        Raises ``Unavailable`` or ``Overloaded`` if it was not applied, or ``OutcomeUnknown`` if it may have been.
        """
        result = await self._run(command, within_s)
        assert not isinstance(result, BatchDone), "this is no batch"
        return result

    async def run_batch(self, batch: Sequence[commands.SingleCommand], *, within_s: float) -> list[SingleResult]:
        """Run commands in one log entry, so that a failure cannot apply only some. Raises the same errors as ``run``.

        Returns one result per command, or a single refusal if the batch is empty or too large.
        """
        result = await self._run(commands.Batch(list(batch)), within_s)
        return result.results if isinstance(result, BatchDone) else [result]

    async def _run(self, command: commands.Command, within_s: float) -> Result:
        payload = commands.encode_command(command)
        deadline_s = anyio.current_time() + within_s
        left_s = within_s
        is_unknown = _is_after_change.get()
        submit = self._log.submit
        while True:
            try:
                receipt = await submit(payload, timeout=left_s)
                return explained(command, decoded(decode_result, receipt.reply))
            except OutcomeUnknown, SessionExpired:
                is_unknown = True
                if anyio.current_time() + PAUSE_S >= deadline_s:
                    raise
            except (Unavailable, Overloaded) as error:
                if isinstance(error, Overloaded):
                    if not (is_unknown or isinstance(command, _FOLLOW_UPS)):
                        raise  # a retry would add to the overload
                    submit = partial(_despite_overload, self._log.submit)
                if anyio.current_time() + PAUSE_S >= deadline_s:
                    if is_unknown:  # an earlier attempt may have been applied
                        raise OutcomeUnknown(str(error)) from None
                    raise
            await anyio.sleep(PAUSE_S)
            left_s = max(deadline_s - anyio.current_time(), 0.001)

    async def ask(self, query: queries.Query, *, within_s: float, consistency: Consistency = "linearizable") -> Answer:
        """Run a query and return its decoded answer. A search waits for its turn. Raises ``Unavailable`` on timeout."""
        if not isinstance(query, _SEARCHES):
            return await self._ask(query, within_s, consistency)
        with anyio.move_on_after(within_s) as waiting:
            await self._searches.acquire()
        if waiting.cancelled_caught:
            raise Unavailable("too many searches are running.")
        try:
            return await self._ask(query, max(waiting.deadline - anyio.current_time(), 0.001), consistency)
        finally:
            self._searches.release()

    async def _ask(self, query: queries.Query, within_s: float, consistency: Consistency) -> Answer:
        send = partial(self._log.query, consistency=consistency)
        if _is_after_change.get():
            send = partial(_despite_overload, send)
        answer = await send(queries.encode_query(query), timeout=within_s)
        return decoded(decode_answer, answer)
