"""Chooses the limits, delays and fault rates of one simulation (swarm testing: Groce et al., ISSTA 2012).

Each group of parameters has its own random stream, so adding a parameter to one group does not change the others.
"""

import math
from random import Random
from typing import NamedTuple

import attrs

from replog.apply.deltas.parts import PART_BYTES
from replog.apply.deploys.versions import BASE_CLUSTER_VERSION, CLUSTER_VERSION_16, NEWEST_CLUSTER_VERSION
from replog.apply.execution.time_slice import STEP_MAX
from replog.apply.sessions.session_table import SessionOptions
from replog.client.options import ClientOptions
from replog.node.settings import NodeOptions
from replog.paxos.ballot import NodeId
from replog.paxos.membership import Membership
from replog.paxos.options import PaxosOptions
from replog.storage.log.journal.store import CHECKPOINT_AGE_S

from .clients.client import ClientParameters
from .clients.links import LinkFaultParameters
from .clients.watcher import WATCHERS_MAX
from .disk import JOURNAL_BYTES_LARGE, JOURNAL_BYTES_SMALL
from .host.options import HostOptions
from .network import NetworkFaultParameters
from .scheduler import Scheduler

FAR_S = 0.07
"""A one-way latency whose round trip exceeds the heartbeat interval, which makes leadership unstable."""
NEAR_S = 0.005
"""A one-way latency that is low enough for elections to succeed."""
BUFFER_BYTES = 2**26
"""A client write buffer size that no simulated client can fill."""


PREVIOUS_CLUSTER_RATE = 0.2
"""The share of seeds that start at a recent release's cluster version, unless they start at the oldest."""
CERTIFIED_CLUSTER_RATE = 0.3
"""The share of those that start at the last version with digest certificates, and not at the previous release's."""
NODES_WITH_CHANGES = 7
"""The number of hosts, including spares, in a simulation with membership changes."""
MEMBERSHIP_CHANGE_RATE = 0.5
"""The share of seeds that change membership. The others keep the checks that need a fixed membership."""
OLD_CLUSTER_RATE = 0.1
"""The share of seeds whose cluster starts at the oldest cluster version, which a leader then raises."""
OLD_UPGRADE_RATE = 0.8
"""The share of both kinds of seeds whose nodes start with old code and are upgraded."""
UPGRADE_RATE = 0.3
"""The same share for the other seeds."""
DEPLOY_RATE = 0.5
"""The share of seeds that deploy other code."""
SHARED_RATE = 0.3
"""The share of seeds whose built-in machine starts as a deterministic one, which every replica runs."""


class SwarmParameters(NamedTuple):
    """The parameters of one simulation. ``hosts`` covers the initial members and the spare nodes."""

    membership: Membership
    hosts: dict[NodeId, HostOptions]
    faults: NetworkFaultParameters
    clients: ClientParameters
    has_deploys: bool
    is_shared: bool


def draw(
    scheduler: Scheduler,
    replicas: int | None,
    *,
    are_members_changed: bool | None,
    are_commands_long: bool = False,
    is_deploy_given: bool = False,
    may_start_old: bool = True,
    has_migration: bool = False,
) -> SwarmParameters:
    """Choose all parameters of a simulation except its fault schedule.

    Args:
        replicas: The number of voters. With None, the seed decides.
        are_members_changed: Whether to add spare nodes for membership changes. With None, the seed decides.
        are_commands_long: Whether commands can be large. If not, queues may fit only a few short commands.
        is_deploy_given: Whether the user has named code to deploy. If not, the seed decides whether there are deploys.
        may_start_old: Whether the state machine can run at the oldest cluster version, that is, has version 1.
        has_migration: Whether the state machine is a service with several versions, which most seeds then upgrade.
    """
    membership = _draw_membership(scheduler, replicas)
    if are_members_changed is None:
        are_members_changed = scheduler.stream("membership changes").random() < MEMBERSHIP_CHANGE_RATE
    first_spare = len(membership.members) + 1
    spares = range(first_spare, max(first_spare, NODES_WITH_CHANGES) + 1) if are_members_changed else ()
    nodes = (*membership.members, *map(NodeId, spares))
    paxos = _draw_paxos(scheduler, are_commands_long)
    sessions = _draw_sessions(scheduler.stream("sessions"))
    changes = scheduler.stream("sessions later")
    later = _draw_sessions(changes) if changes.random() < 0.3 else sessions
    later = attrs.evolve(later, digest_interval_slots=sessions.digest_interval_slots)
    faults = _draw_network(scheduler, are_commands_long)
    founding_version = _draw_founding_version(scheduler, may_start_old and not is_deploy_given)
    hosts = {
        node: _draw_host(scheduler, node, paxos, sessions, later, founding_version, are_commands_long) for node in nodes
    }
    upgrades = scheduler.stream("has upgrades")
    is_upgradable = founding_version < NEWEST_CLUSTER_VERSION or has_migration
    if upgrades.random() < (OLD_UPGRADE_RATE if is_upgradable else UPGRADE_RATE) and not is_deploy_given:
        rollback_rate = upgrades.choice((0.02, 0.3))
        hosts = {node: attrs.evolve(options, rollback_rate=rollback_rate) for node, options in hosts.items()}
    has_deploys = is_deploy_given or scheduler.stream("has deploys").random() < DEPLOY_RATE
    is_shared = scheduler.stream("is shared").random() < SHARED_RATE
    clients = _draw_clients(scheduler, paxos, are_commands_long)
    return SwarmParameters(membership, hosts, faults, clients, has_deploys, is_shared)


