"""The whole core through its public interface, with several replicas, instant messages and scripted writes."""

import random
from collections import deque
from collections.abc import Callable

import attrs
import msgspec
import pytest

from replog.paxos.ballot import BALLOT_ZERO, NodeId, Slot
from replog.paxos.effects import Effects, NoticeKind, Refusal
from replog.paxos.membership import Membership
from replog.paxos.messages import (
    Accept,
    AcceptedSlot,
    BelowFloor,
    FetchSnapshot,
    Heartbeat,
    HeartbeatReply,
    Learn,
    LearnRequest,
    Message,
    Nack,
    Prepare,
    Promise,
    SnapshotChunk,
    TransferLeadership,
)
from replog.paxos.options import PaxosOptions
from replog.paxos.recovered_state import RecoveredState
from replog.paxos.replica import Replica
from replog.paxos.replication.proposer import Role
from replog.paxos.shared.pending_writes import Written
from replog.paxos.values import Batch, encode_value, stamp_of

from .build import N1, N2, N3, N4, THREE, accept, ballot, checksum, record, recovered, unnumbered


def checked(options: PaxosOptions | None) -> PaxosOptions:
    """Return the options with the core's invariant checks enabled after every input."""
    return attrs.evolve(options or PaxosOptions(), are_invariants_checked=True)


class ThreeReplicas:
    """Three replicas on one clock; ``run`` moves time, messages and writes until nothing is left to do."""

    def __init__(self, starts: dict[NodeId, RecoveredState] | None = None, options: PaxosOptions | None = None) -> None:
        self.now_s = 0.0
        self.wall_ms = 0
        self.log: dict[NodeId, dict[Slot, AcceptedSlot]] = {node: {} for node in THREE.voters}
        self.released: dict[NodeId, list[AcceptedSlot]] = {node: [] for node in THREE.voters}
        self.notices: list[tuple[NodeId, NoticeKind]] = []
        self.effects: list[tuple[NodeId, Effects]] = []
        self.down: set[NodeId] = set()
        self.stalled: set[NodeId] = set()
        self.under_way: deque[tuple[NodeId, NodeId, Message]] = deque()
        self.replicas = {
            node: Replica(
                node=node,
                options=checked(options),
                recovered=(starts or {}).get(node, recovered()),
                random=random.Random(node),
                checksum=checksum,
                now_s=0.0,
                time_ms=0,
            )
            for node in THREE.voters
        }

    def take(self, node: NodeId) -> None:
        """Carry out the node's effects until none remain. Writes finish immediately unless its disk is stalled."""
        replica = self.replicas[node]
        while True:
            effects = replica.take_effects()
            self.effects.append((node, effects))
            self.notices += [(node, notice.kind) for notice in effects.notices]
            self.released[node] += effects.release
            self.under_way.extend((node, outbound.target, outbound.message) for outbound in effects.send)
            for read in effects.slot_reads:
                replica.on_slots_read(
                    read.target,
                    [self.log[node][Slot(n)] for n in range(read.from_slot, read.through + 1)][: read.slots_max],
                )
            if effects.write is None or node in self.stalled:
                if not effects.slot_reads:
                    return
                continue
            self.log[node].update({record.slot: record for record in effects.write.slots})
            self.under_way.extend((node, outbound.target, outbound.message) for outbound in effects.send_after_write)
            replica.on_written(effects.ticket)

    def deliver(self) -> None:
        while self.under_way:
            sender, target, message = self.under_way.popleft()
            if not {sender, target} & self.down:
                self.replicas[target].on_message(sender, message)
                self.take(target)

    def run(self, seconds: float) -> None:
        for _ in range(round(seconds / 0.01)):
            self.now_s += 0.01
            for node in THREE.voters:
                if node not in self.down:
                    self.replicas[node].tick(self.now_s, self.wall_ms + int(self.now_s * 1000))
                    self.take(node)
            self.deliver()

    def leader(self) -> NodeId:
        (leader,) = [node for node, replica in self.replicas.items() if replica.is_leading and node not in self.down]
        return leader


class DelayedReplicas(ThreeReplicas):
    """A ``ThreeReplicas`` whose messages take ``delay_s`` each way."""

    def __init__(self, delay_s: float, options: PaxosOptions) -> None:
        super().__init__(options=options)
        self.delay_s = delay_s
        self.on_the_way: deque[tuple[float, deque[tuple[NodeId, NodeId, Message]]]] = deque()

    def deliver(self) -> None:
        self.on_the_way.append((self.now_s + self.delay_s, self.under_way))
        while self.on_the_way[0][0] <= self.now_s:
            arriving, self.under_way = self.on_the_way.popleft()[1], deque()
            for sender, target, message in arriving:
                self.replicas[target].on_message(sender, message)
                self.take(target)
            self.on_the_way.append((self.now_s + self.delay_s, self.under_way))
        self.under_way = deque()


