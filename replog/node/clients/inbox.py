"""Queue unprocessed client events, in order for each client and fairly between tenants.

A large frame or a flood of frames, over any number of connections, delays only the tenant that sent it. Every queued
message counts against that tenant's memory quota, even a ping.

Fairness matters only under a backlog. Until there is one, a few small submissions wait in a plain FIFO queue instead.
They are older than everything in the fair queue, so serving them first keeps each client's order.
"""

from collections import deque
from collections.abc import Callable, Hashable

from replog.node.interface.events import ClientClosed, ClientMessages, ClientOpened
from replog.wire.client_messages import ChangeMembersRequest, ClientMessage, Query, QueryCancel, Submit

from .fair_queue import FairQueue
from .quotas import MemoryQuota
from .reads import size_of_requests

type ClientEvent = ClientOpened | ClientMessages | ClientClosed
type _Waiting = tuple[ClientEvent, Hashable, int]
"""An event, its tenant and the bytes charged to the tenant's quota."""

_PIECE_MESSAGES = 256
"""The number of messages from one frame that are handled before another tenant is served."""
_MESSAGE_COST = 256
"""The fixed scheduling cost of a message, in addition to its bytes; see ``fair_queue``."""
_FIFO_FRAMES_MAX = 32
_FIFO_WEIGHT_DIVISOR = 4096
"""A submission is small if its weight is at most the memory quota divided by this: 16 KiB by default."""
_ID_BYTES = 40
"""The approximate memory size of an integer in a list."""
_MEMBER_BYTES = 512
"""The approximate memory size of one member in a membership change request."""


class ClientInbox:
    """The queue of unprocessed client events. ``quota`` tracks their memory use."""

    def __init__(self, quota: MemoryQuota) -> None:
        self._quota = quota
        self._fifo: deque[ClientMessages] = deque()
        self._small_bytes = quota.bytes_max // _FIFO_WEIGHT_DIVISOR
        self._fifo_frames_max = _FIFO_FRAMES_MAX if quota.weight_min <= self._small_bytes else 0
        self._fair: FairQueue[_Waiting] = FairQueue()
        self.count = 0
        """The number of queued events."""
        self.tenants: dict[int, Hashable] = {}
        """The tenant of each connection (see ``authorization.ConnectedClient``); read-only for callers."""

    def put(self, event: ClientEvent) -> None:
        """Append an event to its tenant's queue."""
        if type(event) is not ClientMessages:
            if type(event) is ClientOpened:
                self.tenants[event.client] = event.name or event.client
            tenant = self.tenants.get(event.client, event.client)
            self._fair.put(tenant, (event, tenant, 0), _MESSAGE_COST)
            self.count += 1
        elif (
            self.count < self._fifo_frames_max
            and not self._fair.count
            and len(event.messages) == 1
            and type(message := event.messages[0]) is Submit
            and len(message.submission) <= self._small_bytes
        ):
            self._fifo.append(event)
            self.count += 1
        elif len(event.messages) <= _PIECE_MESSAGES:
            self._put(event, self._fair.put)
        else:
            for first in range(0, len(event.messages), _PIECE_MESSAGES):
                piece = event.messages[first : first + _PIECE_MESSAGES]
                self._put(ClientMessages(event.client, piece), self._fair.put)

    def put_back(self, rest: ClientMessages) -> None:
        """Requeue client messages that the driver had no time to handle in this event-loop iteration.

        They go ahead of the same tenant's later events, but behind other tenants.
        """
        self._put(rest, self._fair.put_back)

    def _put(self, event: ClientMessages, put: Callable[[Hashable, _Waiting, int], None]) -> None:
        cost = weight = 0
        weight_min = self._quota.weight_min
        for message in event.messages:
            carried = len(message.submission) if type(message) is Submit else _size(message)
            cost += carried + _MESSAGE_COST
            weight += carried if carried > weight_min else weight_min
        tenant = self.tenants.get(event.client, event.client)
        self._quota.add(tenant, weight)
        put(tenant, (event, tenant, weight), cost)
        self.count += 1

    def take(self) -> ClientEvent:
        """Remove and return the next event in fair order. The queue must not be empty."""
        self.count -= 1
        if self._fifo:
            return self._fifo.popleft()
        event, tenant, weight = self._fair.take()
        if weight:
            self._quota.add(tenant, -weight)
        elif type(event) is ClientClosed:
            self.tenants.pop(event.client, None)
        return event


def _size(message: ClientMessage) -> int:
    """Return the approximate memory size of a message's payload."""
    if type(message) is QueryCancel:
        return _ID_BYTES * len(message.read_ids)
    if type(message) is Query:
        return size_of_requests(message)
    return _MEMBER_BYTES * len(message.described) if type(message) is ChangeMembersRequest else 0
