"""Clients that read the log as it grows: each is sent a bounded piece of what it lacks, as far as it gave credit.

A node that is cut off from its peers still answers pings, and its log stands still while the cluster's goes on. So who
has all that is here is told to look elsewhere, once nobody has led for long.

Never: give a slot that is not applied here.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from typing import Any, Protocol, TypeVar

import attrs

from replog.apply.metadata import Restored
from replog.node.interface.authorization import Caller
from replog.node.interface.client_link import ClientLink, NodePosition
from replog.paxos.ballot import Slot
from replog.paxos.messages import AcceptedSlot
from replog.wire.client_messages import REPLACED, Entries, Follow, LogEntry, NodeMessage, NotLeader, RequestRefused

from .fair_queue import TURN_COST, FairQueue

_T = TypeVar("_T")

FOLLOW_PIECE_SLOTS = 64
FOLLOW_PIECE_BYTES = 512 * 1024
FED_A_TURN_BYTES = 2**20
"""What is read has still to be encoded and encrypted, for which the turn's clock comes too late."""
LEADERLESS_S_MAX = 2.0
"""An election is over by then: who waits longer for a leader may be the only one without."""

ReadLog = Callable[[Slot, Slot, int, int], list[AcceptedSlot]]


class Speaker(Protocol):
    """Whoever speaks to clients; see ``clients``."""

    def say(self, link: ClientLink, message: NodeMessage, weight_bytes: int = 0) -> None: ...

    def attempt(self, link: ClientLink, serve: Callable[..., _T], *arguments: Any) -> _T | None: ...


@attrs.define(eq=False)
class _Subscription:
    """A client that reads the log as it grows."""

    tenant: Hashable
    next_slot: Slot
    credit: int
    genesis: bytes = b""
    """What it was told of how this log began: another one may have begun under the same name."""
    is_due: bool = False
    is_sent_away: bool = False


class Subscriptions:
    """All followers of one node's log."""

    def __init__(self, position: NodePosition, speaker: Speaker) -> None:
        self._position = position
        self._speaker = speaker
        self._following: dict[ClientLink, _Subscription] = {}
        self._behind: dict[ClientLink, _Subscription] = {}
        """Those that may lack something: everybody when more has been applied, and whoever gives credit."""
        self._looked_through = Slot(0)
        self._due: FairQueue[ClientLink] = FairQueue()
        """Those that can be sent something, once each."""
        self._leaderless_since_s: float | None = None
        """When a leader was last known, since somebody follows."""
        self.are_any = False

    def forget(self, link: ClientLink) -> None:
        self._following.pop(link, None)
        self._behind.pop(link, None)
        if not self._following:
            self.are_any, self._leaderless_since_s = False, None

    def follow(self, caller: Caller, message: Follow, credit_max: int) -> None:
        """Begin to follow, or raise the credit of one who does."""
        following = self._following.get(caller.link)
        if following is None:
            first, credit = Slot(max(1, message.from_slot)), min(message.credit, credit_max)
            following = self._following[caller.link] = _Subscription(caller.tenant, first, credit)
            self.are_any = True
        else:
            following.credit = min(following.credit + message.credit, credit_max)
        self._behind[caller.link] = following

    def feed(self, read_log: ReadLog, is_over: Callable[[], bool]) -> bool:
        """Send followers a bounded piece each of what they lack, by name in turn and until it ``is_over``.

        Returns whether somebody could take more at once.
        """
        due = self._due
        if self._looked_through != self._position.applied_through:
            self._looked_through, self._behind = self._position.applied_through, dict(self._following)
        if not (self._behind or due.count):
            return False
        for link, following in list(self._behind.items()):
            if following.genesis != self._position.genesis:
                following.genesis = self._position.genesis
                self._speaker.say(link, Entries([], genesis=following.genesis))
            if following.next_slot > self._last(following):
                del self._behind[link]
            elif not (following.is_due or link.unsent_bytes):
                following.is_due = True
                due.put(following.tenant, link, TURN_COST)
        is_more, fed_bytes = False, 0
        while due.count and fed_bytes < FED_A_TURN_BYTES:
            link = due.take()
            if (fed := self._following.get(link)) is None:
                continue  # it has gone
            fed.is_due = False
            if piece_bytes := self._speaker.attempt(link, self._feed, link, fed, read_log):
                fed_bytes += piece_bytes
                is_more = is_more or self._lacks(link, fed)
            if is_over():
                break
        return is_more or due.count > 0

    def send_away(self, now_s: float) -> None:
        """Tell those who lack nothing that is here, where nobody has led for long."""
        if self._leaderless_since_s is None or self._position.leader_address()[0]:
            self._leaderless_since_s = now_s
        if now_s < self._leaderless_since_s + LEADERLESS_S_MAX:
            return
        for link, following in self._following.items():
            if not following.is_sent_away and following.next_slot > self._position.applied_through:
                following.is_sent_away = True
                self._speaker.say(link, NotLeader(*self._position.leader_address()))

    def _last(self, following: _Subscription) -> Slot:
        """What it may be sent at the moment ends here."""
        return Slot(min(self._position.applied_through, following.next_slot + following.credit - 1))

    def _lacks(self, link: ClientLink, following: _Subscription) -> bool:
        return following.next_slot <= self._last(following) and not link.unsent_bytes

    def _feed(self, link: ClientLink, following: _Subscription, read_log: ReadLog) -> int:
        """Returns how many bytes of the log were sent."""
        last = self._last(following)
        if following.next_slot > last or link.unsent_bytes:
            return 0
        gone_through = self._position.gone_through(following.next_slot)
        if following.next_slot <= gone_through:
            why = _replaced(following.next_slot, self._position.restored)
            self._speaker.say(link, RequestRefused(0, REPLACED, why) if why else Entries([], gone_through))
            following.credit = 0
            return 0
        records = read_log(following.next_slot, last, FOLLOW_PIECE_SLOTS, FOLLOW_PIECE_BYTES)
        if not records:
            return 0
        entries = [LogEntry(record.slot, record.value) for record in records]
        piece_bytes = sum(len(entry.value) for entry in entries)
        self._speaker.say(link, Entries(entries), piece_bytes)
        following.credit -= len(records)
        following.next_slot = Slot(records[-1].slot + 1)
        return piece_bytes


def _replaced(slot: Slot, restored: Restored | None) -> str:
    """Empty, or why the state does not have what came before ``slot``: that was done in the life before this one, after
    the state was saved."""
    if restored is None or not restored.slot + 1 < slot <= restored.position:
        return ""
    return (
        f"slot {slot:,} isn't here: this cluster was restored from what another one had at slot {restored.slot:,}, and "
        f"goes on above slot {restored.position:,}. What the other one did later is gone, so whatever was made of its "
        "log has to be made anew"
    )
