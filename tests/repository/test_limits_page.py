"""The numbers in docs/reference/limits.md match the code, and the enforced limits are enforced."""

import re
from pathlib import Path

import pytest

import replog
from replog.apply.change_feed import SLOT_BYTES_MAX
from replog.apply.execution.read_runner import SHORT_QUERY_S
from replog.apply.execution.snapshots import UNDO_BYTES_MAX
from replog.apply.limits import (
    ALL_REPLIES_KEPT_BYTES_MAX,
    FAILURE_BYTES_MAX,
    REPLIES_KEPT_BYTES_MAX,
    REPLY_BYTES_MAX,
    TIMERS_PER_SLOT_MAX,
)
from replog.apply.sessions.rejection_limits import KEPT_UNCOUNTED_BYTES_MAX, SLOT_UNCOUNTED_BYTES_MAX
from replog.client.core.keepalive import PATIENT_S, SLOWER_TIMES, SLOWEST_TIMES
from replog.node.clients.long_reads import RUNNING_MAX, RUNNING_PER_CLIENT_MAX
from replog.node.clients.queries import ANSWER_BYTES_MAX
from replog.node.clients.watchers import WATCH_SNAPSHOTS_MAX
from replog.node.monitoring.event_loop_stalls import LONG_S
from replog.node.settings import NodeOptions, ReplicaConfig
from replog.paxos.options import PaxosOptions
from replog.process.resource_limits import COMMAND_MEMORY_BYTES
from replog.service.tables.item_index import ITEMS_MAX
from replog.service.tables.table_scan import SCANNED_ROWS_MAX
from replog.state_machine import (
    KEY_BYTES_MAX,
    TIMER_NAME_BYTES_MAX,
    TIMER_PAYLOAD_BYTES_MAX,
    TIMERS_MAX,
    VALUE_BYTES_MAX,
    WRITES_BYTES_MAX,
    WRITES_MAX,
)
from tests.ports import reserved_ports

from .imports import ROOT

PAGE = (ROOT / "docs/reference/limits.md").read_text()
CONFIG = ReplicaConfig(data_dir="x", members={"n1": "127.0.0.1:7101"})
CLIENT = replog.ClientOptions()


def limit_of(what: str) -> str:
    """Return the second cell of the table row whose first cell is ``what``."""
    (cell,) = re.findall(rf"^\| {re.escape(what)} \| ([^|]*) \|", PAGE, re.MULTILINE)
    return str(cell)


@pytest.mark.parametrize(
    ("what", "limit"),
    [
        (
            "One command, timer, migration step, plain `query` without `long_queries`, or any query's computation "
            "between its reads",
            f"`[node] command_limit_s`, {CONFIG.node.command_limit_s:g} s",
        ),
        ("One event-loop iteration", f"{LONG_S} s"),
        ("A key", f"1 to {KEY_BYTES_MAX} bytes"),
        ("A value", f"{VALUE_BYTES_MAX:,} bytes"),
        ("Keys that one command puts or deletes", f"{WRITES_MAX:,}"),
        ("Items of one row in an index from `index_each`", f"{ITEMS_MAX:,}"),
        (
            "Rows of a table that a lookup scans while its index is [not ready](version-rules.md#index-builds)",
            f"{SCANNED_ROWS_MAX:,}",
        ),
        ("Values above 1 KiB that one command puts", f"{WRITES_BYTES_MAX:,} bytes"),
        ("A command's reply", f"{REPLY_BYTES_MAX:,} bytes"),
        ("Rejections in one slot, beyond 1 KiB each", f"{SLOT_UNCOUNTED_BYTES_MAX:,} bytes"),
        ("Rejections that a node keeps for retries, beyond 1 KiB each", f"{KEPT_UNCOUNTED_BYTES_MAX:,} bytes"),
        ("Memory that one command uses", f"{COMMAND_MEMORY_BYTES:,} bytes"),
        ("A typed query that reads rows", f"{SHORT_QUERY_S} s"),
        ("Long queries in progress on one node", f"{RUNNING_MAX}, of which {RUNNING_PER_CLIENT_MAX} for one client"),
        (
            "Old rows and index entries that a node keeps for one long query, with 128 bytes of overhead each",
            f"{UNDO_BYTES_MAX:,} bytes",
        ),
        ("A query's reply", f"{ANSWER_BYTES_MAX:,} bytes"),
        ("A command or a query's request", f"`[node] command_bytes_max`, {CONFIG.node.command_bytes_max:,} bytes"),
        ("All commands of a `submit_many`", f"`call_bytes_max`, {CLIENT.call_bytes_max:,} bytes"),
        ("The text of an error of `apply`", f"{FAILURE_BYTES_MAX:,} bytes"),
        ("Sessions (one per client)", f"`[sessions] sessions_max`, {CONFIG.sessions.sessions_max:,}"),
        (
            "Idle time of a session",
            f"`session_idle_max_s`, {CONFIG.sessions.session_idle_max_s:,.0f} s of log time",
        ),
        (
            "Unacknowledged replies of one session",
            f"{CONFIG.sessions.replies_kept_max:,} (`[sessions] replies_kept_max`), {REPLIES_KEPT_BYTES_MAX:,} bytes",
        ),
        ("Unacknowledged replies of all sessions", f"{ALL_REPLIES_KEPT_BYTES_MAX:,} bytes"),
        ("Commands in flight per client", f"`in_flight_commands_max`, {CLIENT.in_flight_commands_max:,}"),
        ("Commands queued per client", f"`waiting_commands_max`, {CLIENT.waiting_commands_max:,}"),
        ("Client connections per node", f"`[transport] connections_max`, {CONFIG.transport.connections_max:,}"),
        ("Watches on the leader", f"`[node] watchers_max`, {CONFIG.node.watchers_max:,}"),
        ("Recent writes kept for watches", f"`[node] watch_history_bytes`, {CONFIG.node.watch_history_bytes:,} bytes"),
        ("Writes kept after the last watch", f"`[node] watch_linger_s`, {CONFIG.node.watch_linger_s:g} s"),
        ("Writes of one slot that a watch can deliver", f"{SLOT_BYTES_MAX:,} bytes"),
        (
            "Time to read a watch's snapshot",
            f"`[node] watch_snapshot_timeout_s`, {CONFIG.node.watch_snapshot_timeout_s:g} s",
        ),
        ("Open snapshots of more than one page", f"{WATCH_SNAPSHOTS_MAX}"),
        ("Pending and parked timers", f"{TIMERS_MAX:,}"),
        ("A timer's name", f"1 to {TIMER_NAME_BYTES_MAX} bytes"),
        ("A timer's payload", f"{TIMER_PAYLOAD_BYTES_MAX:,} bytes"),
        ("Timers that one command schedules or cancels", f"{WRITES_MAX:,}"),
        ("Timers that fire in one slot", f"{TIMERS_PER_SLOT_MAX:,}"),
        ("Slots retained for catch-up", f"`[node] log_tail_slots`, {CONFIG.node.log_tail_slots:,}"),
    ],
)
def test_documented_limits_match_the_code(what: str, limit: str) -> None:
    """Each limit on the page equals the constant or default in the code."""
    assert limit_of(what) == limit


