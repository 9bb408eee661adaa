"""Rate-limited logging of refused, dropped and failed connections. Every occurrence is counted.

An unauthenticated host causes at most one line per minute, from any number of ports. Refused requests get one line per
request type, so that a minor refusal cannot hide a serious one. The ``more`` field gives the number of suppressed
lines.

The table of hosts is bounded. Further hosts share one entry, so filling the table cannot disable logging. Peers and
authenticated identities have their own entries, which other hosts cannot displace. Administrative actions are always
logged.
"""

from collections import Counter
from collections.abc import Callable
from typing import Any, Final

import attrs

from replog.node.event_log import EventLog
from replog.paxos.ballot import NodeId, node_name

INTERVAL_S: Final = 60.0
HOSTS_MAX: Final = 1024
REASONS_MAX: Final = 256
LINK_REASON_CHARACTERS_MAX: Final = 1_000
"""The length limit for a reason in a log line or status report, because the text may come from a remote host."""
OTHERS: Final = "others"
"""The shared key for hosts that do not fit in the table."""
EACH_TIME: Final = frozenset({"audit_done", "audit_proposed"})


@attrs.define(eq=False)
class _LastLine:
    at_s: float
    more: int = 0


class ConnectionFailureLog:
    """An ``EventLog`` that rate-limits events with an ``other`` field, the remote address, and passes on the rest.

    Events that claim a member's name (the ``claims`` field) are limited separately.

    Args:
        log: The underlying log.
        clock: Returns monotonic seconds.
    """

    def __init__(self, log: EventLog, clock: Callable[[], float]) -> None:
        self._log = log
        self._clock = clock
        self._hosts: dict[tuple[str, str, str], _LastLine] = {}
        """The last log line about a caller, by its host, its name and the line's ``what`` field."""
        self._peers: dict[tuple[str, NodeId, str], _LastLine] = {}
        """The last log line about a peer, by event, peer and reason."""
        self.counts: Counter[str] = Counter()
        self.problems: dict[NodeId, str] = {}
        """The latest reason why each peer is not connected. For diagnostics only, because a peer's name can be forged.
        """

    # --- ``EventLog`` ---

    def info(self, event: str, **facts: Any) -> None:
        self._emit(self._log.info, event, facts)

    def warning(self, event: str, **facts: Any) -> None:
        self._emit(self._log.warning, event, facts)

    # --- links ---

    def of_peer(self, what: str, peer: NodeId, reason: str, *, is_warning: bool = False) -> None:
        """Count an event on a peer connection, and log each distinct reason at most once a minute."""
        self.counts[what] += 1
        reason = reason[:LINK_REASON_CHARACTERS_MAX]
        self.problems[peer] = reason
        while len(self._peers) >= REASONS_MAX:
            del self._peers[next(iter(self._peers))]
        more = self._more(self._peers, (what, peer, reason))
        if more is not None:
            emit = self._log.warning if is_warning else self._log.info
            emit(f"link_{what}", other=node_name(peer), reason=reason, **more)

    def of_stranger(self, what: str, other: str, reason: str, *, is_warning: bool = False, **claims: str) -> None:
        """Count and log an event on a connection from address ``other`` that is not known to be a peer."""
        self.counts[what] += 1
        emit = self.warning if is_warning else self.info
        emit(f"link_{what}", other=other, reason=reason[:LINK_REASON_CHARACTERS_MAX], **claims)

    def of_end(self, what: str, peer: NodeId | None, other: str, reason: str, *, is_warning: bool = False) -> None:
        """Count and log the end of a connection to ``peer``, or to address ``other`` if ``peer`` is None."""
        if peer is None:
            self.of_stranger(what, other, reason, is_warning=is_warning)
        else:
            self.of_peer(what, peer, reason, is_warning=is_warning)

    def _emit(self, emit: Callable[..., object], event: str, facts: dict[str, Any]) -> None:
        if "other" not in facts or event in EACH_TIME:
            emit(event, **facts)
            return
        name = facts.get("claims", "") or facts.get("who", "")
        what = facts.get("what", "")
        host = (facts["other"].rpartition(":")[0] or facts["other"], name, what)
        if host not in self._hosts:
            self._forget()
            if len(self._hosts) >= HOSTS_MAX:
                host = OTHERS, name, what
        more = self._more(self._hosts, host)
        if more is not None:
            emit(event, **facts, **more)

    def _more(self, table: dict[Any, _LastLine], key: Any) -> dict[str, int] | None:
        """Return None to suppress this line, or else the fields that report how many earlier lines were suppressed."""
        now_s = self._clock()
        last = table.get(key)
        if last is not None and now_s < last.at_s + INTERVAL_S:
            last.more += 1
            return None
        table.pop(key, None)  # keep the table ordered by time
        table[key] = _LastLine(now_s)
        return {"more": last.more} if last is not None and last.more else {}

    def _forget(self) -> None:
        """Remove the hosts whose rate-limit interval has expired."""
        now_s = self._clock()
        while self._hosts:
            host, last = next(iter(self._hosts.items()))
            if now_s < last.at_s + INTERVAL_S:
                return
            del self._hosts[host]
