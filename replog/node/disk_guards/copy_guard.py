"""Keep a copy of a peer, such as a cloned VM, from taking that peer's place (P9).

When an unknown process calls as a member, the guard asks who answers at that member's addresses. ``copy_decision``
decides what follows. A process that this node has dialed needs no check, because it has just answered at such an
address.
"""

from collections.abc import Container, Sequence
from typing import Final, assert_never

import attrs
import trio

from replog.net.rpc import ask
from replog.node.event_log import EventLog
from replog.node.tls_policy import TlsPolicy
from replog.paxos.ballot import NodeId, node_name
from replog.wire.client_messages import Ping, Pong
from replog.wire.codec import Hello

from .copy_decision import Admission, Occupant, admission_of

OCCUPANT_TIMEOUT_S: Final = 1.0
"""How long an address may take to answer. A member that its peers cannot dial restarts this much later."""
PROCESSES_MAX: Final = 1_024
"""How many processes the guard remembers. It forgets the one that has not called for the longest time."""


async def occupant_at(address: str, member: Hello, trust: TlsPolicy, *, timeout_s: float) -> Occupant | None:
    """Return the process that answers at ``address`` with the identity of ``member``, or None if none does."""
    # The request names no cluster, because a node of another cluster would log its refusal.
    answer = await ask(address, Ping(1), Pong, timeout_s=timeout_s, tls=trust.client_credentials)
    welcome = answer.welcome
    if welcome is None:
        return None
    if (welcome.cluster, welcome.node, welcome.incarnation) != (member.cluster, member.node, member.incarnation):
        return None
    return Occupant(welcome.process, welcome.is_abstaining)


@attrs.define
class _History:
    """What a node remembers of one process.

    Attributes:
        earlier: The argument of that name for ``admission_of``.
        is_logged: Whether a refusal of the process has been logged.
    """

    earlier: Admission | None = None
    is_logged: bool = False


class CopyGuard:
    """Remembers which process runs as each peer, and checks the other processes that call in a peer's name.

    Args:
        connected: The peers that have a connection now.
        greeting_timeout_s: How long a caller waits for the reply to its handshake.
    """

    def __init__(
        self, connected: Container[NodeId], trust: TlsPolicy, log: EventLog, *, greeting_timeout_s: float
    ) -> None:
        self._connected = connected
        self._trust = trust
        self._log = log
        self._timeout_s = min(OCCUPANT_TIMEOUT_S, greeting_timeout_s / 3)
        self._latest: dict[NodeId, bytes] = {}
        """The process of each peer's current or last connection."""
        self._histories: dict[tuple[NodeId, bytes], _History] = {}
        """By peer and process id, ordered by the time of the last call."""

    def on_connected(self, peer: NodeId, process: bytes) -> None:
        """Record that ``process`` is now connected as ``peer``."""
        self._latest[peer] = process
        self._history_of(peer, process).earlier = Admission.ACCEPT

    async def refusal_of(self, hello: Hello, addresses: Sequence[str], caller_address: str) -> str:
        """Return why the caller must not connect as the member that ``hello`` names, or an empty string.

        Args:
            addresses: The member's addresses. If processes answer at several, the first address counts.
            caller_address: Where the call comes from, for the log.
        """
        peer = NodeId(hello.node)
        if self._latest.get(peer) == hello.process:
            return ""
        address, occupant = await self._first_occupant(hello, addresses)

        connected = self._latest[peer] if peer in self._connected else None
        history = self._history_of(peer, hello.process)
        admission = admission_of(hello.process, occupant, connected, history.earlier)
        if admission is Admission.REFUSE_COPY:
            history.earlier = admission

        refusal = _reason(admission, node_name(peer), address)
        if refusal and not history.is_logged:
            history.is_logged = True
            self._log.warning("second_process_refused", peer=node_name(peer), caller=caller_address, reason=refusal)
        return refusal

    async def _first_occupant(self, member: Hello, addresses: Sequence[str]) -> tuple[str, Occupant | None]:
        """Ask at all addresses at once. Return the first one at which the member answers, with that process."""
        occupants: dict[str, Occupant] = {}

        async def ask_at(address: str) -> None:
            occupant = await occupant_at(address, member, self._trust, timeout_s=self._timeout_s)
            if occupant is None:
                return
            occupants[address] = occupant
            if address == addresses[0]:
                nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            for address in addresses:
                nursery.start_soon(ask_at, address)
        for address in addresses:
            if address in occupants:
                return address, occupants[address]
        return "", None

    def _history_of(self, peer: NodeId, process: bytes) -> _History:
        """Return the record of a process that is calling now, and forget the oldest record if there are too many."""
        history = self._histories.pop((peer, process), None) or _History()
        self._histories[peer, process] = history
        if len(self._histories) > PROCESSES_MAX:
            oldest = next(iter(self._histories))
            del self._histories[oldest]
        return history


def _reason(admission: Admission, name: str, address: str) -> str:
    """Describe a refusal to the operators of both ends. ``address`` is where the other process has answered."""
    match admission:
        case Admission.ACCEPT:
            return ""
        case Admission.REFUSE_COPY:
            return f"{name} already runs at {address}, so the caller has a copy of its disk; stop the copy"
        case Admission.REFUSE_WHILE_OCCUPIED:
            return (
                f"another process answers as {name} at {address}. If {name} has moved, stop that process and run "
                "`replog member set-address`; otherwise stop the caller, which has a copy of its disk"
            )
        case Admission.REFUSE_WHILE_CONNECTED:
            return f"another process is still connected as {name}; if this persists, one of them is a copy"
        case Admission.REFUSE_KNOWN_COPY:
            return f"the caller has run while another process answered as {name}, so it has a copy of that disk"
        case _:
            assert_never(admission)
