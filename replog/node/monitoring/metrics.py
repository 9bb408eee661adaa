"""Every metric of a node, in one table: what it is called, what it means, and where it is read.

The table makes what ``/metrics`` says and ``docs/METRICS.md``. What is read here is counted anyway, by whoever does the
work, in plain numbers; reading takes the same time however many sessions, keys and slots there are.

Never: count anything.
"""

from __future__ import annotations

import resource
import time
from collections.abc import Callable, Iterator, Mapping
from typing import Final, TypeVar

import attrs
import trio

from replog.apply.applier import Applier
from replog.net.link import Link
from replog.net.tls.credentials import Credentials
from replog.node.driver.driver import Driver
from replog.paxos.ballot import NodeId, node_name
from replog.paxos.effects import Refusal
from replog.paxos.replica import Replica, ReplicaStatistics
from replog.process.resources import losses
from replog.storage.log.writer import WriterStatistics

from .node_view import Observed
from .prometheus import Family, Kind, One
from .sampler import Sampler
from .status import RELEASE, answer_times, slots_behind

WATCHED_EVENTS: Final = ("slot_damaged", "damage_repaired", "stepped_down", "disk_stalled", "turn_took_long")
"""Told from the beginning: of a counter that is not there before it is 1, no increase is ever seen."""
UNITS: Final = ("seconds", "bytes", "slot", "slots")
_Value = TypeVar("_Value", bound=float)


class Look:
    """A node at one moment; what is asked for more than once is asked once."""

    def __init__(self, node: Observed) -> None:
        self.node: NodeId = node.node
        self.driver: Driver = node.driver
        self.replica: Replica = node.replica
        self.applier: Applier = node.applier
        self.counted: Mapping[str, int] = node.driver.applying.counts()
        self.core: ReplicaStatistics = node.replica.statistics()
        self.log: WriterStatistics = node.log_port.statistics()
        self.events: dict[str, int] = dict(node.log.counts)
        self.told_ms: Mapping[str, int] = node.log.last_ms
        self.links: Mapping[str, int] = dict(node.transport.counts)
        self.peer_links: Mapping[NodeId, Link] = node.transport.peer_links
        self.bytes_max: int | None = node.config.log.bytes_max
        self.links_open: int = len(node.transport.places)
        self.credentials: Credentials | None = node.transport.trust.credentials
        self.pulse: Sampler = node.pulse
        self.uptime_s: float = node.uptime_s
        self.turns_s: float = node.long_turns.total_s
        self.storage_bytes: Mapping[str, int] = {
            "log": node.log_store.file_bytes,
            "state": node.state_store.file_bytes,
        }


@attrs.frozen
class Metric:
    """One row of the table.

    Parameters
    ----------
    name: its unit stands last; behind it ``_total``, if it counts.
    read: a number, or several by the value of ``label``.
    """

    name: str
    meaning: str
    read: Callable[[Look], One | Mapping[str, One]]
    label: str = ""
    is_histogram: bool = False

    @property
    def kind(self) -> Kind:
        return "counter" if self.name.endswith("_total") else "histogram" if self.is_histogram else "gauge"

    @property
    def unit(self) -> str:
        """Empty: it counts things."""
        last = self.name.removesuffix("_total").rpartition("_")[2]
        return last if last in UNITS else ""

    def family(self, look: Look) -> Family:
        """With what it is now."""
        found = self.read(look)
        return Family(
            self.name, self.kind, self.meaning, self.label, found if isinstance(found, Mapping) else {"": found}
        )


def families(node: Observed) -> Iterator[Family]:
    """All metrics of a node as they are now."""
    look = Look(node)
    return (metric.family(look) for metric in METRICS)


def _by_node(values: Mapping[NodeId, _Value]) -> dict[str, One]:
    return {node_name(node): value for node, value in values.items()}


def _members(look: Look) -> dict[str, One]:
    membership = look.replica.membership
    return {"voter": len(membership.voters), "learner": len(membership.learners)}


def _connected(look: Look) -> dict[str, One]:
    heard = look.replica.peers_heard
    return {node_name(peer): int(peer in heard) for peer in look.replica.membership.members if peer != look.node}