def _draw_founding_version(scheduler: Scheduler, may_start_old: bool) -> int:
    is_old = scheduler.stream("cluster version").random() < OLD_CLUSTER_RATE
    is_previous = scheduler.stream("previous cluster version").random() < PREVIOUS_CLUSTER_RATE
    if not may_start_old:
        return NEWEST_CLUSTER_VERSION
    if is_old:
        return BASE_CLUSTER_VERSION
    if not is_previous:
        return NEWEST_CLUSTER_VERSION
    is_certified = scheduler.stream("certified cluster version").random() < CERTIFIED_CLUSTER_RATE
    return CLUSTER_VERSION_16 if is_certified else NEWEST_CLUSTER_VERSION - 1


def _draw_membership(scheduler: Scheduler, replicas: int | None) -> Membership:
    draw = scheduler.stream("membership")
    count = replicas or draw.choices((3, 5, 1), (55, 40, 5))[0]
    voters = tuple(NodeId(n) for n in range(1, count + 1))
    return Membership(1, voters, (NodeId(count + 1),) if draw.random() < 0.15 else ())


def _draw_paxos(scheduler: Scheduler, are_commands_long: bool) -> PaxosOptions:
    """Choose the Paxos options, which all members share."""
    draw = scheduler.stream("paxos")
    window = draw.choice((1, 4, 64))
    return PaxosOptions(
        window_slots=window,
        accept_ahead_slots_max=max(window, draw.choice((8, 256))),
        undurable_slots_max=draw.choice((1, 1, 4)),
        batch_submissions_max=draw.choice((1, 3, 4096)),
        queue_submissions_max=draw.choice((2, 16, 16384)),
        queue_bytes_max=draw.choice((2**25 if are_commands_long else 200, 2**25, 2**25)),
        reads_waiting_max=draw.choice((1, 16384, 16384)),
        piece_slots_max=draw.choice((1, 2, 64)),
        piece_bytes_max=draw.choice((64, 4096, 2**20)),
        peer_in_flight_bytes_max=draw.choice((256, 2**20)),
        resend_interval_s=draw.choice((0.05, 0.25)),
        disk_stall_s=draw.choice((0.3, 1.0)),
        are_invariants_checked=True,
        hold_s=draw.choice((0.0, 0.001, 0.03)),
        priority_wait_rounds=scheduler.stream("priority wait").choice((1, 4, 30)),
    )


def _draw_sessions(draw: Random) -> SessionOptions:
    """Choose the session options, which all members share."""
    return SessionOptions(
        sessions_max=draw.choice((3, 6, 1000)),
        session_idle_max_s=draw.choice((1, 60, 3600)),
        replies_kept_max=draw.choice((1, 3, 65_536)),
        digest_interval_slots=draw.choice((1, 16)),
    )


