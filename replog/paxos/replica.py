"""The only door of the core: events go in, one ``Effects`` value comes out.

A turn of the driver: ``tick`` (it sets the time), then any number of events, then ``take_effects``. Many events may
go in before the effects are taken: that is how batches form.

It alone writes what the node knows of itself, hands every event to the roles it concerns, and keeps the ledger of
writes: which ticket holds which records, and which messages of the node to itself wait for it (P1 holds for one's own
vote as for anybody's).

Every role of one node, built around one record of what the node knows of itself and one of its peers.

The roles never see each other. Here is what may be asked of them from outside; ``Replica`` is what happens to them.
"""

from __future__ import annotations

import random as random_module
from collections.abc import Callable, Collection, Sequence
from typing import Any, assert_never

import msgspec

from .ballot import BALLOT_ZERO, BEFORE_LOG, Ballot, NodeId, Slot
from .catch_up.requester import CatchUp
from .catch_up.responder import CatchUpResponder
from .catch_up.retention import floor_for, spared_through
from .effects import Effects, NoChange, NoHandOver, NoticeKind, Refusal, SendChunk
from .leader.election import Election
from .leader.fitness import Fitness
from .leader.leadership import Leadership
from .membership import Member, Membership
from .messages import (
    Accept,
    Accepted,
    AcceptedSlot,
    BelowFloor,
    Confirm,
    Confirmed,
    FetchSnapshot,
    Heartbeat,
    HeartbeatReply,
    Learn,
    LearnRequest,
    Message,
    Nack,
    Prepare,
    Promise,
    Removed,
    SnapshotChunk,
    TransferLeadership,
)
from .options import PaxosOptions
from .reconfiguration.change import MembershipChange
from .recovered_state import Recovered
from .replication.acceptor import Acceptor
from .replication.batcher import Batcher
from .replication.divergence import Contradiction, Divergence
from .replication.learner import Learner
from .replication.log_time import LogTime
from .replication.proposer import Proposer, Role
from .replication.read_index import Reads
from .shared.local_state import LocalState
from .shared.outbox import Outbox, Size
from .shared.peers import Peer, Peers
from .shared.pending_writes import PendingWrites
from .values import decode_membership, stamp_of
from .watermark import NO_MEMORY, Watermark


class ReplicaStatistics(msgspec.Struct, frozen=True):
    """Plain counts since the replica was made."""

    ballots_begun: int
    times_leader: int
    damaged_received: int
    slots_in_flight: int
    submissions_waiting: int
    batches_held: int
    """Batches that waited a moment for more, see ``PaxosOptions.hold_s``."""