class SlowReplicas(ThreeReplicas):
    """A ``ThreeReplicas`` with ordered connections, where each piece of a ``Promise`` takes ``piece_s`` to send."""

    def __init__(self, piece_s: float, starts: dict[NodeId, RecoveredState], options: PaxosOptions) -> None:
        super().__init__(starts, options)
        self.piece_s = piece_s
        self.arrivals: deque[tuple[float, NodeId, NodeId, Message]] = deque()
        self.free_at_s: dict[tuple[NodeId, NodeId], float] = {}

    def deliver(self) -> None:
        for sender, target, message in self.under_way:
            busy_s = self.piece_s if type(message) is Promise else 0.0
            at_s = self.free_at_s[sender, target] = max(self.now_s, self.free_at_s.get((sender, target), 0.0)) + busy_s
            self.arrivals.append((at_s, sender, target, message))
        self.under_way.clear()
        due = [arrival for arrival in self.arrivals if arrival[0] <= self.now_s]
        self.arrivals = deque(arrival for arrival in self.arrivals if arrival[0] > self.now_s)
        for _, sender, target, message in due:
            self.replicas[target].on_message(sender, message)
            self.take(target)


def test_a_candidate_keeps_waiting_while_promise_chunks_arrive() -> None:
    """A candidate keeps waiting while the pieces of a promise arrive.

    Each piece arrives within an election timeout, but all of them together take five timeouts. A new ballot would make
    the voters send every piece again.
    """
    held = recovered(promise=ballot(1), accepted=tuple(record(slot, ballot(1)) for slot in range(1, 31)))
    trio = SlowReplicas(0.05, dict.fromkeys(THREE.voters, held), PaxosOptions(piece_slots_max=1))
    trio.run(4.0)
    leader = trio.leader()
    assert trio.replicas[leader].chosen_through > 30


@pytest.mark.slow
@pytest.mark.parametrize(("round_trip_s", "rounds"), [(0.09, 3), (0.11, 3), (0.19, 3), (0.28, 4)])
def test_a_leader_is_stable_when_a_round_trip_exceeds_a_heartbeat_interval(round_trip_s: float, rounds: int) -> None:
    """A reply counts in the round in which it arrives, so a round trip may take more than one heartbeat interval."""
    trio = DelayedReplicas(round_trip_s / 2, PaxosOptions(election_rounds=rounds, resend_interval_s=0.5))
    trio.run(5.0)
    leader = trio.leader()
    trio.notices.clear()
    trio.run(15.0)
    assert {kind for _, kind in trio.notices} <= {NoticeKind.PEER_SILENT}, trio.notices  # a peer may miss a round
    assert {replica.leader for replica in trio.replicas.values()} == {leader}


def test_a_node_that_stepped_down_does_not_report_itself_as_leader() -> None:
    """A former leader names no leader until it hears one. Otherwise clients would take it for the leader again."""
    trio = ThreeReplicas()
    trio.run(1.0)
    old = trio.leader()
    replica = trio.replicas[old]
    assert replica.leader == old
    trio.down.update(node for node in THREE.voters if node != old)
    while replica.is_leading:
        trio.run(0.01)
        assert replica.leader in {old, None}
    for _ in range(100):
        assert replica.leader is None
        trio.run(0.01)


@pytest.mark.slow
def test_three_replicas_elect_one_leader_and_keep_it() -> None:
    """Without failures, exactly one election succeeds in 30 seconds."""
    trio = ThreeReplicas()
    trio.run(30.0)
    assert [kind for _, kind in trio.notices].count(NoticeKind.BECAME_LEADER) == 1
    assert {replica.leader for replica in trio.replicas.values()} == {trio.leader()}


def test_all_replicas_commit_a_submission_in_the_same_slot() -> None:
    """All replicas release the same values in the same slots: the barrier, then the submission."""
    trio = ThreeReplicas()
    trio.run(1.0)
    replica = trio.replicas[trio.leader()]
    assert replica.submit(b"order") is None
    trio.run(0.3)
    logs = [[(one.slot, one.value) for one in released] for released in trio.released.values()]
    assert logs[0] == logs[1] == logs[2]
    assert len(logs[0]) == 2
    assert replica.status().times_leader == 1


def test_a_status_does_not_change_with_later_events() -> None:
    """A status shares no mutable state with the replica, so an observer may keep it."""
    trio = ThreeReplicas()
    trio.run(1.0)
    replica = trio.replicas[trio.leader()]
    before = replica.status()
    text = repr(before)
    lost, kept = before.peers
    trio.down.add(lost)
    replica.on_link_closed(lost)
    assert replica.submit(b"order") is None
    trio.run(1.0)
    after = replica.status()
    assert repr(before) == text
    assert after.chosen_through == before.chosen_through + 1
    assert [node for node, peer in before.peers.items() if peer.is_heard and peer.is_connected] == [lost, kept]
    assert [node for node, peer in after.peers.items() if peer.is_heard or peer.is_connected] == [kept]