def _submissions(look: Look) -> dict[str, One]:
    serving = look.driver.serving
    refused = dict.fromkeys([refusal.value for refusal in Refusal], 0) | serving.refusals
    return {"taken": serving.submissions - serving.refusals.total(), **refused}


def _log_age_s(look: Look) -> dict[str, One]:
    begins_ms = look.pulse.log_begins_ms
    return {"": max(0.0, time.time() - begins_ms / 1000)} if begins_ms else {}


def _fetched_s(look: Look) -> dict[str, One]:
    began_ms, ended_ms = look.told_ms.get("state_transfer_began", 0), look.told_ms.get("state_installed", 0)
    return {"": (ended_ms - began_ms) / 1000} if 0 < began_ms <= ended_ms else {}


def _queue_bytes(look: Look) -> int:
    return next(size.count for size in look.replica.sizes() if size.what == "queued bytes")


def _clock_offset_s(look: Look) -> float:
    return (look.replica.clock_offset_ms or 0) / 1000


def _certificate_left_s(look: Look) -> dict[str, One]:
    credentials = look.credentials
    return {} if credentials is None else {"": credentials.valid_until.timestamp() - time.time()}


def _resident_bytes(_look: Look) -> dict[str, One]:
    try:
        with open("/proc/self/statm", encoding="ascii") as file:
            return {"": int(file.read().split()[1]) * resource.getpagesize()}
    except OSError:  # a sandbox without /proc
        return {}


