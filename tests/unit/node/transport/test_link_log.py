"""Connection events are rate-limited, so one host can neither flood the log nor suppress other hosts' events."""

from typing import Any

from replog.node.transport.connection_failure_log import (
    HOSTS_MAX,
    INTERVAL_S,
    LINK_REASON_CHARACTERS_MAX,
    ConnectionFailureLog,
)
from replog.paxos.ballot import NodeId


class Lines:
    """An ``EventLog`` that records its events."""

    def __init__(self) -> None:
        self.told: list[dict[str, Any]] = []

    def info(self, event: str, **facts: Any) -> None:
        self.told.append({"event": event, **facts})

    warning = info


class LinkLogHarness:
    """A ``ConnectionFailureLog`` with a clock that the test controls."""

    def __init__(self) -> None:
        self.now_s = 100.0
        self.lines = Lines()
        self.notes = ConnectionFailureLog(self.lines, lambda: self.now_s)


def test_a_host_is_logged_once_a_minute_across_all_its_ports() -> None:
    """Suppressed events are counted, and the host's next log line reports the count, whatever its event type."""
    one = LinkLogHarness()
    for port in range(10_000):
        one.notes.of_stranger("greeting" if port % 2 else "dropped", f"10.0.0.9:{port}", f"reason {port}")
    assert len(one.lines.told) == 1
    one.now_s += INTERVAL_S
    one.notes.of_stranger("greeting", "10.0.0.9:1", "again")
    assert one.lines.told[1:] == [{"event": "link_greeting", "other": "10.0.0.9:1", "reason": "again", "more": 9_999}]
    assert one.notes.counts == {"greeting": 5_001, "dropped": 5_000}


def test_the_host_table_is_bounded_and_known_hosts_are_still_logged() -> None:
    """The table of hosts is bounded, and its old entries are dropped in the next interval."""
    one = LinkLogHarness()
    one.notes.of_stranger("greeting", "[fe80::1]:7", "first")
    for number in range(3 * HOSTS_MAX):
        one.notes.of_stranger("greeting", f"[2001:db8::{number:x}]:7", "probe")
    assert len(one.lines.told) == HOSTS_MAX + 1
    assert len(one.notes._hosts) == HOSTS_MAX + 1
    one.now_s += INTERVAL_S
    one.notes.of_stranger("greeting", "[fe80::1]:8", "second")
    assert one.lines.told[-1]["reason"] == "second"
    one.notes.of_stranger("greeting", "10.0.0.1:8", "another")
    assert len(one.notes._hosts) == 2


def test_a_flood_does_not_suppress_the_log_line_for_a_refused_peer() -> None:
    """A flood does not suppress the log line for a refused peer, on an outgoing or an incoming connection."""
    one = LinkLogHarness()
    for port in range(2_000):
        one.notes.of_stranger("greeting", f"10.0.0.2:{port}", "closed")
    before = len(one.lines.told)
    one.notes.of_peer("refused", NodeId(2), "another incarnation", is_warning=True)
    one.notes.of_stranger("refused", "10.0.0.2:9", "another incarnation", claims="n2")
    assert [line["other"] for line in one.lines.told[before:]] == ["n2", "10.0.0.2:9"]


def test_each_dial_failure_reason_is_logged_once_a_minute() -> None:
    """Each reason for a failed dial is logged once a minute, with the number of suppressed attempts."""
    one = LinkLogHarness()
    for _ in range(120):
        one.notes.of_peer("dial", NodeId(2), "connection refused")
        one.notes.of_peer("dial", NodeId(2), "timed out")
        one.now_s += 1.0
    told = [(line["reason"], line.get("more", 0)) for line in one.lines.told]
    assert told == [("connection refused", 0), ("timed out", 0), ("connection refused", 59), ("timed out", 59)]


def test_a_long_reason_is_truncated_in_the_log_and_the_status() -> None:
    """A reason is truncated in the log and the status, because the remote end can make it as long as a frame."""
    one = LinkLogHarness()
    one.notes.of_peer("refused", NodeId(2), "no" * 2**20, is_warning=True)
    one.notes.of_stranger("refused", "10.0.0.9:1", "no" * 2**20)
    assert [len(line["reason"]) for line in one.lines.told] == 2 * [LINK_REASON_CHARACTERS_MAX]
    assert len(one.notes.problems[NodeId(2)]) == LINK_REASON_CHARACTERS_MAX


def test_varying_the_refusal_reason_does_not_bypass_the_rate_limit() -> None:
    """Varying the reason does not bypass the rate limit, because the remote end controls that text."""
    one = LinkLogHarness()
    for number in range(1_000):
        one.notes.of_stranger("refused", f"10.0.0.9:{number}", f"incarnation {number}", claims="n2")
    assert len(one.lines.told) == 1


def test_only_client_triggered_driver_events_are_rate_limited() -> None:
    """Driver events that a client can trigger repeatedly are rate-limited, and other driver events are not."""
    one = LinkLogHarness()
    for number in range(50):
        one.notes.warning("client_dropped", other=f"10.0.0.9:{number}", reason="x")
        one.notes.info("leader_changed", leader="n1")
    assert [line["event"] for line in one.lines.told].count("client_dropped") == 1
    assert [line["event"] for line in one.lines.told].count("leader_changed") == 50


def test_audit_events_for_completed_actions_are_not_rate_limited() -> None:
    """Audit events for completed actions are never rate-limited, so earlier events from the host cannot hide them."""
    one = LinkLogHarness()
    one.notes.of_stranger("greeting", "10.0.0.9:1", "closed")
    for _ in range(3):
        one.notes.info("audit_done", other="10.0.0.9:2", who="client/admin", what="change_members")
    assert [line["event"] for line in one.lines.told] == ["link_greeting", *3 * ["audit_done"]]


def test_denied_requests_are_rate_limited_per_request_type() -> None:
    """Denied requests are rate-limited per request type, so a harmless request cannot hide a dangerous one."""
    one = LinkLogHarness()
    for what in ("StatusRequest", *100 * ["ChangeMembersRequest"], "StatusRequest"):
        one.notes.warning("audit_refused", other="10.0.0.9:1", who="client/shop", what=what, reason="x")
    assert [line["what"] for line in one.lines.told] == ["StatusRequest", "ChangeMembersRequest"]


def test_denied_requests_are_logged_per_client_identity() -> None:
    """Denied requests are logged per client identity, even from one host and with a full table of hosts."""
    one = LinkLogHarness()
    for number in range(2 * HOSTS_MAX):
        one.notes.of_stranger("greeting", f"[2001:db8::{number:x}]:7", "probe")
    before = len(one.lines.told)
    for number in range(10):
        for who in ("client/a", "client/b"):
            one.notes.warning("audit_refused", other=f"[2001:db8::1]:{number}", who=who, what="Submit", reason="x")
    assert [line["who"] for line in one.lines.told[before:]] == ["client/a", "client/b"]