def test_a_status_gives_the_age_of_a_hanging_log_write() -> None:
    """The age counts up to the observer's clock, because a replica with a hanging disk may not have ticked since."""
    trio = ThreeReplicas()
    trio.run(1.0)
    leader = trio.leader()
    replica = trio.replicas[leader]
    assert replica.status().oldest_write_age_s(trio.now_s + 5) == 0
    trio.stalled.add(leader)
    assert replica.submit(b"order") is None
    trio.take(leader)
    assert replica.status().oldest_write_age_s(trio.now_s + 5) == pytest.approx(5)


def test_a_follower_refuses_submissions_and_reads() -> None:
    """A follower answers ``NOT_LEADER``, which tells the caller that nothing was done."""
    trio = ThreeReplicas()
    trio.run(1.0)
    follower = next(replica for replica in trio.replicas.values() if not replica.is_leading)
    assert follower.submit(b"x") is Refusal.NOT_LEADER
    assert follower.read(1) is Refusal.NOT_LEADER


def test_a_crashed_leader_is_replaced_within_three_rounds_of_a_closed_link() -> None:
    """Followers suspect the leader as soon as its connection closes. A submission in flight survives the failover."""
    trio = ThreeReplicas()
    trio.run(1.0)
    old = trio.leader()
    trio.replicas[old].submit(b"x")
    trio.take(old)
    trio.deliver()
    trio.down.add(old)
    for node, replica in trio.replicas.items():
        if node != old:
            replica.on_link_closed(old)
            trio.take(node)
    trio.deliver()
    trio.run(0.2)
    assert trio.leader() != old
    assert any(b"x" in one.value for one in trio.released[trio.leader()])


def test_leadership_is_transferred_on_request() -> None:
    """The requested node leads within 20 ms of the transfer."""
    trio = ThreeReplicas()
    trio.run(1.0)
    old = trio.leader()
    target = next(node for node in THREE.voters if node != old)
    assert trio.replicas[old].transfer_leadership(target) is None
    trio.run(0.02)
    assert trio.leader() == target


def test_an_impossible_leadership_transfer_is_refused_with_a_reason() -> None:
    """A transfer is refused on a follower, and for a target that leads, is no voter, is full or is unreachable.

    Only the refusals for a full or unreachable target are temporary (``may_pass``).
    """
    trio = ThreeReplicas()
    trio.run(1.0)
    old = trio.leader()
    other = next(node for node in THREE.voters if node != old)
    leading, following = trio.replicas[old], trio.replicas[other]

    def refused(replica: Replica, target: NodeId | None, reason: str, *, may_pass: bool = False) -> bool:
        refusal = replica.transfer_leadership(target)
        return refusal is not None and reason in refusal.reason and refusal.may_pass == may_pass

    assert refused(following, None, "does not lead")
    assert refused(leading, old, "leads already")
    assert refused(leading, N4, "not a voter")
    trio.replicas[other].on_storage_full(True)
    trio.run(0.3)
    assert refused(leading, other, "its disk is full", may_pass=True)
    leading.on_link_closed(other)
    assert refused(leading, other, "not answered", may_pass=True)
    for node in THREE.voters:
        leading.on_link_closed(node)
    assert refused(leading, None, "no other voter is reachable", may_pass=True)


def test_a_leader_with_a_stalled_disk_transfers_leadership() -> None:
    """A leader with a stalled disk is replaced, so clients wait only for ``disk_stall_s`` and an election."""
    trio = ThreeReplicas()
    trio.run(1.0)
    old = trio.leader()
    trio.stalled.add(old)
    trio.replicas[old].submit(b"x")
    trio.run(2.0)
    assert trio.leader() != old
    assert (old, NoticeKind.DISK_STALLED) in trio.notices


def test_a_leader_with_a_stalled_disk_stays_if_followers_were_also_slow() -> None:
    """The followers are idle, but their last writes were slow too, so a transfer would not help."""
    trio = ThreeReplicas()
    trio.run(2.0)
    leader = trio.leader()
    for replica in trio.replicas.values():
        replica._pending_writes.last_took_s = 0.6
    trio.stalled.update(THREE.voters)
    trio.replicas[leader].submit(b"a")
    trio.down = set(THREE.voters) - {leader}  # keep the followers from starting a write
    trio.run(0.01)
    trio.down = set()
    trio.run(3.0)
    assert trio.leader() == leader


def test_a_leader_with_a_full_disk_refuses_commands_and_is_replaced() -> None:
    """A leader with a full disk refuses new commands with ``STORAGE_FULL``, and another node takes over."""
    trio = ThreeReplicas()
    trio.run(1.0)
    old = trio.leader()
    trio.replicas[old].on_storage_full(True)
    assert trio.replicas[old].submit(b"x") is Refusal.STORAGE_FULL
    trio.run(0.2)
    assert trio.leader() != old
    trio.replicas[old].on_storage_full(False)