def _draw_host(
    scheduler: Scheduler,
    node: NodeId,
    paxos: PaxosOptions,
    sessions: SessionOptions,
    later: SessionOptions,
    founding_version: int,
    are_commands_long: bool,
) -> HostOptions:
    """Choose options for one node independently, so that no node can rely on another's settings or speed."""
    draw = scheduler.stream(f"options {node}")
    journal = scheduler.stream(f"journal {node}")
    memory = scheduler.stream(f"memory {node}")
    deltas = scheduler.stream(f"deltas {node}")
    watches = scheduler.stream(f"watches {node}")
    return HostOptions(
        paxos=paxos,
        sessions=sessions,
        sessions_later=later,
        founding_version=founding_version,
        node=NodeOptions(
            flush_interval_s=draw.choice((0.02, 0.2)),
            log_tail_slots=draw.choice((0, 2, 20, 1000)),
            state_piece_bytes=draw.choice((64, 4096)),
            image_idle_max_s=0.5,
            scrub_interval_s=0.5,
            storage_check_interval_s=0.05,
            unflushed_keys_max=draw.choice((1, 5, 250_000)),
            apply_slots_max=draw.choice((1, 4, 64)),
            thrift_s=draw.choice((0.0, 0.005)),
            inbox_submissions_max=draw.choice((1, 10, 65_536)),
            follow_credit_max=draw.choice((1, 5, 1024)),
            watchers_max=watches.choice((WATCHERS_MAX, 10_000)),
            watch_history_bytes=watches.choice((1, 1500, 2**26, 2**26)),
            watch_linger_s=watches.choice((0.2, 60.0)),
            watch_page_bytes=watches.choice((2**14 if are_commands_long else 100, 2**18)),
            watch_snapshot_timeout_s=watches.choice((30.0 if are_commands_long else 0.5, 30.0)),
            turn_s_max=0.02,
            gather_s=scheduler.stream(f"gathering {node}").choice((0.0, 0.02, 0.05)),
            silent_rounds_max=scheduler.stream(f"silence {node}").choice((3, 10, 10)),
            leader_priority=scheduler.stream(f"priority {node}").choice((0, 0, 0, 1, 2)),
        ),
        awaits_commits=scheduler.stream(f"local readers {node}").random() < 0.15,
        flush_s=draw.choice((0.001, 0.05)),
        install_s=draw.choice((0.0005, 0.02, 0.3)),
        turn_delay_s=draw.choice((0.0, 0.0, 0.0005)),
        apply_s=draw.choice((0.0, 0.0, 0.001, 0.015)),
        cut_rate=draw.choice((0.0, 0.1)),
        batch_cut_rate=deltas.choice((0.0, 0.3)),
        part_bytes=deltas.choice((PART_BYTES, 2_000 if are_commands_long else 100, 200 if are_commands_long else 60)),
        query_cut_rate=scheduler.stream("long queries").choice((0.0, 0.0, 0.0, 0.5)),
        step_max=scheduler.stream(f"step {node}").choice((1, 1, 3, STEP_MAX)),  # 1 lets small slots be interrupted
        submit_s=draw.choice((0.0, 0.0, 0.0, 0.025)),
        hear_s=scheduler.stream(f"hearing {node}").choice((0.0, 0.0, 0.001)),
        durable_here_rate=draw.choice((0.0, 0.5)),
        slow_reader_s=draw.choice((0.0, 0.0, 0.01)),
        client_buffer_bytes_max=draw.choice((BUFFER_BYTES, BUFFER_BYTES, 1000)),
        client_flip_rate=draw.choice((0.0, 0.0, 0.02)),
        pings_max=draw.choice((0, 0, 20)),
        memory_error_rate=draw.choice((0.0, 0.0, 0.02)) * memory.choice((1, 20)),  # often enough for two in one slot
        clock_rate=draw.choice((1.0, 1.0, 0.95, 1.05)),
        install_crash_rate=draw.choice((0.0, 0.5)),
        journal_rate=journal.choice((0.0, 0.5, 0.9)),
        journal_bytes=journal.choice((JOURNAL_BYTES_SMALL, JOURNAL_BYTES_LARGE)),
        start_cut_rate=journal.choice((0.0, 0.3)),
        checkpoint_age_s=journal.choice((0.05, CHECKPOINT_AGE_S)),
    )


def _draw_network(scheduler: Scheduler, are_commands_long: bool) -> NetworkFaultParameters:
    draw = scheduler.stream("weather")
    return NetworkFaultParameters(
        loss=draw.choice((0.0, 0.0, 0.01, 0.1)),
        duplication=draw.choice((0.0, 0.0, 0.05)),
        delay_s=draw.choice((0.0002, 0.0002, 0.001, 0.001, 0.005, 0.005, FAR_S)),
        queue_s=draw.choice((0.0, 0.0, 0.0, 0.001)),
        straggler_rate=draw.choice((0.0, 0.0, 0.02)),
        is_ordered=draw.random() < 0.6,
        piece_loss=draw.choice((0.0, 0.0, 0.4)),
        flip_rate=draw.choice((0.0, 0.0, 0.005, 0.05)),
        value_bytes_per_s=scheduler.stream("slow links").choice((0.0, 0.0, 0.0, 0.0, 300.0, 3_000.0))
        * (1_000 if are_commands_long else 1),  # keep the link slow relative to the command size
    )


def _draw_clients(scheduler: Scheduler, paxos: PaxosOptions, are_commands_long: bool) -> ClientParameters:
    draw = scheduler.stream("client weather")
    reads = scheduler.stream("read options")
    follower_reads = reads.random() < 0.6
    submission_bytes_max = draw.choice((2**20 if are_commands_long else 100, 2**20, 2**20))
    return ClientParameters(
        links=LinkFaultParameters(
            break_rate=draw.choice((0.0, 0.0, 0.01, 0.05)),
            stall_rate=draw.choice((0.0, 0.0, 0.005)),
        ),
        options=ClientOptions(
            in_flight_commands_max=draw.choice((2, 16_384, 16_384)),
            waiting_commands_max=draw.choice((4, 262_144, 262_144)),
            follower_reads=follower_reads,
        ),
        min_slot_rate=reads.choice((0.0, 0.5)),
        reader_rate=0.5 if follower_reads else 0.0,
        think_s=draw.choice((0.01, 0.03, 0.1)),
        burst_max=draw.choice((1, 4)),
        timeouts_s=draw.choice(((math.inf,), (0.1, 0.5, 3.0, math.inf))),
        abandon_rate=draw.choice((0.0, 0.0, 0.05)),
        submission_bytes_max=min(submission_bytes_max, paxos.queue_bytes_max // 2),  # larger ones never fit the queue
        restart_rate=draw.choice((0.0, 0.0, 0.05)),
    )
