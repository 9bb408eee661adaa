"""Certificates that change while a node runs: its files are looked at now and then, and whenever it is told to.

New links show and believe what was read last. Links that stand were proved by the authorities of their time, so where
these are others now, each link is made anew: a retired authority then speaks for nobody. Peers come one after the
other, so that there is a quorum all the while, and clients, which come again by themselves, some at a time. Links over
which nobody has greeted yet end first: who shook hands before could else wait with his greeting, and stay.

Never: end a node, or a link, for files that can't be used.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Final, Protocol

import trio

from replog.errors import ConfigError
from replog.net.link import Link
from replog.net.tls.credentials import Credentials
from replog.node.event_log import EventLog
from replog.paxos.ballot import NodeId

from .authentication import Trust
from .connection_limits import ConnectionLimiter

FILES_LOOK_S: Final = 30.0
WARN_DAYS: Final = 14
_RELINK_S: Final = 5.0
"""So long a peer is waited for before the next one's link is made anew."""
_CLIENT_PAUSE_S: Final = 0.005
_DAY_S: Final = 86_400


class Links(Protocol):
    """All links of a node."""

    counts: Counter[str]
    links: set[Link]
    peer_links: Mapping[NodeId, Link]
    places: ConnectionLimiter
    trust: Trust

    @property
    def peers_connected(self) -> frozenset[NodeId]: ...

    def reset(self, peer: NodeId) -> None: ...


class CertificateReloader:
    """Looks after the files of one node."""

    def __init__(self, links: Links, log: EventLog) -> None:
        self._credentials = links.trust.credentials
        self._links = links
        self._log = log
        self._is_wanted = trio.Event()
        self._warned_at_s = -float("inf")
        self._refused: object = None
        """What the files were like when it was said that they can't be used."""

    def look_now(self) -> None:
        """Whoever changed the files need not wait, and is told what is wrong with them."""
        self._refused = None
        self._is_wanted.set()

    async def run(self) -> None:
        """Until cancelled."""
        if self._credentials is None:
            await trio.sleep_forever()
            return
        while True:
            self._warn(self._credentials)
            with trio.move_on_after(FILES_LOOK_S):
                await self._is_wanted.wait()
            self._is_wanted = trio.Event()
            await self._look(self._credentials)

    async def _look(self, credentials: Credentials) -> None:
        try:
            change = credentials.reload()
        except ConfigError as error:
            self._links.counts["tls_reload_failed"] += 1
            if credentials.seen != self._refused:
                self._refused = credentials.seen
                self._log.warning("certificates_not_renewed", reason=str(error))
            return
        if change != "same":
            self._log.info("certificates_renewed", valid_until=credentials.valid_until.isoformat())
            self._warned_at_s = -float("inf")
        if change == "other authorities":
            await self._make_links_anew()

    def _warn(self, credentials: Credentials) -> None:
        """Once a day while it is about to expire."""
        left = credentials.valid_until - datetime.now(UTC)
        now_s = trio.current_time()
        if left.days < WARN_DAYS and now_s > self._warned_at_s + _DAY_S:
            self._warned_at_s = now_s
            self._log.warning("certificate_expires", days_left=left.days)

    async def _make_links_anew(self) -> None:
        links = self._links
        for link in links.links - {*links.peer_links.values(), *links.places.clients}:
            link.close()
        for peer in sorted(self._links.peers_connected):
            self._links.reset(peer)
            with trio.move_on_after(_RELINK_S):
                while peer in self._links.peers_connected:  # noqa: ASYNC110 - its reader ends first
                    await trio.sleep(_CLIENT_PAUSE_S)
                while peer not in self._links.peers_connected:  # noqa: ASYNC110 - whoever dials, at either end
                    await trio.sleep(_CLIENT_PAUSE_S)
        for link in self._links.places.clients:
            link.close()
            await trio.sleep(_CLIENT_PAUSE_S)