def test_a_read_waits_for_a_quorum_and_for_the_barrier() -> None:
    """The read index is at least the slot of the leader's barrier."""
    trio = ThreeReplicas()
    trio.run(1.0)
    leader = trio.leader()
    assert trio.replicas[leader].read(7) is None
    trio.run(0.02)
    (ready,) = [ready for node, effects in trio.effects if node == leader for ready in effects.reads]
    assert (ready.slot, ready.read_ids) == (1, (7,))


class UndecidedReplicas(ThreeReplicas):
    """A ``ThreeReplicas`` that elects leaders, but loses every ``Accept`` while ``is_losing`` is set."""

    is_losing = True

    def take(self, node: NodeId) -> None:
        super().take(node)
        if self.is_losing:
            self.under_way = deque(one for one in self.under_way if type(one[2]) is not Accept)


def test_elections_that_decide_nothing_do_not_keep_opening_slots() -> None:
    """P4: each leader adopts the earlier barriers, so it delays its own while too many slots are open.

    Once slots are chosen again, the barrier follows them, and the read and the submission that waited for it complete.
    """
    trio = UndecidedReplicas(options=PaxosOptions(window_slots=4, accept_ahead_slots_max=4))
    trio.run(1.0)
    trio.down.add(next(node for node in THREE.voters if node != trio.leader()))
    for _ in range(20):
        trio.run(0.3)
        assert trio.replicas[trio.leader()].transfer_leadership(None) is None
    trio.run(0.3)
    assert [kind for _, kind in trio.notices].count(NoticeKind.BECAME_LEADER) == 21
    assert max(replica.accepted_through for replica in trio.replicas.values()) == 5

    leader = trio.replicas[trio.leader()]
    assert (leader.read(7), leader.submit(b"order")) == (None, None)
    trio.run(0.1)
    assert (leader.accepted_through, leader.established_at) == (5, None)
    trio.is_losing = False
    trio.run(2.0)
    assert (leader.established_at, leader.chosen_through) == (6, 7)
    assert [ready.slot for _, effects in trio.effects for ready in effects.reads] == [6]


def test_reads_are_refused_when_leadership_is_lost() -> None:
    """No read hangs at a deposed leader (pitfall 17)."""
    trio = ThreeReplicas()
    trio.run(1.0)
    old = trio.leader()
    trio.down.update(node for node in THREE.voters if node != old)
    assert trio.replicas[old].read(7) is None
    trio.run(2.0)
    assert not trio.replicas[old].is_leading
    assert [read for _, effects in trio.effects for read in effects.reads_refused] == [7]


def test_a_node_that_was_down_catches_up() -> None:
    """A node that was down catches up from a peer's log, four slots at a time."""
    trio = ThreeReplicas(options=PaxosOptions(piece_slots_max=4))
    trio.run(1.0)
    leader = trio.leader()
    away = next(node for node in THREE.voters if node != leader)
    trio.down.add(away)
    for number in range(40):
        trio.replicas[leader].submit(b"%d" % number)
        trio.run(0.02)
    trio.down.discard(away)
    trio.run(1.0)
    assert [one.value for one in trio.released[away]] == [one.value for one in trio.released[leader]]


def single_replica(start: RecoveredState, options: PaxosOptions | None = None) -> Replica:
    return Replica(
        node=N1,
        options=checked(options),
        recovered=start,
        random=random.Random(1),
        checksum=checksum,
        now_s=0.0,
        time_ms=0,
    )


def test_messages_from_non_members_are_ignored() -> None:
    """A message from outside the membership changes nothing."""
    replica = single_replica(recovered())
    replica.on_message(NodeId(9), Prepare(ballot(9, 9), Slot(1)))
    assert replica.take_effects().write is None
    assert replica.promise == BALLOT_ZERO


def test_a_single_voter_leads_and_chooses_alone() -> None:
    """A cluster of one is its own quorum; every step still waits for its own disk."""
    replica = single_replica(recovered(membership=Membership(1, (N1,))))
    now_s = 0.0
    while not replica.is_leading:
        now_s += 0.05
        replica.tick(now_s, 0)
        effects = replica.take_effects()
        if effects.write is not None:
            replica.on_written(effects.ticket)
    refusal = replica.transfer_leadership(None)
    assert refusal is not None
    assert (refusal.reason, refusal.may_pass) == ("this cluster has no other voter", False)
    replica.submit(b"x")
    replica.read(1)
    released: list[AcceptedSlot] = []
    reads: list[int] = []
    for _ in range(5):
        effects = replica.take_effects()
        released += effects.release
        reads += [read_id for ready in effects.reads for read_id in ready.read_ids]
        if effects.write is not None:
            replica.on_written(effects.ticket)
    assert [one.slot for one in released] == [1, 2]
    assert reads == [1]


LATE_MS = 1_764_000_000_000


