"""Every role of one node, built around one record of what the node knows of itself and one of its peers.

The roles never see each other. Here is what may be asked of them from outside; ``Replica`` is what happens to them.
"""

from __future__ import annotations

import random as random_module
from collections.abc import Callable, Collection

import msgspec

from .ballot import Ballot, NodeId, Slot
from .catch_up.requester import CatchUp
from .catch_up.responder import Teacher
from .catch_up.retention import floor_for, spared_through
from .effects import NoChange, NoHandOver, NoticeKind, Refusal
from .leader.election import Election
from .leader.fitness import Fitness
from .leader.leadership import Leadership
from .membership import Member, Membership
from .messages import AcceptedSlot
from .options import PaxosOptions
from .reconfiguration.change import MembershipChange
from .recovered_state import Recovered
from .replication.acceptor import Acceptor
from .replication.batcher import WaitingSubmissions
from .replication.divergence import Contradiction, Divergence
from .replication.learner import Learner
from .replication.log_time import LogTime
from .replication.proposer import Proposer, Role
from .replication.read_index import Reads
from .shared.local_state import Standing
from .shared.outbox import Outbox, Size
from .shared.peers import Peers
from .shared.pending_writes import PendingWrites
from .watermark import NO_MEMORY, Memory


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
        outbox, standing = Outbox(node, recovered.membership.version), Standing(node, recovered)
        peers = Peers(node, recovered.membership)
        self._outbox, self._standing, self._peers = outbox, standing, peers
        self.standing, self.peers = standing, peers  # for whoever only reads them
        self._acceptor = Acceptor(options, recovered, outbox, standing, checksum)
        self._waiting = WaitingSubmissions(options)
        self._proposer = Proposer(options, outbox, standing, peers, self._waiting, checksum)
        self._learner = Learner(options, recovered, outbox, standing, checksum)
        self._catch_up = CatchUp(options, outbox, standing, peers, checksum, random)
        self._teacher = Teacher(options, outbox, standing)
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
        """Order one opaque submission; None: taken. Not taken: definitely not done. See ``WaitingSubmissions``."""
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
    def memory(self) -> Memory:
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
