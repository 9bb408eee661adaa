"""Links that this node begins: to whom, how often it tries, and when it lets the other end try first.

Whom to dial is told (``follow``, see ``reach``). A link that stands is left alone, whoever began it.

Never: say anything over a link.
"""

from __future__ import annotations

import random
import socket
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Final

import attrs
import trio

from replog.net.dial import connected_socket, in_words, told_address
from replog.net.resolver import NAMES
from replog.node.interface.address_book import Route
from replog.paxos.ballot import NodeId
from replog.process.resources import lack_of

from .link_log import LinkLog

_random: Final = random.Random()
"""The program's own may be seeded, in other nodes alike."""


@attrs.define(eq=False)
class _Dialled:
    """One node that is dialled. Its task reads the way here: it may run once more after the node has gone from
    ``ways``, since a cancelled task that was about to go on does so, up to where it waits next."""

    way: Route
    scope: trio.CancelScope = attrs.field(factory=trio.CancelScope)
    was_there: bool = False
    """Found by the last try."""

    def on_greeted(self, host: str, sock: socket.socket) -> None:
        self.was_there = True
        NAMES.put_first(host, sock)


class PeerDialer:
    """One task for each node that is to be dialled, as long as it is.

    Parameters
    ----------
    dial_timeout_s: so long one try looks for a peer's addresses.
    redial_first_s, redial_max_s: the first pause between two tries, and the longest that it grows to.
    is_linked: whether there is a link to a peer.
    serve: lives as long as the link over a connected socket does, and says when the peer itself has greeted there.
    """

    def __init__(
        self,
        notes: LinkLog,
        *,
        dial_timeout_s: float,
        redial_first_s: float,
        redial_max_s: float,
        is_linked: Callable[[NodeId], bool],
        serve: Callable[[NodeId, socket.socket, Callable[[], None]], Awaitable[None]],
    ) -> None:
        self._notes = notes
        self._dial_timeout_s = dial_timeout_s
        self._redial_first_s = redial_first_s
        self._redial_max_s = redial_max_s
        self._is_linked = is_linked
        self._serve = serve
        self.ways: dict[NodeId, Route] = {}
        self._dialled: dict[NodeId, _Dialled] = {}
        self._nursery: trio.Nursery | None = None
        self._a_link_ended = trio.Event()

    def follow(self, ways: Mapping[NodeId, Route]) -> None:
        """See ``ports.PeerPort``."""
        self.ways = dict(ways)
        for peer in self._dialled.keys() - ways.keys():
            self._dialled.pop(peer).scope.cancel()
        for peer, known in self._dialled.items():
            known.way = ways[peer]
        if self._nursery is not None:
            for peer in ways.keys() - self._dialled.keys():
                self._dialled[peer] = _Dialled(ways[peer])
                self._nursery.start_soon(self._dial_within, peer, self._dialled[peer])

    def run_in(self, nursery: trio.Nursery) -> None:
        """From here on there are tasks."""
        self._nursery = nursery
        self.follow(self.ways)

    def on_link_ended(self) -> None:
        """Whoever waits for that may have to dial."""
        self._a_link_ended.set()
        self._a_link_ended = trio.Event()

    async def _dial_within(self, peer: NodeId, dialled: _Dialled) -> None:
        with dialled.scope:
            await self._dial_forever(peer, dialled)

    async def _dial_forever(self, peer: NodeId, dialled: _Dialled) -> None:
        """Keep a link to a peer; the first new try comes quickly, later ones with growing, jittered waits.

        The name is looked up for each try, since the peer may have moved; it counts as what it was last until there is
        an answer. A try that was lost on the way has waited itself. Where a peer was found it is looked for first.
        """
        wait_s, turn, is_down = self._redial_first_s, 0, False
        while True:
            # A peer that is down is redialled without the usual wait. If it comes back reformatted it may not know this
            # node, and it has to be refused before it votes (P9).
            if not is_down or self._is_linked(peer):
                await self._wait_for_turn(peer, dialled)
            is_down = False
            began_s = trio.current_time()
            try:
                addresses = dialled.way.addresses
                where = told_address(addresses[turn % len(addresses)])
                sock = await connected_socket(*where, timeout_s=self._dial_timeout_s)
            except OSError as error:
                turn, is_down = turn + 1, True
                self._notes.of_peer("dial", peer, in_words(error))
            except Exception as error:
                if not lack_of(error):
                    raise
                self._notes.of_peer("dial", peer, str(error))  # no thread for the lookup, at the moment
            else:
                dialled.was_there = False
                await self._serve(peer, sock, partial(dialled.on_greeted, where[0], sock))
                turn += not dialled.was_there
                if trio.current_time() - began_s > 2 * self._redial_max_s:
                    wait_s, began_s = self._redial_first_s, trio.current_time()
            await trio.sleep_until(began_s + wait_s * _random.uniform(0.5, 1.0))
            wait_s = min(wait_s * 2, self._redial_max_s)

    async def _wait_for_turn(self, peer: NodeId, dialled: _Dialled) -> None:
        """Until there is no link to the peer, and it has had its time to make one."""
        while True:
            while self._is_linked(peer):
                await self._a_link_ended.wait()
            patience_s = dialled.way.patience_s
            if not patience_s:
                return
            await trio.sleep(patience_s * _random.uniform(1.0, 2.0))
            if not self._is_linked(peer):
                return
