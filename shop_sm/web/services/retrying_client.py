"""The shop as a request sees it: a replica or the leader may die meanwhile, and the request only takes longer.

Every command of the shop carries an id of its own, so whatever became of an attempt, the next one can't do it twice.
"""

from __future__ import annotations

import time
from collections.abc import Sequence

import anyio

from replog.errors import OutcomeUnknown, Overloaded, SessionExpired, Unavailable
from shop_sm import commands, queries
from shop_sm.answers import Answer, decode_answer
from shop_sm.client import Consistency, LogClient, decoded
from shop_sm.results import BatchDone, Result, SingleResult, decode_result

PAUSE_S = 0.05
WITHIN_S = 10.0
"""How long a request has, unless it says otherwise."""


class PatientShop:
    """Commands and queries that are tried until their time is over.

    Parameters
    ----------
    log: an open client of the log; it stays the caller's.
    """

    def __init__(self, log: LogClient) -> None:
        self._log = log

    async def run(self, command: commands.SingleCommand | commands.Once, *, within_s: float) -> SingleResult:
        """Raises ``Unavailable`` if it was surely not done, ``OutcomeUnknown`` if it may have been."""
        result = await self._run(command, within_s)
        assert not isinstance(result, BatchDone), "this is no batch"
        return result

    async def run_batch(self, batch: Sequence[commands.SingleCommand], *, within_s: float) -> list[SingleResult]:
        """All in one place of the log, so that none is left half done; raises as ``run``.

        One result each; of a batch of a size that is not taken one refusal.
        """
        result = await self._run(commands.Batch(list(batch)), within_s)
        return result.results if isinstance(result, BatchDone) else [result]

    async def _run(self, command: commands.Command, within_s: float) -> Result:
        payload = commands.encode_command(command)
        deadline_s, left_s = time.monotonic() + within_s, within_s
        is_unknown = False
        while True:
            try:
                receipt = await self._log.submit(payload, timeout=left_s)
                return decoded(decode_result, receipt.reply)
            except (OutcomeUnknown, SessionExpired):
                is_unknown = True
                if time.monotonic() + PAUSE_S >= deadline_s:
                    raise
            except (Unavailable, Overloaded) as error:
                if time.monotonic() + PAUSE_S >= deadline_s:
                    if is_unknown:  # of an attempt before
                        raise OutcomeUnknown(str(error)) from None
                    raise
            await anyio.sleep(PAUSE_S)
            left_s = max(deadline_s - time.monotonic(), 0.001)

    async def ask(self, query: queries.Query, *, within_s: float, consistency: Consistency = "linearizable") -> Answer:
        """Any query by value. Raises ``Unavailable``."""
        answer = await self._log.query(queries.encode_query(query), consistency=consistency, timeout=within_s)
        return decoded(decode_answer, answer)
