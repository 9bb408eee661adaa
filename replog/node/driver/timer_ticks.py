"""Make an idle leader advance log time when a timer is due.

Timers fire at the start of any batch whose log time has reached them, so a busy cluster needs nothing more. A leader
that has no slot in progress proposes a ``Tick``, an entry without any effect of its own. The decision uses only the
current state, so it needs no recovery after a failover, and an extra tick is harmless.
"""

from __future__ import annotations

import math
from typing import Final

import msgspec

from replog.apply.submission_format import Tick
from replog.paxos.replica import Replica

_TICK: Final = msgspec.msgpack.encode(Tick())
_MARGIN_S: Final = 0.0002
"""Added to the wait, so that rounding cannot wake the driver just before the timer is due."""


def propose_tick(replica: Replica, due_ms: int, now_s: float) -> float:
    """Propose a tick if this node is an idle leader and log time has reached ``due_ms``.

    A leader whose disk is full proposes none, because timers may write. They fire once it has space again.

    Returns:
        When the driver must run its next turn: ``now_s`` if a tick was proposed, and infinity if an event will
        prompt the next turn.
    """
    if not replica.is_idle_leader:
        return math.inf
    if (wait_s := replica.seconds_until(due_ms)) > 0:
        return now_s + wait_s + _MARGIN_S
    return now_s if replica.submit(_TICK) is None else math.inf