def first_stamp(replica: Replica) -> int:
    """Return the log time of the first batch that a single voter proposes. Its wall clock stays at 0 (1970)."""
    stamps: list[int] = []
    for step in range(1, 40):
        replica.tick(step * 0.05, 0)
        if replica.is_leading and not stamps:
            replica.submit(b"x")
        effects = replica.take_effects()
        for one in effects.write.slots if effects.write is not None else ():
            stamps += [stamp_of(one.value)] if b"x" in one.value else []
        if effects.write is not None:
            replica.on_written(effects.ticket)
    return stamps[0]


def test_a_new_leaders_timestamp_exceeds_that_of_an_adopted_value() -> None:
    """P11: the previous leader's timestamp is only in an accepted value that is not known to be chosen."""
    late = record(1, ballot(1), encode_value(Batch(LATE_MS, [b"y"])))
    start = recovered(promise=ballot(1), accepted=(late,), membership=Membership(1, (N1,)))
    assert first_stamp(single_replica(start)) > LATE_MS


def test_a_new_leaders_timestamp_exceeds_that_of_an_unapplied_slot() -> None:
    """P11: the node gets the log's newest timestamp at startup, even if that slot is not applied yet."""
    start = recovered(chosen_through=1, membership=Membership(1, (N1,)))
    assert first_stamp(single_replica(msgspec.structs.replace(start, log_time_ms=LATE_MS))) > LATE_MS


def test_a_new_leaders_timestamp_exceeds_that_of_its_applied_state() -> None:
    """P11: the timestamp comes from the applied state, because the log may be compacted up to that slot."""
    replica = single_replica(recovered(chosen_through=1, compacted_through=1, membership=Membership(1, (N1,))))
    replica.on_applied(Slot(1), Slot(0), b"", LATE_MS)
    assert first_stamp(replica) > LATE_MS


def test_a_new_leaders_timestamp_exceeds_that_of_a_learned_batch() -> None:
    """P11: a follower releases the last leader's batch and takes over before it has applied it."""
    trio = ThreeReplicas()
    for wall_ms in (0, LATE_MS, 0):  # all clocks leap and come back
        trio.wall_ms = wall_ms
        trio.run(0.5)
        trio.replicas[trio.leader()].submit(b"x")
        trio.run(0.5)
    before = trio.leader()
    trio.replicas[before].transfer_leadership(None)
    trio.run(0.5)
    successor = trio.replicas[trio.leader()]
    assert successor.node != before
    successor.submit(b"x")
    trio.run(0.5)
    stamps = [stamp for one in trio.released[successor.node] if (stamp := stamp_of(one.value))]
    assert len(stamps) == 4
    assert stamps == sorted(stamps)
    assert stamps[1] > LATE_MS


def test_a_promise_does_not_carry_a_doubted_clock() -> None:
    """P11: a new leader takes the quorum clock from the promises."""
    right_ms = 1_764_000_000_000
    replica = single_replica(msgspec.structs.replace(recovered(), log_time_ms=right_ms))
    for time_ms in (right_ms, 2 * right_ms):
        replica.tick(0.0, time_ms)
    replica.on_message(N2, Prepare(ballot(1, 2), Slot(1)))
    assert [one.message.time_ms for one in replica.take_effects().send_after_write] == [right_ms]


def test_chosen_through_is_written_together_with_the_next_slot() -> None:
    """The leader writes a new ``chosen_through`` together with the next slot, and not in a write of its own."""
    trio = ThreeReplicas()
    trio.run(1.0)
    leader = trio.leader()
    trio.effects.clear()
    for text in (b"one", b"two", b"three"):
        assert trio.replicas[leader].submit(text) is None
        trio.run(0.01)
    writes = [effects.write for node, effects in trio.effects if node == leader and effects.write is not None]
    assert [(write.slots[-1].slot, write.chosen_through) for write in writes] == [(2, 1), (3, 2), (4, 3)]


def test_a_repeated_prepare_is_answered_only_once_the_promise_is_durable() -> None:
    """P1: a repeated Prepare is not answered until the write of the promise is durable."""
    replica = single_replica(recovered())
    replica.on_message(N2, Prepare(ballot(1, 2), Slot(1)))
    first = replica.take_effects()
    replica.on_message(N2, Prepare(ballot(1, 2), Slot(1)))
    second = replica.take_effects()
    assert first.write is not None
    assert (second.write, second.send, second.send_after_write) == (None, [], [])
    replica.on_written(first.ticket)
    assert [outbound.target for outbound in replica.take_effects().send] == [N2]


def test_a_request_for_compacted_slots_is_answered_with_below_floor() -> None:
    """A peer that requests compacted slots gets ``BelowFloor``, and can then fetch a snapshot."""
    replica = single_replica(recovered(chosen_through=9, compacted_through=4))
    replica.on_message(N2, LearnRequest(Slot(3), Slot(9)))
    replica.on_message(N2, LearnRequest(Slot(5), Slot(99)))
    replica.on_message(N3, FetchSnapshot(b"image", 70))
    effects = replica.take_effects()
    assert [outbound.message for outbound in effects.send] == [BelowFloor(Slot(4), Slot(9))]
    assert [(read.from_slot, read.through) for read in effects.slot_reads] == [(5, 9)]
    assert [(send.target, send.snapshot, send.position) for send in effects.chunks_to_send] == [(N3, b"image", 70)]
    replica.on_slots_read(N2, [record(5, ballot(1))])
    assert [outbound.message for outbound in replica.take_effects().send] == [Learn(Slot(9), (record(5, ballot(1)),))]