def test_documented_time_limits_follow_from_the_defaults() -> None:
    """The page's time limits follow from the defaults.

    A silence is harmless for the election rounds minus one. The limit for ``query`` is how long a client waits.
    """
    paxos = PaxosOptions()
    assert paxos.heartbeat_interval_s * (paxos.election_rounds - 1) == pytest.approx(0.2)
    assert f"`election_rounds` = {paxos.election_rounds} heartbeats of {paxos.heartbeat_interval_s} s" in PAGE
    assert f"after {CLIENT.hung_after_s} s of silence" in PAGE
    longer_s = [round(CLIENT.hung_after_s * times, 1) for times in (SLOWER_TIMES, SLOWEST_TIMES)]
    assert "then it waits {} s, then {} s".format(*longer_s) in PAGE
    assert f"up to {SLOWEST_TIMES} times, and resets after {PATIENT_S:.0f} s" in PAGE
    assert limit_of("Changed keys in memory") == f"`[node] unflushed_keys_max`, {NodeOptions().unflushed_keys_max:,}"


class Writer(replog.StateMachine):
    """A state machine that produces a key, value, reply or error of the requested size, to test the limits."""

    def apply(self, state: replog.State, command: replog.Command) -> bytes:
        what, _, count = command.payload.decode().partition(" ")
        number = int(count)
        match what:
            case "key":
                state.put(b"k" * number, b"")
            case "value":
                state.put(b"k", bytes(number))
            case "keys":
                for index in range(number):
                    state.put(b"%d" % index, b"")
            case "values":
                for index in range(number // VALUE_BYTES_MAX + 1):
                    state.put(b"%d" % index, bytes(min(VALUE_BYTES_MAX, number - index * VALUE_BYTES_MAX)))
            case "reply":
                return bytes(number)
            case "error":
                raise ValueError("x" * number)
        return b""

    def query(self, view: replog.StateView, request: bytes) -> bytes:
        return bytes(int(request))


@pytest.mark.slow
async def test_command_limits_are_enforced_at_the_documented_values(tmp_path: Path) -> None:
    """A command at each limit succeeds. A command beyond it fails, and the replica keeps running."""
    (port,) = reserved_ports(1)
    members = {"n1": f"127.0.0.1:{port}"}
    replog.format_directory(tmp_path / "n1", node="n1", members=members, cluster="limits")
    config = replog.ReplicaConfig(data_dir=tmp_path / "n1", members=members)
    options = replog.ClientOptions(timeout_s=30.0)
    async with replog.open_replica(config, Writer(), options=options) as replica:
        for what, most in {
            "key": KEY_BYTES_MAX, "value": VALUE_BYTES_MAX, "keys": WRITES_MAX, "values": WRITES_BYTES_MAX,
            "reply": REPLY_BYTES_MAX,
        }.items():  # fmt: skip
            beyond = most + (2_000 if what == "values" else 1)  # a small value is not counted
            await replica.submit(f"{what} {most}".encode())
            with pytest.raises(replog.CommandFailed, match="ValueError"):
                await replica.submit(f"{what} {beyond}".encode())
        with pytest.raises(replog.CommandFailed) as caught:
            await replica.submit(b"error 5000")
        assert len(caught.value.text) == FAILURE_BYTES_MAX
        with pytest.raises(replog.CommandTooLarge):
            await replica.submit(bytes(config.node.command_bytes_max + 1))
        with pytest.raises(replog.CommandFailed):
            await replica.query(b"%d" % (ANSWER_BYTES_MAX + 1))
