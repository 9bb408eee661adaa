"""How long a node that is dialled has to answer: longer once none of them was reached and some were late, since the
way may be slow. And whether another cluster has taken the place of the one that is looked for.

Never: choose whom to dial.
"""

from __future__ import annotations

from typing import Protocol

import anyio

from replog.errors import ClusterReplaced
from replog.net.dial import OtherCluster
from replog.net.link import Link
from replog.wire.codec import Welcome

from .core.endpoints import Endpoints
from .io_loop import DIAL_ERRORS

LONGER_TIMES_MAX = 4
"""How many times the ordinary time a node is given at most: one that is gone costs as much."""


class TimedDial(Protocol):
    """``wire.dialing.dial`` with all but these."""

    async def __call__(self, address: str, cluster: bytes, *, timeout_s: float) -> tuple[Link, Welcome]: ...


class Dialer:
    """Dials for one client; called as ``wire.dialing.Dial`` says.

    Raises ``ClusterReplaced`` once the same other cluster answers at every address: one node alone may be mistaken.

    Parameters
    ----------
    timeout_s: the ordinary time.
    """

    def __init__(self, endpoints: Endpoints, timeout_s: float, dial: TimedDial) -> None:
        self._endpoints = endpoints
        self._timeout_s = timeout_s
        self._dial = dial
        self._times = 1
        self._failed: dict[str, bytes] = {}
        """Who could not be reached since anybody was; with the other cluster that answers there, or empty."""
        self._is_any_late = False
        """One of them was not in time."""

    async def __call__(self, address: str, cluster: bytes) -> tuple[Link, Welcome]:
        began_s = anyio.current_time()
        try:
            found = await self._dial(address, cluster, timeout_s=self._times * self._timeout_s)
        except DIAL_ERRORS as error:
            self._failed[address] = error.cluster if isinstance(error, OtherCluster) else b""
            found_there = {self._failed.get(known) for known in self._endpoints.addresses}
            if isinstance(error, OtherCluster) and found_there == {error.cluster}:
                raise ClusterReplaced(str(error), cluster=error.cluster) from error
            self._is_any_late |= isinstance(error, TimeoutError)
            if self._is_any_late and None not in found_there:
                self._times = min(2 * self._times, LONGER_TIMES_MAX)
                self._begin_anew()
            raise
        self._begin_anew()
        if anyio.current_time() < began_s + self._timeout_s:
            self._times = 1
        return found

    def _begin_anew(self) -> None:
        self._failed.clear()
        self._is_any_late = False