class Roles:
    """What one member of the cluster is made of, and what may be asked of it."""

    def __init__(
        self,
        *,
        node: NodeId,
        options: PaxosOptions,
        recovered: Recovered,
        random: random_module.Random,
        checksum: Callable[[bytes], int],
        now_s: float,
        time_ms: int,
    ) -> None:
        self.node = node
        self.options = options
        outbox, standing = Outbox(node, recovered.membership.version), LocalState(node, recovered)
        peers = Peers(node, recovered.membership)
        self._outbox, self._standing, self._peers = outbox, standing, peers
        self.standing, self.peers = standing, peers  # for whoever only reads them
        self._acceptor = Acceptor(options, recovered, outbox, standing, checksum)
        self._waiting = Batcher(options)
        self._proposer = Proposer(options, outbox, standing, peers, self._waiting, checksum)
        self._learner = Learner(options, recovered, outbox, standing, checksum)
        self._catch_up = CatchUp(options, outbox, standing, peers, checksum, random)
        self._teacher = CatchUpResponder(options, outbox, standing)
        self._reads = Reads(options, outbox, standing)
        self._election = Election(options, outbox, standing, peers, random, now_s)
        self.hearing = self._election.hearing
        self._divergence = Divergence(outbox, standing, peers)
        self._log_time = LogTime(options, outbox, standing, peers, now_s, time_ms)
        self._pending_writes = PendingWrites(node)
        self.fitness = self._fitness = Fitness(options, outbox, standing, self._pending_writes)
        self._leadership = Leadership(
            options,
            outbox,
            standing,
            acceptor=self._acceptor,
            proposer=self._proposer,
            reads=self._reads,
            election=self._election,
            fitness=self._fitness,
            divergence=self._divergence,
            log_time=self._log_time,
        )
        self._members = MembershipChange(
            options,
            outbox,
            standing,
            peers,
            acceptor=self._acceptor,
            proposer=self._proposer,
            election=self._election,
            catch_up=self._catch_up,
            leadership=self._leadership,
        )
        self._now_s, self._time_ms = now_s, time_ms
        self._is_checked = options.are_invariants_checked
        self._has_input = False
        """Something came in that has not been checked yet."""
        self._log_time.on_stamp(recovered.log_time_ms)
        if recovered.damaged_reason:
            outbox.notice(NoticeKind.ABSTAINED, reason=recovered.damaged_reason)

    # --- what clients and operators ask ---

    def submit(self, submission: bytes, *, frees_room: bool = False) -> Refusal | None:
        """Order one opaque submission; None: taken. Not taken: definitely not done. See ``Batcher``."""
        return self._waiting.submit(submission, frees_room=frees_room)

    def read(self, read_id: int) -> Refusal | None:
        """Ask for a linearizable read; it comes back in ``Effects.reads`` or ``Effects.reads_refused``."""
        if not self._proposer.is_leading or self._proposer.is_stopped:  # M5
            return Refusal.NOT_LEADER
        return self._reads.read(read_id)

    def transfer_leadership(self, target: NodeId | None) -> NoHandOver | None:
        """Hand over to ``target`` (None: the most up to date); returns None, or why it is refused."""
        return self._leadership.hand_over(target)

    def change_members(
        self,
        voters: Collection[NodeId],
        learners: Collection[NodeId] = (),
        if_version: int | None = None,
        described: Collection[Member] = (),
        *,
        is_dry_run: bool = False,
    ) -> NoChange | None:
        """Propose other members; None: proposed, and done once its Membership is released with the next version.

        Parameters
        ----------
        voters, learners: all of them, from the change on.
        if_version: the version that the caller has seen; another one in force is a refusal.
        described: addresses and incarnations that are new; of the others what is known stays.
        is_dry_run: nothing is proposed; None: it would be.
        """
        return self._members.propose(voters, learners, if_version, described, is_dry_run=is_dry_run)

    # --- what the disk says ---

    def on_slots_read(self, target: NodeId, slots: list[AcceptedSlot]) -> None:
        """Answer to ``Effects.slot_reads`` (empty: nothing could be read)."""
        peer = self._peers.get(target) or self._peers.guests.get(target)
        if peer is not None:
            self._teacher.on_slots_read(peer, slots)

    @property
    def spared_through(self) -> Slot:
        """Slots up to here may leave the log, once the state has them: no other member can need them from here."""
        return spared_through(self._standing, self._peers)

    def floor_for(self, witness: NodeId, installed_through: Slot) -> Slot:
        """Where a witness that asks for a state goes on instead; ``BEFORE_LOG``: nowhere yet.

        ``installed_through``: where this node's own state stood when it came from a peer, if it did.
        """
        return floor_for(self._standing, self._peers, witness, installed_through, is_settled=self.is_settled)

    # --- what is known ---

    @property
    def membership(self) -> Membership:
        return self._standing.membership

    @property
    def is_storage_full(self) -> bool:
        """Whether new commands are refused here for want of room; what ``on_storage_full`` said last."""
        return self._fitness.is_full

    @property
    def is_leading(self) -> bool:
        return self._proposer.is_leading

    @property
    def is_voting(self) -> bool:
        return self._standing.is_voting

    @property
    def problem(self) -> str:
        """Empty, or why this node is not fully at work."""
        return self._standing.abstain_reason or self._fitness.problem

    @property
    def memory(self) -> Watermark:
        """What this node has, to be held against what others remember; one that abstains has no more to lose."""
        return NO_MEMORY if self._standing.abstain_reason else self._acceptor.memory

    def is_damaged(self, slot: Slot) -> bool:
        """Whether the record of ``slot`` is known damaged here; reading it again before it is repaired is of no use."""
        return slot in self._standing.damaged

    @property
    def leader(self) -> NodeId | None:
        """The node this one follows, itself only while it leads, or None while it knows of none that is alive."""
        return self._leadership.leader

    @property
    def peers_heard(self) -> frozenset[NodeId]:
        """Who asks or answers this node, or would if no long message were in the way; nothing is decided by it."""
        since = max(0, self._election.round - self.options.election_rounds)
        return frozenset(peer.node for peer in self._peers.values() if peer.is_heard(since=since))

    @property
    def is_quorum_heard(self) -> bool:
        """Whether it leads and a quorum follows it, or it hears its leader say so; judged in each heartbeat round."""
        return self._election.is_happy

    def oldest_write_age_s(self, now_s: float) -> float:
        """How long the oldest write of the log has been under way; 0 if none is."""
        return self._pending_writes.oldest_age_s(now_s)

    @property
    def peers_abstaining(self) -> frozenset[NodeId]:
        """Which members say that they don't trust their memory; each may be voted in again under a new id only."""
        return frozenset(peer.node for peer in self._peers.values() if peer.reply and peer.reply.is_abstaining)

    @property
    def fetched_bytes(self) -> int | None:
        """How much of a peer's state is here already; None: none is fetched."""
        return self._catch_up.fetched_bytes

    @property
    def is_settled(self) -> bool:
        """Whether it leads and knows that the members can do without whoever was removed (M9)."""
        return self._members.is_settled

    @property
    def is_own_change_chosen(self) -> bool:
        """Whether the membership in force is the one that ``change_members`` last proposed, in the same slot.

        The slot tells this node's proposal from an equal one that a later leader was asked for.
        """
        return self._proposer.last_change == (self._standing.changed_at, self._standing.membership)

    @property
    def established_at(self) -> Slot | None:
        """Where it leads and knows all that was chosen before its ballot, which ends here; None: it does not."""
        return self._proposer.barrier_slot if self._proposer.is_settled else None

    @property
    def promise(self) -> Ballot:
        return self._acceptor.promise

    @property
    def chosen_through(self) -> Slot:
        return self._standing.chosen_through

    @property
    def contradiction(self) -> Contradiction | None:
        """Who contradicts this node's state while no majority is known to hold it."""
        return self._divergence.contradiction

    @property
    def agreed_through(self) -> Slot:
        """The last slot after which a quorum is known to hold this node's state."""
        return self._divergence.agreed_through

    @property
    def clock_offset_ms(self) -> int | None:
        """How far this node's wall clock is ahead of a quorum's; None while that is not known (P11)."""
        return self._log_time.offset_ms

    @property
    def is_clock_astray(self) -> bool:
        return self.node in self._log_time.astray

    @property
    def log_time_ahead_ms(self) -> int:
        """How far log time is ahead of a quorum's clock; 0 unless it is more than ``clock_offset_max_s``."""
        return self._log_time.ahead_ms if self._log_time.is_ahead else 0

    @property
    def compacted_through(self) -> Slot:
        return self._standing.compacted_through

    @property
    def goal(self) -> Slot:
        """The highest slot anybody is known to know chosen."""
        return self._catch_up.goal

    @property
    def role(self) -> Role:
        return self._proposer.role

    @property
    def submissions_waiting(self) -> int:
        """Submissions that have no slot yet."""
        return len(self._waiting.queue)

    def _next_deadline_s(self, now_s: float, *, is_behind: bool) -> float:
        """When something is due that nobody sends."""
        deadline_s = self._election.round_at_s
        take_over_at_s, held_until_s = self._election.take_over_at_s, self._waiting.held_until_s
        if take_over_at_s is not None and take_over_at_s < deadline_s:
            deadline_s = take_over_at_s
        if held_until_s is not None and held_until_s < deadline_s and self._proposer.can_propose:
            deadline_s = held_until_s  # while there is no room for it, what makes room comes as an event
        if self._proposer.is_following and not is_behind:
            return deadline_s
        again_s = now_s + self.options.resend_interval_s
        if again_s < deadline_s and (is_behind or self._proposer.is_waiting or self._reads.is_waiting):
            return again_s
        return deadline_s

    def statistics(self) -> ReplicaStatistics:
        receivers = (self._acceptor, self._proposer, self._learner, self._catch_up)
        return ReplicaStatistics(
            ballots_begun=self._leadership.ballots_begun,
            times_leader=self._leadership.times_leader,
            damaged_received=sum(role.damaged_received_count for role in receivers),
            slots_in_flight=len(self._proposer.values_in_flight),
            submissions_waiting=len(self._waiting),
            batches_held=self._waiting.batches_held,
        )

    def sizes(self) -> list[Size]:
        """What is kept in memory, with its bounds: the options', whatever the peers, the clients and the disk do."""
        roles = (self._acceptor, self._proposer, self._waiting, self._learner, self._catch_up, self._reads)
        return [size for role in roles for size in role.sizes()]

    def _check_between_inputs(self) -> None:
        """At the second input of a turn and each that follows; behind the last one the turn's end is checked."""
        if self._has_input:
            self.check_invariants()
        self._has_input = True

    def check_invariants(self) -> None:
        """Compare all that is kept with itself, between two inputs; raises AssertionError where the core is wrong."""
        self._standing.check_invariants()
        self._peers.check_invariants(self._standing.membership)
        self._acceptor.check_invariants()
        self._proposer.check_invariants()
        self._waiting.check_invariants()
        self._learner.check_invariants()
        self._catch_up.check_invariants()
        self._leadership.check_invariants()
        self._pending_writes.check_invariants()


