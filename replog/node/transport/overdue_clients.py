"""Tracks the clients whose certificates are overdue for renewal, for the node's log and metrics.

A running client shows an overdue certificate again and again (``client.certificate_watch``). The node forgets one that
is no longer shown. A renewed client therefore drops out, and another program with the same identity does not.

A certificate that has expired cannot be shown. It stays on the list while its client is connected, until the client
shows a later one.
"""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Final

import attrs
import trio

from replog.net.link import Link
from replog.net.tls.chain import LOOKS_PER_SHOWING, Chain, reload_interval_s
from replog.net.tls.expiry_log import ExpiryLog
from replog.node.event_log import EventLog

_LOOKS_KEPT: Final = 2.5 * LOOKS_PER_SHOWING
"""How long a certificate stays on the list, in its client's reload intervals. One showing may fail."""


@attrs.define
class _Shown:
    chain: Chain
    until: datetime
    """When to forget the certificate. If that is after its expiry, the client may be unable to show it again."""


class OverdueClients:
    """The overdue certificates that clients have presented to this node.

    Args:
        connected: Returns the open client connections.
    """

    def __init__(self, log: EventLog, connected: Callable[[], tuple[Link, ...]]) -> None:
        self._expiries = ExpiryLog(log, trio.current_time)
        self._connected = connected
        self._shown: dict[tuple[str, str], dict[datetime, _Shown]] = {}
        """The certificates of each identity and host, by the time at which they expire."""

    def on_handshake(self, link: Link) -> None:
        """Record and log the certificate of a client's new connection, if it is overdue."""
        now = datetime.now(UTC)
        (name, host) = _client_of(link)
        if (chain := link.chain) is not None and chain.overdue(now):
            until = now + timedelta(seconds=_LOOKS_KEPT * reload_interval_s(chain))
            self._shown.setdefault((name, host), {})[chain.valid_until] = _Shown(chain, until)
            self._expiries.warn_if_overdue(name, chain, host=host)

    def on_shown(self, link: Link) -> None:
        """Record a certificate that a client has shown on purpose. It replaces the client's earlier ones."""
        self.on_handshake(link)
        for end, shown in self._shown.get(_client_of(link), {}).items():
            if link.chain is not None and end < link.chain.valid_until:
                shown.until = min(shown.until, end)

    def review(self) -> dict[str, datetime]:
        """Forget what is no longer shown, and repeat the daily warnings. Return each identity's earliest expiry."""
        now = datetime.now(UTC)
        ends = dict[str, datetime]()
        links = self._connected() if self._shown else ()
        expired = {_client_of(link) for link in links if link.chain is not None and link.chain.valid_until < now}
        for (name, host), certificates in list(self._shown.items()):
            for end, shown in list(certificates.items()):
                if now < shown.until or (end < shown.until and (name, host) in expired):
                    ends[name] = min(end, ends.get(name, end))
                    self._expiries.warn_if_overdue(name, shown.chain, host=host)
                else:
                    del certificates[end]
            if not certificates:
                del self._shown[name, host]
        return ends


def _client_of(link: Link) -> tuple[str, str]:
    """Return the identity and the host of a connection's client."""
    return str(link.principal), link.peer_address.rpartition(":")[0]
