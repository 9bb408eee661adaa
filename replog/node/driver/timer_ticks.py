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
from replog.node.clients.position import NodePosition
from replog.node.deploys.reply_verifier import ReplyVerifier
from replog.paxos.replica import Replica

_TICK: Final = msgspec.msgpack.encode(Tick())
_MARGIN_S: Final = 0.0002
"""Added to the wait, so that rounding cannot wake the driver just before the timer is due."""


class TimerTicks:
    """Proposes a tick when this node is an idle leader and log time has reached the next timer.

    A leader proposes none while its disk is full, because timers may write, or while a deploy has paused it.
    """

    due_s = -math.inf

    def __init__(self, replica: Replica, position: NodePosition, verifier: ReplyVerifier) -> None:
        self._replica, self._position, self._verifier = replica, position, verifier
        self.deadline_s = math.inf

    def step(self, now_s: float) -> bool:
        """Propose a tick if one is due, and return whether it was proposed."""
        replica, due_ms = self._replica, self._position.applier.next_timer_ms
        self.deadline_s = math.inf
        if due_ms is None or self._verifier.is_paused or not replica.is_idle_leader:
            return False
        if (wait_s := replica.seconds_until(due_ms)) > 0:
            self.deadline_s = now_s + wait_s + _MARGIN_S
            return False
        return replica.submit(_TICK) is None
