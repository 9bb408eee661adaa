"""Reload a node's certificates while it runs, periodically and on request.

New connections use the latest files. If the certificate authorities have changed, all existing connections are
reopened, so that a retired CA no longer grants access. Connections still in their handshake are closed first, so that
none completes later under the old CA. Peer connections are then reopened one at a time to preserve the quorum. Client
connections are closed last; clients reconnect by themselves. Unusable files never stop the node or close a connection.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Final, Protocol

import trio

from replog.errors import ConfigError
from replog.net.link import Link
from replog.net.tls.chain import Chain
from replog.net.tls.credentials import Credentials
from replog.node.event_log import EventLog
from replog.paxos.ballot import NodeId

from .connection_limits import ConnectionLimiter
from .tls_policy import TlsPolicy

FILES_LOOK_S: Final = 30.0
_LOOKS_PER_LIFETIME: Final = 30
_RELINK_S: Final = 5.0
"""How long to wait for one peer to reconnect before resetting the next peer's connection."""
_CLIENT_PAUSE_S: Final = 0.005
_DAY_S: Final = 86_400


def reload_interval_s(chain: Chain) -> float:
    """Return how often to check the files. A certificate that lives for minutes may be renewed with seconds left."""
    return min(FILES_LOOK_S, max(1.0, chain.links[0].lifetime.total_seconds() / _LOOKS_PER_LIFETIME))


class Links(Protocol):
    """The part of ``Transport`` that certificate reloading uses."""

    counts: Counter[str]
    links: set[Link]
    peer_links: Mapping[NodeId, Link]
    limiter: ConnectionLimiter
    trust: TlsPolicy

    @property
    def peers_connected(self) -> frozenset[NodeId]: ...

    def reset(self, peer: NodeId) -> None: ...


class CertificateReloader:
    """Watches one node's certificate files, and warns before the certificate expires."""

    def __init__(self, links: Links, log: EventLog) -> None:
        self._credentials = links.trust.credentials
        self._links = links
        self._log = log
        self._is_wanted = trio.Event()
        self._warned_at_s = -float("inf")
        self._refused: object = None
        """The state of the files when they were last reported as unusable, to avoid repeating the warning."""

    def look_now(self) -> None:
        """Request an immediate reload of the TLS files. A failure is logged even if the same one was logged before."""
        self._refused = None
        self._is_wanted.set()

    async def run(self) -> None:
        """Reload the files periodically until cancelled."""
        if self._credentials is None:
            await trio.sleep_forever()
            return
        if warning := self._credentials.key_warning:
            self._log.warning("key_not_private", reason=warning)
        while True:
            self._warn(self._credentials)
            with trio.move_on_after(reload_interval_s(self._credentials.chain)):
                await self._is_wanted.wait()
            self._is_wanted = trio.Event()
            await self._reload(self._credentials)

    async def _reload(self, credentials: Credentials) -> None:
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
            await self._reconnect_all()

    def _warn(self, credentials: Credentials) -> None:
        """Log a warning once a day while the renewal of a certificate in the chain is overdue."""
        chain, now, now_s = credentials.chain, datetime.now(UTC), trio.current_time()
        link = chain.overdue(now)
        if link is not None and now_s > self._warned_at_s + _DAY_S:
            self._warned_at_s = now_s
            self._log.warning(
                "certificate_expires",
                days_left=(link.valid_until - now).days,
                valid_until=link.valid_until.isoformat(),
                which=chain.describe(link),
            )

    async def _reconnect_all(self) -> None:
        links = self._links
        for link in links.links - {*links.peer_links.values(), *links.limiter.clients}:
            link.close()
        for peer in sorted(self._links.peers_connected):
            self._links.reset(peer)
            with trio.move_on_after(_RELINK_S):
                while peer in self._links.peers_connected:  # noqa: ASYNC110 - until the old reader task ends
                    await trio.sleep(_CLIENT_PAUSE_S)
                while peer not in self._links.peers_connected:  # noqa: ASYNC110 - until either end reconnects
                    await trio.sleep(_CLIENT_PAUSE_S)
        for link in self._links.limiter.clients:
            link.close()
            await trio.sleep(_CLIENT_PAUSE_S)
