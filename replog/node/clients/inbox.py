"""What clients have sent and nobody has looked at yet: each client's in its order, and everybody in his turn.

So neither a frame that takes long nor thousands of them, over however many links, hold up anybody but whoever sent
them. All of it counts as kept for him (``shares``), whatever it is: an unread ping takes memory, too.

Never: let one client's events overtake one another.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable

from replog.node.interface.events import ClientClosed, ClientMessages, ClientOpened
from replog.wire.client_messages import ChangeMembersRequest, ClientMessage, Query, Submit

from .fair_queue import FairQueue
from .quotas import MemoryQuota
from .reads import size_of_requests

ClientEvent = ClientOpened | ClientMessages | ClientClosed
_Waiting = tuple[ClientEvent, Hashable, int]
"""With whose it is, and what is kept for it."""

_PIECE_MESSAGES = 256
"""So many are looked at before it is another one's turn."""
_MESSAGE_COST = 256
"""Of what a message costs beside its bytes; see ``turns``."""
_MEMBER_BYTES = 512
"""About what a member takes that is described."""


class ClientInbox:
    """See the top of the module; ``kept`` counts what waits."""

    def __init__(self, kept: MemoryQuota) -> None:
        self._kept = kept
        self.waiting: FairQueue[_Waiting] = FairQueue()
        """Not to be changed from outside."""
        self.tenants: dict[int, Hashable] = {}
        """Whose share each link takes from (``access.Caller``); not to be changed from outside."""

    def put(self, event: ClientEvent) -> None:
        """Behind all that the same one has sent."""
        if type(event) is not ClientMessages:
            if type(event) is ClientOpened:
                self.tenants[event.client] = event.name or event.client
            tenant = self.tenants.get(event.client, event.client)
            self.waiting.put(tenant, (event, tenant, 0), _MESSAGE_COST)
        elif len(event.messages) <= _PIECE_MESSAGES:
            self._put(event, self.waiting.put)
        else:
            for first in range(0, len(event.messages), _PIECE_MESSAGES):
                piece = event.messages[first : first + _PIECE_MESSAGES]
                self._put(ClientMessages(event.client, piece), self.waiting.put)

    def put_back(self, rest: ClientMessages) -> None:
        """What a turn had no time for: before all that its client has sent since, behind the others."""
        self._put(rest, self.waiting.put_back)

    def _put(self, event: ClientMessages, put: Callable[[Hashable, _Waiting, int], None]) -> None:
        cost = weight = 0
        weight_min = self._kept.weight_min
        for message in event.messages:
            carried = len(message.submission) if type(message) is Submit else _size(message)
            cost += carried + _MESSAGE_COST
            weight += carried if carried > weight_min else weight_min
        tenant = self.tenants.get(event.client, event.client)
        self._kept.add(tenant, weight)
        put(tenant, (event, tenant, weight), cost)

    def take(self) -> ClientEvent:
        """The next one's first; there must be one."""
        event, tenant, weight = self.waiting.take()
        if weight:
            self._kept.add(tenant, -weight)
        elif type(event) is ClientClosed:
            self.tenants.pop(event.client, None)
        return event


def _size(message: ClientMessage) -> int:
    """What it carries, and what holds that."""
    if type(message) is Query:
        return size_of_requests(message)
    return _MEMBER_BYTES * len(message.described) if type(message) is ChangeMembersRequest else 0
