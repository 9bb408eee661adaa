"""When a command runs: log time, what is due next, and the next event's number.

Read once ahead of a command and handed to what it calls, because all of it is needed by every command and each read of
the state counts; written behind the command if it changed.
"""

from __future__ import annotations

import msgspec

from replog.state_machine import State, StateView
from shop_sm.limits import EVENTS_KEPT, LOG_TIME_MS_MAX

from . import keys
from .records import Event, encode


class Moment(msgspec.Struct, gc=False):
    """What every command needs to know.

    Parameters
    ----------
    next_due: no order that waits for its payment is due before.
    next_event: 0 in a shop that nobody listens to: it writes no events.
    next_forgotten: no kept reply is to be forgotten before; empty: nobody has looked.
    """

    now_ms: int
    next_due: bytes
    next_event: int
    next_forgotten: bytes
    stored: bytes

    def keep(self, state: State) -> None:
        """Writes what changed."""
        value = self.next_due
        if self.next_event or self.next_forgotten:
            value += self.next_event.to_bytes(keys.DUE_BYTES, "big") + self.next_forgotten
        if value != self.stored:
            state.put(keys.MOMENT, value)

    def tell(self, state: State, kind: str, subject: str, customer: str = "") -> None:
        """Writes an event in the same command as the change, and forgets the one that is too old with it."""
        number = self.next_event
        if number:
            state.put(keys.event(number), encode(Event(kind, subject, customer, self.now_ms)))
            if number > EVENTS_KEPT:
                state.delete(keys.event(number - EVENTS_KEPT))
            self.next_event = number + 1


def moment_of(state: StateView, time_ms: int) -> Moment:
    """Log time, held in the range that keys can order."""
    stored = state.get(keys.MOMENT) or keys.NEVER_DUE
    size = keys.DUE_BYTES
    return Moment(
        min(max(time_ms, 0), LOG_TIME_MS_MAX),
        stored[:size],
        int.from_bytes(stored[size : 2 * size], "big"),
        stored[2 * size :],
        stored,
    )