METRICS: Final = (
    # who leads
    Metric("replog_build_info", "1; which release runs.", lambda _look: {RELEASE: 1}, "version"),
    Metric("replog_uptime_seconds", "Since the node started.", lambda look: look.uptime_s),
    Metric("replog_is_leader", "1 on the node that leads.", lambda look: int(look.replica.is_leading)),
    Metric("replog_has_leader", "1 if the node knows who leads.", lambda look: int(bool(look.replica.leader))),
    Metric(
        "replog_has_quorum",
        "1 if the node hears a leader that reaches a quorum, or is one.",
        lambda look: int(look.replica.is_quorum_heard),
    ),
    Metric("replog_is_voting", "1 if the node has a vote and uses it.", lambda look: int(look.replica.is_voting)),
    Metric(
        "replog_is_abstaining",
        "1 if the node has a vote and does not use it, because it can't trust its disk.",
        lambda look: int(look.replica.membership.is_voter(look.node) and not look.replica.is_voting),
    ),
    Metric(
        "replog_ballots_started_total", "How often the node stood for election.", lambda look: look.core.ballots_begun
    ),
    Metric("replog_ballots_won_total", "How often it came to lead.", lambda look: look.core.times_leader),
    Metric(
        "replog_leader_changes_total",
        "How often the node came to follow another leader, or itself.",
        lambda look: look.events.get("leader_changed", 0),
    ),
    Metric("replog_members", "Members, by role, as the node's log says it.", _members, "role"),
    Metric("replog_membership_version", "Counts the changes of members.", lambda look: look.replica.membership.version),
    # the log
    Metric(
        "replog_chosen_slot",
        "The last slot that the node knows to be chosen, with all before it.",
        lambda look: look.replica.chosen_through,
    ),
    Metric(
        "replog_applied_slot",
        "The last slot that its state machine has run.",
        lambda look: look.applier.applied_through,
    ),
    Metric(
        "replog_durable_state_slot",
        "The state on its disk is at least this new.",
        lambda look: look.applier.durable_through,
    ),
    Metric(
        "replog_first_log_slot",
        "The first slot that is still in its log: a peer that lacks an earlier one needs the whole state.",
        lambda look: look.replica.compacted_through + 1,
    ),
    Metric(
        "replog_log_oldest_age_seconds",
        "How old the first commands are that are still in its log: a peer that was away for longer needs the state.",
        _log_age_s,
    ),
    Metric(
        "replog_state_fetch_seconds",
        "How long it took the last time that it fetched the whole state of a peer.",
        _fetched_s,
    ),
    Metric(
        "replog_apply_behind_seconds",
        "For how long slots that are chosen have waited to be applied.",
        lambda look: look.pulse.behind_s,
    ),
    Metric("replog_window_slots", "Proposed by this node and not chosen yet.", lambda look: look.core.slots_in_flight),
    Metric(
        "replog_oldest_proposal_seconds",
        "For how long the oldest slot that this node has proposed has waited to be chosen; 0: none does.",
        lambda look: look.driver.times.oldest_proposal_s,
    ),
    Metric("replog_queue_submissions", "Submissions that wait for a slot.", lambda look: look.core.submissions_waiting),
    Metric("replog_queue_bytes", "Their size.", _queue_bytes),
    Metric(
        "replog_batches_held_total",
        "Batches that waited a moment for what was on its way, as `hold_s` says.",
        lambda look: look.core.batches_held,
    ),
    # peers
    Metric("replog_peer_connected", "1 if the peer answers this node's heartbeats.", _connected, "node"),
    Metric(
        "replog_peer_answer_seconds",
        "How long a peer took to answer the newest heartbeat: the network, and its event loop.",
        lambda look: _by_node(answer_times(look.replica)),
        "node",
    ),
    Metric(
        "replog_peer_lag_slots",
        "Slots that this node knows to be chosen and the peer has not applied, as it last said.",
        lambda look: _by_node(slots_behind(look.replica)),
        "node",
    ),
    Metric(
        "replog_peer_sent_bytes_total",
        "Sent to a peer over the link that stands.",
        lambda look: _by_node({peer: link.bytes_sent for peer, link in look.peer_links.items()}),
        "node",
    ),
    Metric(
        "replog_peer_received_bytes_total",
        "Received from a peer over the link that stands.",
        lambda look: _by_node({peer: link.bytes_received for peer, link in look.peer_links.items()}),
        "node",
    ),
    # commands and reads
    Metric(
        "replog_submissions_total",
        "Submissions of clients, each of one command or more: taken, or refused and why.",
        _submissions,
        "outcome",
    ),
    Metric(
        "replog_commands_applied_total",
        "Commands that the state machine has run.",
        lambda look: look.counted["commands_applied"],
    ),
    Metric(
        "replog_commands_failed_total",
        "Those of them that raised, their writes undone.",
        lambda look: look.counted["commands_failed"],
    ),
    Metric(
        "replog_commands_repeated_total",
        "Commands that came again and were answered from their session.",
        lambda look: look.counted["commands_repeated"],
    ),
    Metric(
        "replog_command_seconds",
        "From a command's arrival at the leader until it was applied there; one value a slot, its first command's.",
        lambda look: look.driver.times.whole.quantiles(),
        is_histogram=True,
    ),
    Metric(
        "replog_stage_seconds",
        "The parts of that: waiting for a slot, the leader's own disk, the missing votes, the state machine.",
        lambda look: {stage: times.quantiles() for stage, times in look.driver.times.stages.items()},
        "stage",
        is_histogram=True,
    ),
    Metric(
        "replog_reads_total",
        "Queries that were taken; one that is refused is asked again, mostly of another node.",
        lambda look: {"linearizable": look.driver.serving.reads, "stale": look.driver.serving.reads_stale},
        "consistency",
    ),
    Metric(
        "replog_read_confirm_seconds",
        "From a linearizable read's arrival at the leader until a quorum had said that it leads still.",
        lambda look: look.driver.clients.reads.confirming_us.quantiles(),
        is_histogram=True,
    ),
    Metric("replog_sessions", "Sessions of clients that the log remembers.", lambda look: look.applier.sessions_open),
    Metric(
        "replog_sessions_expired_total",
        "Those that it let go of because their clients had said nothing for too long.",
        lambda look: look.counted["sessions_expired"],
    ),
    # disks
    Metric(
        "replog_log_commit_seconds",
        "How long the disk takes to make a group of writes durable.",
        lambda look: look.log.latencies_us,
        is_histogram=True,
    ),
    Metric(
        "replog_oldest_write_seconds",
        "For how long the oldest write of its log has been under way; 0: none is.",
        lambda look: look.replica.oldest_write_age_s(trio.current_time()),
    ),
    Metric("replog_log_records_total", "Slots written to the log.", lambda look: look.log.records),
    Metric("replog_log_record_bytes_total", "Their values.", lambda look: look.log.record_bytes),
    Metric(
        "replog_log_waits_for_space_total",
        "How often a write found the disk full and waited.",
        lambda look: look.log.waits_for_space,
    ),
    Metric(
        "replog_state_flushes_total", "How often the state was made durable.", lambda look: look.driver.jobs.flushes
    ),
    Metric(
        "replog_snapshot_chunks_total",
        "Pieces of the state, sent to peers that are too far behind for the log, or received.",
        lambda look: {"sent": look.driver.jobs.chunks_sent, "received": look.driver.jobs.chunks_stored},
        "direction",
    ),
    Metric(
        "replog_storage_bytes", "What the node's stores take on its disk.", lambda look: look.storage_bytes, "store"
    ),
    Metric(
        "replog_storage_free_bytes",
        "Of that, what was used once and is used again before the file grows. Files never shrink.",
        lambda look: look.pulse.free_bytes,
        "store",
    ),
    Metric(
        "replog_storage_limit_bytes",
        "How large the log may become, if `[log] bytes_max` says so.",
        lambda look: {"": look.bytes_max} if look.bytes_max else {},
    ),
    Metric(
        "replog_disk_free_bytes",
        "Free on the disk of its log or its state, whichever has less.",
        lambda look: look.pulse.disk_free_bytes,
    ),
    Metric("replog_disk_size_bytes", "The size of that disk.", lambda look: look.pulse.disk_size_bytes),
    Metric(
        "replog_storage_full",
        "1 while the node refuses new commands for want of room.",
        lambda look: int(look.replica.is_storage_full),
    ),
    # what is kept elsewhere
    Metric(
        "replog_backup_last_success_timestamp_seconds",
        "When the last good backup was done, as far as the node was told; 0: never.",
        lambda look: look.driver.jobs.backup_time_ms / 1000,
    ),
    Metric(
        "replog_archived_slot",
        "The last slot that is in an archive; 0: none that it knows of.",
        lambda look: look.applier.safe.archived_at(look.applier.applied_through),
    ),
    # is all well
    Metric(
        "replog_state_contradicted",
        "1 while its state differs from others' and no majority is known to hold it.",
        lambda look: int(look.replica.contradiction is not None),
    ),
    Metric(
        "replog_digest_slot",
        "Where the node has compared its state with its peers' last.",
        lambda look: look.applier.checkpoint()[0],
    ),
    Metric(
        "replog_clock_offset_seconds", "How far its clock is ahead of a quorum's; below 0: behind.", _clock_offset_s
    ),
    Metric(
        "replog_events_total",
        "Lines of the node's log at `info` and above, by event: OPERATING.md says what each means.",
        lambda look: dict.fromkeys(WATCHED_EVENTS, 0) | look.events,
        "event",
    ),
    Metric(
        "replog_links_total",
        "Links that were refused, dropped or closed, by what happened.",
        lambda look: look.links,
        "what",
    ),
    Metric("replog_links_open", "Clients and visitors.", lambda look: look.links_open),
    Metric(
        "replog_certificate_left_seconds",
        "Until the node's certificate or its authority expires; absent without TLS.",
        _certificate_left_s,
    ),
    Metric("replog_losses_total", "What the process could not keep or tell.", lambda _look: dict(losses), "what"),
    # the process
    Metric(
        "replog_turn_seconds_total",
        "Time in which the event loop worked on turns; at a rate near 1 the node has no more to give.",
        lambda look: look.turns_s,
    ),
    Metric(
        "replog_event_loop_late_seconds",
        "How late the event loop was at worst, in the last two seconds.",
        lambda look: look.pulse.activity.late_ms / 1000,
    ),
    Metric(
        "process_cpu_seconds_total", "Of the whole process, its threads included.", lambda _look: time.process_time()
    ),
    Metric("process_resident_memory_bytes", "Memory that the process has.", _resident_bytes),
)
"""In the order of the page."""