_PeerMessage = (
    Heartbeat
    | HeartbeatReply
    | LearnRequest
    | Learn
    | BelowFloor
    | FetchSnapshot
    | SnapshotChunk
    | TransferLeadership
    | Removed
)
"""What only another node says."""

if not __debug__:
    raise RuntimeError(
        "replog checks its own invariants with assert and refuses to run under python -O or PYTHONOPTIMIZE"
    )


class Replica(Roles):
    """One member of the cluster, without its clock, disk and network."""

    # --- time ---

    def tick(self, now_s: float, time_ms: int) -> None:
        """Time passed: ``now_s`` monotonic seconds, ``time_ms`` wall clock since the Unix epoch. First in each turn."""
        assert now_s >= self._now_s, (now_s, self._now_s)
        self._now_s = now_s
        self._time_ms = self._acceptor.time_ms = time_ms
        self._log_time.tick(now_s, time_ms)
        self._leadership.tick(now_s, self._pending_writes.oldest_age_s(now_s))
        if self._outbox.local:
            self._handle_local()
        if not self._proposer.is_following:
            self._proposer.resend()
            self._reads.resend(now_s)

    # --- messages ---

    def on_message(self, sender: NodeId, message: Message) -> None:
        """A message from ``sender``, in any order, any number of times; strangers have no voice."""
        if self._is_checked:
            self._check_between_inputs()
        if sender in self._peers:
            self._handle(sender, message)
        elif guest := self._members.hear_stranger(sender, message, self._now_s, self._time_ms):
            self._hear(guest, message)  # type: ignore[arg-type]  # it is none that belongs to a ballot
        if self._outbox.local:
            self._handle_local()

    def _handle_local(self) -> None:
        while self._outbox.local:
            self._handle(self.node, self._outbox.local.popleft())

    def _handle(self, sender: NodeId, message: Message) -> None:
        """What belongs to a ballot, a node says to itself as well."""
        handle = _OF_A_BALLOT.get(type(message))
        if handle is not None:
            handle(self, sender, message)
        else:
            self._hear(self._peers[sender], message)  # type: ignore[arg-type]  # it is none that belongs to a ballot

    def _on_prepare(self, sender: NodeId, message: Prepare) -> None:
        promise_before = self._acceptor.promise
        self._acceptor.on_prepare(sender, message)
        self._leadership.on_promised(promise_before, self._now_s)
        if message.ballot.round >= self._standing.rounds_end:
            self._members.keep_early(self._peers[sender], message)

    def _hear(self, peer: Peer, message: _PeerMessage) -> None:
        match message:
            case Heartbeat():
                if message.ballot > BALLOT_ZERO:
                    self._hear_leader(peer, message.ballot, message.chosen_through)
                self._leadership.on_heartbeat(peer, message, self._time_ms)
            case HeartbeatReply():
                self._catch_up.on_position(peer, message.chosen_through, message.compacted_through)
                self._divergence.on_peer_digest(peer, message.digest_slot, message.digest)
                self._leadership.on_heartbeat_reply(peer, message, self._now_s)
            case LearnRequest():
                self._teacher.on_learn_request(peer, message)
            case Learn():
                self._standing.on_taught(self._learner.on_learn(message))
                self._catch_up.on_learn(peer, message)
            case BelowFloor():
                self._catch_up.on_below_floor(peer, message)
            case FetchSnapshot(snapshot, position, is_witness):
                self._outbox.chunks_to_send.append(SendChunk(peer.node, snapshot, position, is_witness))
            case SnapshotChunk():
                self._catch_up.on_snapshot_chunk(peer, message, self._now_s)
                if (taken := self._outbox.chunks_received) and taken[-1].is_last:
                    self._standing.on_installing(taken[-1].applied_through)
            case TransferLeadership():
                self._leadership.on_transfer(peer, message, self._now_s)
            case Removed():
                self._members.on_removed()
            case _:
                assert_never(message)

    def _on_accept(self, sender: NodeId, message: Accept) -> None:
        promise_before = self._acceptor.promise
        self._acceptor.on_accept(sender, message)
        self._leadership.on_promised(promise_before, self._now_s)
        if sender != self.node:
            self._hear_leader(self._peers[sender], message.ballot, message.chosen_through)

    def _hear_leader(self, peer: Peer, ballot: Ballot, chosen_through: Slot) -> None:
        """A hint at a ballot that is not promised here speaks of no slot that was accepted here (P6), and must not
        hide those of the ballot that is followed."""
        if ballot <= self._acceptor.promise:
            self._learner.on_hint(ballot, chosen_through)
        self._catch_up.on_position(peer, chosen_through)
        self._leadership.on_leader_heard(peer, ballot)
        self._advance()

    def _on_accepted(self, sender: NodeId, message: Accepted) -> None:
        before = self._proposer.chosen_through
        self._proposer.on_accepted(sender, message)
        if self._proposer.is_stopped:
            self._leadership.on_stopped()
        if self._proposer.chosen_through > before:
            self._learner.on_hint(self._proposer.ballot, self._proposer.chosen_through)
            self._catch_up.on_chosen_elsewhere(self._proposer.chosen_through)
            self._advance()

    def _on_promise(self, sender: NodeId, message: Promise) -> None:
        peer = self._peers.get(sender)
        if peer is not None:
            self._catch_up.on_position(peer, message.chosen_through, message.compacted_through)
            if message.ballot == self._proposer.ballot:
                self._log_time.on_promise(peer, message.time_ms, self._proposer.began_at_s)
                self._election.hearing.on_promise(peer, message)
        before = self._proposer.role
        self._proposer.on_promise(sender, message)
        if self._proposer.role is Role.CATCHING_UP and before is not Role.CATCHING_UP:
            self._election.on_quorum_promised()
            self._lead_if_ready()

    def _lead_if_ready(self) -> None:
        if self._proposer.role is Role.CATCHING_UP:
            self._catch_up.on_chosen_elsewhere(self._proposer.catch_up_through)
            self._leadership.lead_if_ready()

    # --- links and disk ---

    def on_doubted(self, *, is_doubted: bool) -> None:
        """While this node's memory is in doubt it votes for nothing, not even for what it would propose itself (P9)."""
        self._standing.on_doubted(is_doubted=is_doubted)
        if is_doubted:
            self._leadership.step_down("it may have forgotten what it said")

    def await_peers(self, peers: Sequence[NodeId]) -> None:
        """Withhold the vote while ``peers`` may still report that this node was reformatted (P9)."""
        self._standing.on_peers_awaited(peers)
        if peers:
            self._leadership.step_down("its directory may have been formatted anew")

    def abstain(self, reason: str) -> None:
        """Stop voting for the rest of this process's life (P9)."""
        self._standing.on_distrusted(reason)
        self._leadership.step_down(reason)

    def on_link_opened(self, peer: NodeId) -> None:
        """A link to ``peer`` is there; of a stranger's nothing is kept."""
        if peer in self._peers:
            self._peers[peer].open_link()
            self._proposer.on_link_opened(self._peers[peer])

    def on_link_closed(self, peer: NodeId) -> None:
        """Suspicion at once: the peer may be dead."""
        if peer in self._peers:
            self._close(self._peers[peer])
            self._leadership.end_round_if_due(self._now_s)
            self._handle_local()
        elif peer in self._peers.guests:
            self._members.forget_guest(self._peers.guests[peer], self._now_s)

    def _close(self, peer: Peer) -> None:
        peer.close_link()
        self._catch_up.on_link_closed(peer, self._now_s)
        self._election.on_node_lost(peer.node, self._now_s)

    def on_written(self, ticket: int) -> None:
        """The write of ``ticket`` and all before it are durable."""
        if self._is_checked:
            self._check_between_inputs()
        for written in self._pending_writes.settle(ticket, self._now_s):
            self._learner.on_durable(written.records)
            for slot in self._standing.on_stored(written.records):
                self._catch_up.forget_lacking()
                self._outbox.notice(NoticeKind.DAMAGE_REPAIRED, slot=slot)
            self._outbox.sends.extend(written.held)
            self._outbox.local.extend(written.local)
        if self._outbox.local:
            self._handle_local()
        self._advance()

    def on_slot_damaged(self, slot: Slot) -> None:
        """A record of the log failed its checksum when it was read (P10)."""
        self._standing.on_damaged(slot)

    def on_applied(self, applied_through: Slot, digest_slot: Slot, digest: bytes, log_time_ms: int = 0) -> None:
        """The state machine is at ``applied_through`` and ``log_time_ms``; ``digest`` is that at ``digest_slot``."""
        self._fitness.on_applied(has_progressed=applied_through != self._standing.applied_through)
        self._standing.on_applied(applied_through)
        self._log_time.on_stamp(log_time_ms)
        self._divergence.on_digest(digest_slot, digest)

    def on_compacted(self, compacted_through: Slot) -> None:
        """The log's slots up to here are gone; above ``chosen_through`` only below a state that is being installed."""
        self._standing.on_compacted(min(compacted_through, self._standing.chosen_through))
        self._catch_up.forget_lacking()

    def on_chunk_stored(self, snapshot: bytes, position: int) -> None:
        """Bytes of ``snapshot`` below ``position`` are stored, none of one that was damaged; ask for what follows."""
        self._standing.on_installing(BEFORE_LOG)
        self._catch_up.on_chunk_stored(snapshot, position, self._now_s)

    def on_state_replaced(self) -> None:
        """A received state is in place; the log below it is there yet."""
        self._divergence.on_state_replaced()

    def on_state_installed(self, applied_through: Slot, membership: Membership | None = None) -> None:
        """A received state is in place, and the log below it is gone; both are durable.
        ``membership``: the one in force there, if there has been a change (M12)."""
        before, applied_before = self._standing.chosen_through, self._standing.applied_through
        self._standing.on_installed(applied_through)
        self._fitness.on_applied(has_progressed=self._standing.applied_through != applied_before)
        if self._standing.chosen_through > before:
            self._learner.on_installed()
            self._acceptor.forget_chosen(before)
        self._catch_up.end_transfer()
        if membership is not None and membership.version > self._standing.membership.version:
            self._adopt(membership, applied_through)
            self._members.go_on(self._now_s)
        self._advance()
        self._lead_if_ready()
        self._handle_local()
        self._answer_early()

    def on_state_skipped(self) -> None:
        """The state that was fetched is no newer than what was applied here meanwhile; nothing was installed."""
        self._standing.on_installing(BEFORE_LOG)
        self._catch_up.end_transfer()

    def on_storage_full(self, is_full: bool) -> None:
        """The disk is nearly full (refuse new commands, hand over) or has room again."""
        self._fitness.is_full = is_full
        self._waiting.is_full = is_full
        self._leadership.give_way()

    # --- what to do ---

    def take_effects(self) -> Effects:
        """Everything this turn asks of the driver, once."""
        if self._proposer.is_leading:
            if self._waiting.queue and self._proposer.can_propose and self._waiting.is_ripe(self._now_s):
                self._proposer.fill_window(self._log_time.next_stamp_ms())
            if self._reads.is_busy and not self._proposer.has_adopted_stop:  # M13
                self._reads.begin_round(max(self._proposer.chosen_through, self._proposer.barrier_slot), self._now_s)
        self._settle()
        is_behind = self._catch_up.is_behind
        if is_behind:
            self._catch_up.ask(self._now_s, holds_next=self._acceptor.holds(self._catch_up.next_wanted))
        if not self._standing.is_voting:
            self._catch_up.listen()
        self._leadership.tell_leader()
        is_checked = self._is_checked and (self._has_input or not self._outbox.is_empty)  # else it waits for the next
        ticket, write, after_write = self._pending_writes.enter(self._outbox, self._now_s)
        effects = self._outbox.take(ticket, write, after_write, self._next_deadline_s(self._now_s, is_behind=is_behind))
        if is_checked:
            assert not self._outbox.local, self._outbox.local
            self.check_invariants()
            self._has_input = False
        return effects

    @property
    def has_more_to_do(self) -> bool:
        """Whether what was told since ``take_effects`` calls for it again in the same turn."""
        return not self._outbox.is_empty or len(self._waiting.queue) > 0

    def _settle(self) -> None:
        """Handle what this node says to itself until the rest of it waits for a write."""
        if self._outbox.local:
            self._handle_local()
        self._acceptor.send_acks()
        while self._outbox.after_write and self._pending_writes.is_settled and (own := self._outbox.take_own()):
            for message in own:
                self._handle(self.node, message)
            self._handle_local()
            self._acceptor.send_acks()

    def _advance(self) -> None:
        """Hand out what has become chosen and durable here, and what follows from it."""
        before = self._standing.chosen_through
        through = self._learner.advance()
        if through == before:
            return
        self._standing.on_chosen(through)
        released = self._outbox.release[-(through - before) :]
        self._teacher.on_released(released)
        for record in released:
            membership = decode_membership(record.value)
            if membership is not None and membership.follows(self._standing.membership):
                self._adopt(membership, record.slot)
            self._log_time.on_stamp(stamp_of(record.value))
        self._acceptor.forget_chosen(before)
        self._members.go_on(self._now_s)
        self._lead_if_ready()
        if self._outbox.local:
            self._handle_local()
        self._answer_early()

    def _adopt(self, membership: Membership, slot: Slot) -> None:
        self._members.leave(membership, slot, self._close)
        self._standing.on_membership(membership, slot)
        self._members.enter(slot, self._now_s)

    def _answer_early(self) -> None:
        """Behind all that this node says to itself about a membership that is in force by now."""
        if (early := self._members.take_early()) is not None:
            self._handle(*early)


_OF_A_BALLOT: dict[type[Message], Callable[[Replica, NodeId, Any], None]] = {
    Accept: Replica._on_accept,
    Accepted: Replica._on_accepted,
    Prepare: Replica._on_prepare,
    Promise: Replica._on_promise,
    Nack: lambda replica, sender, message: replica._leadership.on_nack(sender, message),
    Confirm: lambda replica, sender, message: replica._acceptor.on_confirm(sender, message),
    Confirmed: lambda replica, sender, message: replica._reads.on_confirmed(sender, message),
}
"""Who handles each message that is no ``_PeerMessage``."""