def test_a_snapshot_install_advances_chosen_through_and_compaction_point() -> None:
    """After a snapshot install, ``chosen_through`` and the compaction point are at the snapshot's slot."""
    replica = single_replica(recovered(promise=ballot(2), accepted=(record(1, ballot(1)),)))
    replica.on_message(N2, BelowFloor(Slot(40), Slot(60)))
    effects = replica.take_effects()
    assert [unnumbered(outbound.message) for outbound in effects.send] == [FetchSnapshot(b"", 0)]
    replica.on_message(N2, SnapshotChunk(b"i", Slot(50), 0, checksum(b"d"), True, b"d"))
    assert [piece.is_last for piece in replica.take_effects().chunks_received] == [True]
    replica.on_state_installed(Slot(50))
    replica.on_compacted(Slot(50))
    assert (replica.chosen_through, replica.compacted_through, replica.status().goal) == (50, 50, 60)


def test_a_corrupt_slot_is_requested_and_abstention_is_reported() -> None:
    """P10: the replica requests a corrupt chosen slot from a peer, and reports in its replies that it abstains."""
    replica = single_replica(recovered(chosen_through=9, damaged_reason="the promise record is damaged"))
    assert not replica.status().is_voting
    replica.on_slot_damaged(Slot(4))
    replica.on_message(N2, Heartbeat(1, ballot(1, 2), Slot(9)))
    effects = replica.take_effects()
    assert NoticeKind.ABSTAINED in [notice.kind for notice in effects.notices]
    messages = [outbound.message for outbound in effects.send]
    assert LearnRequest(Slot(4), Slot(4)) in messages
    assert [message.is_voting for message in messages if isinstance(message, HeartbeatReply)] == [False]
    assert replica.local_state.abstain_reason


def test_a_newer_membership_in_the_log_is_adopted() -> None:
    """Quorums follow the newest membership released; a node that is no voter any more stops voting."""
    replica = single_replica(recovered())
    wider = Membership(2, (N2, N3, N4), (N1,))
    replica.on_message(N2, accept(1, ballot(1, 2), encode_value(wider)))
    replica.on_written(replica.take_effects().ticket)
    replica.on_message(N2, Heartbeat(1, ballot(1, 2), Slot(1)))
    notices = [notice.kind for notice in replica.take_effects().notices]
    assert NoticeKind.MEMBERSHIP_CHANGED in notices
    assert (replica.membership, replica.status().is_voting) == (wider, False)


def test_a_node_reports_divergence_if_a_quorum_has_another_digest() -> None:
    """A node reports divergence, with the slot, when a quorum has another digest for that slot."""
    replica = single_replica(recovered(chosen_through=16))
    replica.on_applied(Slot(16), Slot(16), b"mine")
    for node in (N2, N3):
        reply = HeartbeatReply(
            0, BALLOT_ZERO, False, False, True, Slot(16), Slot(16), Slot(16), Slot(0), Slot(16), b"theirs"
        )
        replica.on_message(node, reply)
    (notice,) = [one for one in replica.take_effects().notices if one.kind is NoticeKind.STATE_DIVERGED]
    assert notice.facts["slot"] == 16


def test_a_digest_mismatch_with_one_peer_does_not_stop_a_node() -> None:
    """One peer with another digest does not prove divergence. Only a quorum does."""
    replica = single_replica(recovered(chosen_through=16))
    replica.on_applied(Slot(16), Slot(16), b"mine")
    for node, digest in ((N2, b"theirs"), (N3, b"mine")):
        reply = HeartbeatReply(
            0, BALLOT_ZERO, True, True, True, Slot(16), Slot(16), Slot(16), Slot(0), Slot(16), digest
        )
        replica.on_message(node, reply)
    assert NoticeKind.STATE_DIVERGED not in [one.kind for one in replica.take_effects().notices]


def test_nacks_depose_a_leader_and_a_stale_transfer_starts_no_campaign() -> None:
    """Nacks from a quorum depose the leader. A late TransferLeadership for another ballot starts no campaign."""
    trio = ThreeReplicas()
    trio.run(1.0)
    leader = trio.replicas[trio.leader()]
    at = leader.promise
    for node in (NodeId(n) for n in THREE.voters if n != leader.node):
        leader.on_message(node, Nack(at, ballot(50, node)))
    assert not leader.is_leading
    leader.on_message(N2 if leader.node != N2 else N3, TransferLeadership(ballot(3, 3)))
    assert not [m for m in leader.take_effects().send_after_write if isinstance(m.message, Prepare | Accept)]


