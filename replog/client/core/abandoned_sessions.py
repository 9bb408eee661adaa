"""Sessions that this client has left though something of them may be done yet.

Whoever got no answer to a command asks whether it was done. "Not done" stays true only if it can't be done any more,
and where a client stops sending a command, the log alone can say so: a session that it has ended runs nothing. So each
is closed, as often as it takes, and linearizable reads wait until the log has said that it is gone.

Never: take a refusal for a proof; an earlier leader may have what this one refuses.
"""

from __future__ import annotations

import math

import msgspec

from replog.apply.outcomes import SubmissionRefused
from replog.wire.client_messages import Submit

from .queues import Place
from .retry import Retry
from .session_identity import Identity


class AbandonedSessions:
    """The sessions, oldest first, and when they are closed again; ``retry``: of their own, so that one which no node
    closes is in the way of no command."""

    __slots__ = ("_closings", "_first", "_foreign", "_is_asked", "_retry")

    def __init__(self, retry: Retry) -> None:
        self._retry = retry
        self._closings: dict[int, Submit] = {}
        self._first: dict[int, Place] = {}
        self._is_asked = False
        """The connected node has been sent all of them, and has refused none."""
        self._foreign: set[int] = set()
        """Those that it takes for somebody else's: they were opened under a name that this client has no more."""

    @property
    def first(self) -> Place | None:
        """The first command of which nobody can say whether it will be done; None: there is none."""
        return next(iter(self._first.values()), None)

    @property
    def is_barred(self) -> bool:
        """Whether this client can't end the oldest one, as long as it has the name that it has."""
        return bool(self._foreign) and next(iter(self._first), 0) in self._foreign

    @property
    def deadline_s(self) -> float:
        """When there will be something to send although nothing happens before; infinite if never."""
        return self._retry.at_s if self._closings else math.inf

    def add(self, identity: Identity, first: Place) -> None:
        """Leave a session of which everything from ``first`` on may be done yet."""
        closing = identity.closing()  # a refusal names the session that the message does
        self._closings[identity.number] = msgspec.structs.replace(closing, session=identity.number)
        self._first[identity.number] = first
        self._is_asked = False

    def take(self, now_s: float) -> list[Submit]:
        """What may be sent now."""
        if self._is_asked or not self._closings or not self._retry.may_send(now_s):
            return []
        self._is_asked = True
        return list(self._closings.values())

    def on_connected(self) -> None:
        """Another link: its node has been sent nothing, and the pause was another one's."""
        self._is_asked, self._retry.at_s = False, math.inf
        self._foreign.clear()

    def on_refused(self, now_s: float, refusal: SubmissionRefused | None = None) -> None:
        """The node did not take them, or does not lead."""
        if refusal is not None and refusal.code == "not_yours":
            self._foreign.add(refusal.session)
        if self._closings:
            self._is_asked = False
            self._retry.pause(now_s)

    def on_gone(self, number: int) -> None:
        """The log has ended this session: what it has not run of it is never done."""
        if self._closings.pop(number, None) is not None:
            del self._first[number]
            self._retry.succeed()
