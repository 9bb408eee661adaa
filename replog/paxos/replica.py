"""The only door of the core: events go in, one ``Effects`` value comes out.

A turn of the driver: ``tick`` (it sets the time), then any number of events, then ``take_effects``. Many events may
go in before the effects are taken: that is how batches form.

It alone writes what the node knows of itself, hands every event to the roles it concerns, and keeps the ledger of
writes: which ticket holds which records, and which messages of the node to itself wait for it (P1 holds for one's own
vote as for anybody's).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, assert_never

from .ballot import BALLOT_ZERO, BEFORE_LOG, Ballot, NodeId, Slot
from .effects import Effects, NoticeKind, SendChunk
from .effects import Refusal as Refusal
from .membership import Membership
from .messages import (
    Accept,
    Accepted,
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
from .replication.proposer import Role
from .roles import ReplicaStatistics as ReplicaStatistics
from .roles import Roles
from .shared.peers import Peer
from .values import decode_membership, stamp_of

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
