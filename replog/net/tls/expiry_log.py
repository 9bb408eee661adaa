"""Logs a daily warning for each certificate whose renewal is overdue. Nodes, clients and the gateway all use it.

A node closes a client's connection within 30 s after its certificate expires. It skips that if its own certificate has
expired, or expires within 90 s, so that a forgotten renewal does not stop everything. The nodes log an overdue client
until 5 minutes after its renewal, and miss intermediates that only the client has.
"""

import math
import time
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Final, Protocol

from .chain import Chain

_DAY_S: Final = 86_400


class WarningLog(Protocol):
    def warning(self, event: str, **facts: object) -> object: ...


class ExpiryLog:
    """Limits ``certificate_expires`` to one line a day for each holder and certificate. Any thread may use it.

    Args:
        clock: Returns monotonic seconds.
    """

    def __init__(self, log: WarningLog, clock: Callable[[], float] = time.monotonic) -> None:
        self._log = log
        self._clock = clock
        self._quiet_until_s: dict[tuple[str, datetime], float] = {}
        """When the next warning is due, by a certificate's holder and expiry time."""

    def warn_if_overdue(self, holder: str, chain: Chain, **facts: str) -> None:
        """Log the overdue certificate of ``chain`` with the further ``facts``, unless it was logged within a day."""
        now = datetime.now(UTC)
        now_s = self._clock()
        link = chain.overdue(now)
        if link is None or now_s < self._quiet_until_s.get((holder, link.valid_until), -math.inf):
            return
        kept = {key: until_s for key, until_s in self._quiet_until_s.copy().items() if now_s < until_s}
        self._quiet_until_s = kept | {(holder, link.valid_until): now_s + _DAY_S}
        self._log.warning(
            "certificate_expires",
            holder=holder,
            days_left=(link.valid_until - now).days,
            valid_until=link.valid_until.isoformat(),
            which=chain.describe(link),
            **facts,
        )
