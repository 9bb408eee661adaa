"""Who has changed something about the cluster, and who was not let do it: three events that say nothing else.

What was done is told each time. What was not is told as seldom as everything that a stranger makes a node say
(``link_notes``), with how many more there were. What somebody tries again and again counts once a second: else telling
of it would take more of the node than all the rest.

Never: tell what a request holds.
"""

from __future__ import annotations

from typing import Any
from weakref import WeakSet

from replog.node.event_log import EventLog
from replog.node.interface.authorization import Caller


class Audit:
    """One node's."""

    def __init__(self, log: EventLog) -> None:
        self._log = log
        self.now_s = 0.0
        """Of the turn: no clock is read, so a recorded life tells the same when it is lived again."""
        self._readers: WeakSet[Caller] = WeakSet()
        self._refused: set[tuple[str | int, str]] = set()
        """Who was refused what in this second."""
        self._second = 0
        self.proposed_change: dict[str, Any] | None = None
        """The log fields of the membership change that this node proposed and has not seen chosen."""

    def on_asked(self, caller: Caller, what: str, reason: str, **facts: Any) -> None:
        """An administrator's call, which is carried out unless there is a ``reason`` not to."""
        if reason:
            self.on_refused(caller, what, reason)
        else:
            self._log.info("audit_done", who=caller.who, what=what, other=caller.link.peer_address, **facts)

    def on_change_proposed(self, caller: Caller, version: int) -> None:
        """Log who asked for a membership change, so that the record survives if this node crashes."""
        facts = {"who": caller.who, "what": "change_members", "other": caller.link.peer_address, "version": version}
        self.proposed_change = facts
        self._log.info("audit_proposed", **facts)

    def on_change_chosen(self) -> None:
        """Log the proposed membership change as done."""
        assert self.proposed_change is not None
        self._log.info("audit_done", **self.proposed_change)
        self.proposed_change = None

    def on_state_read(self, caller: Caller) -> None:
        """Told once a link: a state is read in many pieces."""
        if caller not in self._readers:
            self._readers.add(caller)
            self.on_asked(caller, "read_state", "")

    def on_refused(self, caller: Caller, what: str, reason: str) -> None:
        """Somebody lacks a role, is above his rate, or asks for what can't be done."""
        if (second := int(self.now_s)) != self._second:
            self._second = second
            self._refused.clear()
        if (refused := (caller.tenant, what)) in self._refused:
            return
        self._refused.add(refused)
        self._log.warning("audit_refused", who=caller.who, what=what, other=caller.link.peer_address, reason=reason)