def replica_behind_snapshot() -> tuple[Replica, list[AcceptedSlot]]:
    """Return a replica at slot 10 that has received a snapshot at slot 50, and records 11 to 74 for a late Learn."""
    replica = single_replica(recovered(promise=ballot(1), chosen_through=10))
    replica.on_message(N2, BelowFloor(Slot(40), Slot(60)))
    replica.take_effects()
    replica.on_message(N2, SnapshotChunk(b"i", Slot(50), 0, checksum(b"d"), True, b"d"))
    replica.take_effects()
    return replica, [record(slot, ballot(2, 2)) for slot in range(11, 75)]


@pytest.mark.parametrize("is_written_first", [False, True])
def test_learned_slots_above_an_installed_snapshot_are_kept(*, is_written_first: bool) -> None:
    """P5, P7: learned slots above the snapshot stay chosen, so a deposed leader's Accept cannot overwrite them."""
    replica, lessons = replica_behind_snapshot()
    replica.on_message(N2, Learn(Slot(74), tuple(lessons)))
    effects = replica.take_effects()
    assert effects.write is not None
    assert effects.write.chosen_through == 74
    steps = [lambda: replica.on_state_installed(Slot(50)), lambda: replica.on_written(effects.ticket)]
    released: list[int] = []
    for step in reversed(steps) if is_written_first else steps:
        step()
        after = replica.take_effects()
        released += [one.slot for one in after.release]
        late = record(70, ballot(1, 3), b"lost")
        replica.on_message(N3, Accept(late.ballot, late.slot, late.crc, late.value, Slot(10)))
        write = replica.take_effects().write
        assert write is None or late not in write.slots
    assert replica.chosen_through == 74
    assert released == list(range(11 if is_written_first else 51, 75))


def test_compaction_may_be_reported_before_its_snapshot_install() -> None:
    """Compaction runs concurrently with a snapshot install, so the replica may hear of the compaction first."""
    replica, _lessons = replica_behind_snapshot()
    replica.on_compacted(Slot(50))
    assert replica.compacted_through == 10
    replica.on_state_installed(Slot(50))
    assert (replica.chosen_through, replica.compacted_through) == (50, 50)


def test_a_skipped_snapshot_leaves_the_log_positions_unchanged() -> None:
    """A skipped snapshot leaves the log positions unchanged, and the replica requests the missing data again."""
    replica, _lessons = replica_behind_snapshot()
    replica.on_state_skipped()
    assert (replica.chosen_through, replica.compacted_through) == (10, 0)
    assert replica.take_effects().send


def test_peer_state_of_a_removed_member_is_dropped() -> None:
    """The replica drops its state for a removed member, and adds a peer record for a new one.

    The removed node can still request slots, as a guest, until its connection closes.
    """
    replica = single_replica(recovered())
    replica.on_message(N2, Heartbeat(1, ballot(1, 2), Slot(0)))
    replica.on_message(N2, BelowFloor(Slot(3), Slot(9)))
    replica.on_message(N2, accept(1, ballot(1, 2), encode_value(Membership(2, (N1, N3, N4)))))
    replica.on_written(replica.take_effects().ticket)
    assert replica.leader == N2
    replica.on_message(N2, Heartbeat(2, ballot(1, 2), Slot(1)))
    replica.check_invariants()
    assert (list(replica._peers), replica.leader) == ([N3, N4], None)
    replica.on_slots_read(N2, [])
    replica.on_link_opened(N2)
    replica.on_link_closed(N2)
    replica.on_message(N2, LearnRequest(Slot(1), Slot(1)))
    assert [read.target for read in replica.take_effects().slot_reads] == [N2]
    assert (list(replica._peers), list(replica._peers.guests)) == ([N3, N4], [N2])
    replica.on_link_closed(N2)
    assert not replica._peers.guests


def test_a_stale_leader_does_not_propose_in_an_already_chosen_slot() -> None:
    """P5, P8: a leader that learns its next slot from a peer proposes nothing there.

    It steps down at the end of the heartbeat round, and drops the waiting submission.
    """
    trio = ThreeReplicas()
    trio.run(1.0)
    leader = trio.replicas[trio.leader()]
    other = next(node for node in THREE.voters if node != leader.node)
    taught = record(2, leader.promise.next_for(other), b"chosen by the others")
    leader.on_message(other, Learn(Slot(2), (taught,)))
    leader.on_written(leader.take_effects().ticket)
    assert leader.chosen_through == 2
    assert leader.submit(b"x") is None
    effects = leader.take_effects()
    assert not [one.message for one in effects.send if isinstance(one.message, Accept)]
    assert effects.write is None
    trio.down = {node for node in THREE.voters if node != leader.node}
    trio.run(0.2)
    assert not leader.is_leading
    notices = [notice for _, effects in trio.effects for notice in effects.notices]
    assert [one.facts["dropped"] for one in notices if one.kind is NoticeKind.STEPPED_DOWN] == [1]


