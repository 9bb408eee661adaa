"""A bounded, round-robin queue of snapshot chunk requests from peers and backup clients."""

from typing import Final

from replog.node.interface.client_link import ClientLink
from replog.node.interface.state_store_jobs import Asked, SendPiece
from replog.paxos.ballot import NodeId
from replog.paxos.effects import SendChunk

SAVERS_MAX: Final = 4
"""The maximum number of waiting backup clients. One more evicts the client that has waited longest."""
SAVER_ASKS_MAX: Final = 8
"""The maximum number of queued requests per client. A distant client keeps this many in flight."""


class SnapshotRequests:
    """The pending chunk requests, grouped by requester in service order."""

    def __init__(self) -> None:
        self.waiting: dict[NodeId | ClientLink, list[Asked]] = {}
        """The requests of each requester; read-only for callers."""

    def add(self, request: Asked) -> None:
        """Queue a snapshot chunk request. A requester at its queue limit loses its oldest, presumably abandoned,
        request.
        """
        requests = self.waiting.setdefault(request.target, [])
        if request not in requests:
            requests.append(request)
        del requests[: -SAVER_ASKS_MAX if isinstance(request, SendPiece) else -1]
        clients = [target for target, (first, *_) in self.waiting.items() if isinstance(first, SendPiece)]
        if len(clients) > SAVERS_MAX:
            del self.waiting[clients[0]]

    def take(self) -> Asked:
        """Remove and return the next request. A requester with further requests moves to the back."""
        target = next(iter(self.waiting))
        request, *more = self.waiting.pop(target)
        if more:
            self.waiting[target] = more
        return request

    def discard(self, request: SendChunk) -> None:
        """Drop a peer's request if it is waiting."""
        if self.waiting.get(request.target) == [request]:
            del self.waiting[request.target]

    def put_off(self, target: NodeId | ClientLink, snapshot: bytes, position: int) -> None:
        """Move an unfinished chunk request to the back of the queue, unless a peer has replaced it with a newer
        request.
        """
        if not isinstance(target, int):
            self.add(SendPiece(target, snapshot, position))
        elif target not in self.waiting:
            self.add(SendChunk(target, snapshot, position))

    def give_back(self, request: Asked) -> None:
        """Requeue a request at the front, unless its requester has since sent a new one."""
        if request.target not in self.waiting:
            self.waiting = {request.target: [request], **self.waiting}