def test_no_accept_is_sent_to_a_disconnected_peer_until_it_reconnects() -> None:
    """The leader sends no Accept to a disconnected peer. It sends the open proposal when the peer reconnects."""
    trio = ThreeReplicas()
    trio.run(1.0)
    leader = trio.replicas[trio.leader()]
    away = next(node for node in THREE.voters if node != leader.node)
    leader.on_link_closed(away)
    leader.submit(b"x")
    effects = leader.take_effects()
    to_away = [one.message for one in effects.send if one.target == away]
    assert not [message for message in to_away if isinstance(message, Accept)]
    leader.on_link_opened(away)
    to_away = [one.message for one in leader.take_effects().send if one.target == away]
    assert [message.slot for message in to_away if isinstance(message, Accept)] == [2]


def _sent_over_a_closed_link(replica: Replica) -> None:
    peer = next(iter(replica._peers.values()))
    peer.close_link()
    peer.in_flight[Slot(1)] = peer.in_flight_bytes = 7


BROKEN: dict[str, Callable[[Replica], object]] = {
    "its promise is below its ballot": lambda replica: setattr(replica._acceptor, "promise", BALLOT_ZERO),
    "what is chosen is not taught": lambda replica: replica._local_state.__dict__.update(received_through=Slot(0)),
    "what is chosen is open": lambda replica: replica._acceptor.accepted.update({Slot(1): record(1, ballot(1))}),
    "a lesson is chosen": lambda replica: replica._learner._taught.update({Slot(1): record(1, ballot(1))}),
    "more is applied than chosen": lambda replica: replica._local_state.on_applied(Slot(9)),
    "a member is not known": lambda replica: replica._peers.popitem(),
    "it leads and follows": lambda replica: setattr(replica._election, "leader", next(iter(replica._peers))),
    "it leads and takes nothing": lambda replica: setattr(replica._waiting, "is_open", False),
    "its window is miscounted": lambda replica: setattr(replica._proposer.inflight, "proposals_bytes", 1),
    "a gap is left in its window": lambda replica: setattr(replica._proposer.inflight, "next_slot", Slot(9)),
    "something is sent over a closed link": _sent_over_a_closed_link,
    "a write has no ticket": lambda replica: replica._pending_writes.queue.append(Written(0, 0.0, (), [], [])),
}


@pytest.mark.parametrize("broken", BROKEN.values(), ids=BROKEN)
def test_check_invariants_detects_inconsistent_replica_state(broken: Callable[[Replica], object]) -> None:
    """``check_invariants`` passes on a healthy leader, and fails after each corruption in ``BROKEN``."""
    trio = ThreeReplicas()
    trio.run(1.0)
    replica = trio.replicas[trio.leader()]
    replica.check_invariants()
    broken(replica)
    with pytest.raises(AssertionError):
        replica.check_invariants()


def test_a_candidate_with_a_quorum_gets_another_timeout_to_catch_up() -> None:
    """P4: a candidate with a quorum of promises gets another election timeout to catch up.

    Catching up takes one more round trip. One timeout for both steps would be too short for distant members.
    """
    replica = single_replica(recovered())
    replica.on_message(N2, TransferLeadership(BALLOT_ZERO))
    replica.on_written(replica.take_effects().ticket)
    at = replica.promise
    for number in range(1, 5):
        replica.tick(number * 0.1, 0)
        replica.take_effects()
        if number == 2:
            replica.on_message(N2, Promise(at, Slot(5), Slot(0), 0, 1, ()))
        assert replica.role is (Role.PREPARING if number < 2 else Role.CATCHING_UP), number
    replica.tick(0.5, 0)
    assert replica.role is Role.FOLLOWING


def test_a_leader_that_learns_slots_it_did_not_propose_steps_down() -> None:
    """A leader that learns slots which it has not proposed steps down, and new commands go above those slots.

    The disks of n1 and n2 were rolled back, so only n3 knows slots 3 to 9. A proposal in those slots could never be
    chosen, and its client would never get a reply.
    """
    promised = recovered(promise=ballot(1, 3), chosen_through=2)
    trio = ThreeReplicas({N1: promised, N2: promised, N3: recovered(promise=ballot(1, 3), chosen_through=9)})
    for node, through in ((N1, 2), (N2, 2), (N3, 9)):
        trio.log[node] = {Slot(slot): record(slot, ballot(1, 3)) for slot in range(1, through + 1)}
    trio.down = {N3}
    trio.run(2.0)
    leader = trio.leader()
    trio.down = set()
    trio.run(2.0)
    assert (leader, NoticeKind.STEPPED_DOWN) in trio.notices
    assert trio.replicas[trio.leader()].submit(b"late") is None
    trio.run(0.5)
    for node in THREE.voters:
        assert trio.released[node][-1].slot > 9
        assert b"late" in trio.released[node][-1].value
