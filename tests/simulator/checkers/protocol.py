"""Checks the Paxos invariants from outside the nodes, using only messages, durable writes, committed slots and replies.

Each ``on_*`` method receives one observation. A violation raises ``ViolationFound``, which ends the simulation. Checks
that need the whole log run at the end, in ``checkers.linearizability``.
"""

from collections import Counter
from collections.abc import Callable
from itertools import combinations
from typing import Any, NamedTuple

from crc32c import crc32c

from replog.paxos.ballot import BALLOT_ZERO, BEFORE_LOG, Ballot, NodeId, Slot, node_name
from replog.paxos.effects import LogWrite, ReadReady
from replog.paxos.membership import Membership
from replog.paxos.messages import (
    Accept,
    Accepted,
    AcceptedSlot,
    Confirm,
    Confirmed,
    Heartbeat,
    Learn,
    Message,
    Prepare,
    Promise,
    ReadIndexReply,
)
from replog.paxos.shared.outbox import Size
from replog.paxos.values import NO_OP, BatchName, decode_membership, stamp_of
from tests.simulator.disk import SimLogStore

from .fences import FenceChecker
from .membership import MembershipChecker
from .runs import Run
from .violations import Violation as Violation
from .violations import ViolationFound as ViolationFound
from .violations import violation


class ReadChecker:
    """Checks that a leader confirms its leadership after a linearizable read arrives and before answering it."""

    def __init__(self) -> None:
        self._last_confirm: dict[NodeId, Confirm] = {}
        """The last Confirm message that each node sent."""
        self._confirm_before_read: dict[tuple[NodeId, int], tuple[Confirm | None, Membership]] = {}
        self._confirmed: dict[NodeId, dict[NodeId, tuple[Ballot, int]]] = {}
        """For each node, the newest ballot and round that each peer has confirmed to it."""

    def on_asked(self, node: NodeId, message: Confirm) -> None:
        """Record that ``node`` sent a Confirm message, which asks the voters whether it is still the leader.

        A retransmission equals the original, so it does not count as a new round.
        """
        last = self._last_confirm.get(node, message)  # the driver may delay an older round's copy to some voters
        self._last_confirm[node] = max(last, message, key=lambda one: (one.ballot, one.round))

    def on_read(self, node: NodeId, read_id: int, membership: Membership) -> None:
        """Record the last leadership check (Confirm) sent before a read arrived. The read needs a later one."""
        self._confirm_before_read[node, read_id] = self._last_confirm.get(node), membership

    def on_confirmed(self, node: NodeId, sender: NodeId, message: Confirmed) -> None:
        newest = self._confirmed.setdefault(node, {})
        confirmed = (message.ballot, message.round)
        newest[sender] = max(newest.get(sender, confirmed), confirmed)

    def on_ready(self, node: NodeId, ready: ReadReady) -> None:
        """Check that a quorum has answered a leadership check that began after each of these reads arrived."""
        confirmed = self._confirmed.get(node, {})
        for read_id in ready.read_ids:
            before, membership = self._confirm_before_read.pop((node, read_id))
            peers = [peer for peer, one in confirmed.items() if before is None or one > (before.ballot, before.round)]
            if not membership.is_quorum({node, *peers}):
                raise violation(
                    "linearizable read",
                    f"{node_name(node)} answers a read without confirming its leadership after the read arrived; "
                    f"its last check before the read was {before}",
                )


MESSAGES_PER_S = 2_000
MESSAGES_BURST = 1_500
"""The message rate limit for one node of five under simulated load. The burst covers the backlog of a disk stall."""


class ProtocolChecker:
    """Checks that the messages, durable writes and committed slots of all nodes are consistent with each other."""

    def __init__(self, membership: Membership) -> None:
        self.members = MembershipChecker(membership)
        self.reads = ReadChecker()
        self.fences = FenceChecker()
        self.query_times_ms: set[int] = set()
        """The estimates of log time that queries have read."""
        self._begun: dict[Ballot, tuple[NodeId, int]] = {}
        self._accepts_received: set[tuple[NodeId, Slot, Ballot]] = set()
        self._learns_received: set[tuple[NodeId, Slot, Ballot]] = set()
        self._held: dict[Slot, dict[Ballot, set[NodeId]]] = {}
        self._chosen: dict[Slot, bytes] = {}
        self._digests: dict[Slot, tuple[bytes, NodeId]] = {}
        self.rows_read: dict[Slot, dict[int, NodeId]] = {}
        self.runs: dict[BatchName, Run] = {}
        """Each batch that a leader has run ahead of the log, whether or not it was chosen."""
        self._released: dict[NodeId, Slot] = {}
        self._origin: dict[tuple[Slot, int], Ballot] = {}
        """For each (slot, value checksum), the ballot at which that value first became durable on any node."""
        self._stamped_through = Slot(0)
        self._newest_stamp = (Slot(0), 0, BALLOT_ZERO)
        self._proposed: dict[tuple[Slot, Ballot], int] = {}
        """The checksum of what each ballot proposed for a slot."""
        self._announced: dict[Ballot, Slot] = {}
        """The highest commit position that was announced with each ballot."""
        self.stamp_ms = 0
        """The log time of the newest batch."""
        self.log_time_ahead_max_ms: float | None = None
        """How far log time may be ahead of true time, or None if a quorum's clocks may be wrong (P11)."""
        self.may_log_time_be_ahead: Callable[[], bool] = lambda: False
        """Returns whether a fault has made a quorum believe wrong clocks, which lifts that limit."""
        self._positions: dict[tuple[NodeId, int], tuple[Slot, ...]] = {}
        self._phase_one = PhaseOneChecker(self.members)
        self.taken: Counter[bytes] = Counter()
        """How many times any node admitted each submission."""
        self.chosen_through = Slot(0)
        self.arrivals: dict[type, Callable[[NodeId, NodeId, Any], None]] = {
            Accept: self.on_accept_arrived,
            Learn: self.on_learn_arrived,
            Promise: self._phase_one.on_promise_arrived,
        }
        """For each message type, the callback to call with (target, sender, message) when such a message arrives."""

    @property
    def chosen(self) -> dict[Slot, bytes]:
        """Every value that any node has treated as chosen, by slot."""
        return self._chosen

    @property
    def digests(self) -> dict[Slot, tuple[bytes, NodeId]]:
        """The state digest after each slot, and the first node that committed it."""
        return self._digests

    # --- sent messages ---

    def on_sent(self, sender: NodeId, run_number: int, disk: SimLogStore, message: Message) -> None:
        """Check a message that ``sender`` is sending. ``run_number`` is the number of times the node has started."""
        if isinstance(message, Accept | Heartbeat):
            self._check_commit_position(sender, message.ballot, message.chosen_through)
        elif isinstance(message, ReadIndexReply):
            self._check_commit_position(sender, message.ballot, message.slot)
        kind = type(message)
        if kind is Accept:
            self.members.on_accept_sent(message)  # type: ignore[arg-type]
            self._phase_one.on_accept_sent(message)  # type: ignore[arg-type]
            return
        if kind is Accepted:
            self._check_accepted(sender, disk, message)  # type: ignore[arg-type]
        elif kind is Promise:
            self._check_promise(sender, disk, message)  # type: ignore[arg-type]
        elif kind is Prepare:
            self._check_prepare(sender, run_number, disk, message)  # type: ignore[arg-type]
        elif kind is Learn:
            self._check_learn(sender, message)  # type: ignore[arg-type]
            return
        elif kind is Confirm:
            self.reads.on_asked(sender, message)  # type: ignore[arg-type]
            return
        elif kind is not Confirmed:
            return
        if disk.distrust:
            raise violation(
                "an abstaining node does not vote",
                f"{node_name(sender)} sends {kind.__name__} but must not vote: {disk.distrust} (P9)",
            )

    def _check_commit_position(self, sender: NodeId, ballot: Ballot, through: Slot) -> None:
        """Check that a commit position covers no proposal of its ballot that has lost to another value (P6)."""
        checked = self._announced.get(ballot, BEFORE_LOG)
        for slot in map(Slot, range(checked + 1, through + 1)):
            self._announced[ballot] = slot
            proposed = self._proposed.get((slot, ballot))
            chosen = self._chosen.get(slot)
            if proposed is not None and chosen is not None and proposed != crc32c(chosen):
                raise violation(
                    "a commit position holds for its ballot",
                    f"{node_name(sender)} announces slot {slot} as chosen at {ballot}, whose proposal there lost (P6)",
                )

    def _check_accepted(self, sender: NodeId, disk: SimLogStore, message: Accepted) -> None:
        for number in range(message.first_slot, message.last_slot + 1):
            record = disk.slots.get(Slot(number))
            if record is None or record.ballot < message.ballot:
                if number <= max(disk.chosen_through, self._released_by(sender)):
                    continue
                raise violation(
                    "durable acceptance",
                    f"{node_name(sender)} sends Accepted {message.ballot} for slot {number} before it is durable (P1)",
                )

    def _check_promise(self, sender: NodeId, disk: SimLogStore, message: Promise) -> None:
        if disk.promise < message.ballot:
            raise violation(
                "durable promise",
                f"{node_name(sender)} promises {message.ballot}; its durable promise is only {disk.promise} (P1)",
            )
        self._phase_one.on_promised(sender, disk, message.ballot, message.chosen_through)

    def _check_prepare(self, sender: NodeId, run_number: int, disk: SimLogStore, message: Prepare) -> None:
        """Check that the ballot of a Prepare is durable, belongs to a voter, and was not used before a restart."""
        if disk.promise < message.ballot:
            raise violation(
                "durable ballot",
                f"{node_name(sender)} sends Prepare {message.ballot}; its durable promise is only {disk.promise} (P1)",
            )
        if not self.members.of(message.ballot).is_voter(sender):
            raise violation(
                "only voters start elections",
                f"{node_name(sender)} starts an election at {message.ballot} but is not a voter (M3)",
            )
        first = self._begun.setdefault(message.ballot, (sender, run_number))
        if first != (sender, run_number):
            raise violation(
                "a ballot is never reused",
                f"{node_name(sender)} reuses ballot {message.ballot} after process start number {run_number}",
            )
        self._phase_one.on_promised(sender, disk, message.ballot, Slot(message.from_slot - 1))

    def _check_learn(self, sender: NodeId, message: Learn) -> None:
        for record in message.slots:
            self._check_chosen(
                record,
                "a Learn carries only chosen values",
                f"{node_name(sender)} sends slot {record.slot} in a Learn",
                "P8",
            )

    def _check_chosen(self, record: AcceptedSlot, checker: str, what: str, rule: str) -> None:
        """Check that a slot that a node claims is chosen was already committed on some node with the same value."""
        if record.slot not in self._chosen:
            raise violation(checker, f"{what} as chosen, but no node has committed that slot ({rule})")
        if self._chosen[record.slot] != record.value:
            raise violation(
                checker, f"{what} as chosen, but its value from {record.ballot} is not the chosen one ({rule})"
            )

    # --- received messages and durable writes ---

    def on_accept_arrived(self, target: NodeId, _sender: NodeId, message: Accept) -> None:
        """Record that an Accept reached a node, so that the value it then stores at this ballot counts as its vote."""
        self._accepts_received.add((target, message.slot, message.ballot))

    def on_learn_arrived(self, target: NodeId, _sender: NodeId, message: Learn) -> None:
        """Record that a catch-up message (Learn) reached ``target``, so that storing its slots is not a vote."""
        for record in message.slots:
            self._learns_received.add((target, record.slot, record.ballot))

    def on_durable(
        self, node: NodeId, promise_before: Ballot, write: LogWrite, chosen_before: Slot = BEFORE_LOG
    ) -> None:
        """Check that a newly durable write neither changes a chosen slot nor breaks a promise, and count its votes.

        The ``*_before`` arguments describe the disk before the write.
        """
        known_through = max(chosen_before, write.chosen_through or BEFORE_LOG)
        for record in {record.slot: record for record in write.slots}.values():
            if record.slot <= known_through:
                self._check_chosen(
                    record, "the log keeps what is chosen", f"{node_name(node)} stores slot {record.slot}", "P7"
                )
        for record in write.slots:
            if record.slot <= self._released_by(node) and record.value != self._chosen.get(record.slot, record.value):
                raise violation(
                    "a chosen slot is never overwritten",
                    f"{node_name(node)} writes {record.ballot}'s value over slot {record.slot}, already chosen (P7)",
                )
            self._origin.setdefault((record.slot, record.crc), record.ballot)
            self._proposed[record.slot, record.ballot] = record.crc
            key = (node, record.slot, record.ballot)
            if key in self._learns_received or (record.ballot.node != node and key not in self._accepts_received):
                continue
            if record.ballot < promise_before:
                raise violation(
                    "promise kept",
                    f"{node_name(node)} stores slot {record.slot} at {record.ballot}, "
                    f"having promised {promise_before} (P2)",
                )
            holders = self._held.setdefault(record.slot, {}).setdefault(record.ballot, set())
            holders.add(node)
            self.members.on_voted(record, holders)

    def on_recovered(self, node: NodeId, before: SimLogStore, found: SimLogStore) -> None:
        """Check the log that a node recovered at a restart.

        Its committed slots must have the chosen values. It must hold all data that was durable before the restart,
        unless the node has marked the log as untrusted and so stops voting.
        """
        for number in range(max(before.chosen_through, found.compacted_through) + 1, found.chosen_through + 1):
            if found.is_intact(Slot(number)):
                what = f"{node_name(node)} restarts with slot {number} marked"
                self._check_chosen(found.slots[Slot(number)], "the log keeps what is chosen", what, "P6")
        if not found.distrust:
            self._check_nothing_forgotten(node, before, found)

    def _check_nothing_forgotten(self, node: NodeId, before: SimLogStore, found: SimLogStore) -> None:
        kept = {slot: record for slot, record in before.slots.items() if slot > found.compacted_through}
        for what, is_kept in (
            (f"the promise {before.promise}", before.promise <= found.promise),
            (f"slots chosen through {before.chosen_through}", before.chosen_through <= found.chosen_through),
            (f"version {before.membership.version}", before.membership.version <= found.membership.version),
            (f"slots {sorted(kept)} as they were", kept == found.slots),
        ):
            if not is_kept:
                raise violation(
                    "durable data survives a restart",
                    f"{node_name(node)} starts without {what}, which was durable (P1)",
                )

    def on_read(self, node: NodeId, disk: SimLogStore, first: Slot, found: list[AcceptedSlot]) -> None:
        """Check that a log read starting at ``first`` returns the durable record, or nothing if that is corrupt."""
        record = None if first in disk.damaged else disk.slots.get(first)
        if record != (found[0] if found else None):
            raise violation(
                "log reads return the durable record",
                f"{node_name(node)} reads a record for slot {first} that differs from its disk",
            )

    def on_positions(
        self, node: NodeId, run_number: int, positions: tuple[Slot, ...], *, is_next_corrupt: bool = False
    ) -> None:
        """Check that no log position of a node has decreased since its process's previous driver iteration.

        The last position is the applied one. It may go back to just before a corrupt slot, which ends the replay of a
        leader that has dropped its slots (L5).
        """
        before = self._positions.get((node, run_number), positions)
        if is_next_corrupt:
            before = (*before[:-1], positions[-1])
        if positions != before and any(now < then for now, then in zip(positions, before, strict=True)):
            raise violation(
                "log positions never decrease",
                f"{node_name(node)} moves its log positions back from {before} to {positions} (P7)",
            )
        self._positions[node, run_number] = positions

    # --- resource use ---

    def on_measured(self, node: NodeId, sizes: list[Size], messages: int, seconds: float) -> None:
        """Check that a node's memory use and message rate stay within their limits, regardless of faults."""
        for size in sizes:
            if size.count > size.count_max:
                raise violation(
                    "bounded memory",
                    f"{node_name(node)} keeps {size.count} {size.what}, over the limit of {size.count_max}",
                )
        if messages > MESSAGES_BURST + MESSAGES_PER_S * seconds:
            raise violation(
                "bounded messages",
                f"{node_name(node)} sends {messages} messages in {seconds:.3f} s, over the rate limit",
            )

    # --- released and applied slots ---

    def on_released(self, node: NodeId, record: AcceptedSlot, disk: SimLogStore) -> None:
        """Check that a slot that ``node`` treats as chosen has a quorum, has one value and is durable locally."""
        known = self._chosen.get(record.slot)
        if known is None:
            if not self.members.is_chosen(record.slot):
                raise violation(
                    "chosen by a quorum",
                    f"{node_name(node)} treats slot {record.slot} as chosen; no quorum holds it at one ballot (P5)",
                )
            if crc32c(record.value) != record.crc:
                raise violation(
                    "a corrupt value is never chosen",
                    f"{node_name(node)} treats a corrupt value of slot {record.slot} as chosen (P10)",
                )
            self._chosen[record.slot] = record.value
            self.members.on_released(record)
            self.chosen_through = max(self.chosen_through, record.slot)
        elif known is not record.value and known != record.value:
            raise violation(
                "one chosen value per slot",
                f"{node_name(node)} treats a second, different value as chosen for slot {record.slot} (P5)",
            )
        held = disk.slots.get(record.slot)
        is_in_state = record.slot <= disk.compacted_through  # an installed state overtook the write
        is_damaged = record.slot in disk.damaged  # corrupted after it became durable: a separate fault
        if not is_in_state and not is_damaged and (held is None or held.value != record.value):
            raise violation(
                "a slot is durable before it is applied",
                f"{node_name(node)} hands slot {record.slot} to the applier before it is on disk (P7)",
            )
        self._released[node] = record.slot

    def on_stamped(self, record: AcceptedSlot, true_ms: float) -> None:
        """Check that the timestamp of a slot committed at ``true_ms`` neither decreases nor is in the future (P11).

        A new leader must adopt values from earlier ballots (P4), and each of those ballots knew only its own values for
        the lower slots. A timestamp may therefore be lower than that of an earlier slot in two cases: the earlier slot
        comes from a later ballot, or this slot's ballot had proposed a different value for it.
        """
        if record.slot <= self._stamped_through:
            return
        self._stamped_through = record.slot
        stamp_ms = stamp_of(record.value)
        if not stamp_ms:
            return
        origin = self._origin.get((record.slot, record.crc), record.ballot)
        if stamp_ms < self.stamp_ms:
            slot, crc, newest = self._newest_stamp
            if origin < newest or self._proposed.get((slot, origin), crc) != crc:
                return
            raise violation(
                "log time never decreases",
                f"slot {record.slot} has a timestamp {self.stamp_ms - stamp_ms} ms lower than an earlier slot's",
            )
        self.stamp_ms = stamp_ms
        self._newest_stamp = (record.slot, record.crc, origin)
        ahead_max_ms = self.log_time_ahead_max_ms
        if ahead_max_ms is not None and stamp_ms > true_ms + ahead_max_ms and not self.may_log_time_be_ahead():
            raise violation(
                "log time is not in the future",
                f"slot {record.slot} has a timestamp {stamp_ms - true_ms:.0f} ms later than its commit time",
            )

    def _released_by(self, node: NodeId) -> Slot:
        return self._released.get(node, Slot(0))

    def is_chosen(self, slot: Slot) -> bool:
        """Return whether a quorum holds ``slot``. A node may read it from its log just before it releases it."""
        return slot <= self.chosen_through or self.members.is_chosen(slot)

    def on_ran(self, name: BatchName, run: Run) -> None:
        """Record a batch that a leader has run. Check that its name identifies it (L3)."""
        if self.runs.setdefault(name, run) is not run:
            raise violation("one run per name", f"{node_name(run.node)} runs slot {name.slot} twice at {name.ballot}")

    def on_rows_read(self, node: NodeId, slot: Slot, rows: int) -> None:
        """Record the hash of the rows that an embedding program could read at ``slot``, which must be chosen (L5)."""
        if self._chosen and not self.is_chosen(slot):
            raise violation("committed is chosen", f"{node_name(node)} shows slot {slot} before it is chosen (L5)")
        self.rows_read.setdefault(slot, {})[rows] = node

    def on_applied(self, node: NodeId, slot: Slot, digest: bytes) -> None:
        """Check that a slot whose results may leave ``node`` is chosen (L5), and has one digest on all nodes."""
        if not self.is_chosen(slot):
            raise violation("committed is chosen", f"{node_name(node)} commits slot {slot} before it is chosen (L5)")
        first_digest, first_node = self._digests.setdefault(slot, (digest, node))
        if first_digest != digest:
            raise violation(
                "equal digest",
                f"{node_name(node)} and {node_name(first_node)} have different state digests after slot {slot}",
            )


class _Holding(NamedTuple):
    """The chosen position and accepted values on an acceptor's disk when it first promised a ballot."""

    chosen_through: Slot
    accepted: dict[Slot, AcceptedSlot]


class PhaseOneChecker:
    """Checks that a leader's proposals follow from the accepted values of some quorum of its promises (P3, P4).

    The checker knows which promises arrived before the first proposal, but not which ones the leader used. It treats
    every quorum of them as a candidate, and discards a candidate when a proposal contradicts it. It uses each disk's
    content at the time of the first promise, because an acceptor accepts nothing at a lower ballot afterwards.
    """

    def __init__(self, members: MembershipChecker) -> None:
        self._members = members
        self._held: dict[Ballot, dict[NodeId, _Holding]] = {}
        self._arrived: dict[Ballot, set[NodeId]] = {}
        self._quorums: dict[Ballot, list[_Holding]] = {}
        self._adopted_through: dict[Ballot, Slot] = {}

    def on_promised(self, node: NodeId, disk: SimLogStore, ballot: Ballot, chosen_through: Slot) -> None:
        """Record a node's accepted values at its first promise of ``ballot``. Sending a Prepare counts as one."""
        held = self._held.setdefault(ballot, {})
        if node in held:
            return
        held[node] = _Holding(
            chosen_through,
            {
                slot: record
                for slot, record in disk.slots.items()
                if slot > chosen_through and record.ballot < ballot and slot not in disk.damaged
            },
        )
        if node == ballot.node:
            self._arrived[ballot] = {node}

    def on_promise_arrived(self, target: NodeId, sender: NodeId, message: Promise) -> None:
        """Record that at least one part of a Promise has reached the candidate."""
        if target == message.ballot.node and message.ballot in self._arrived:
            self._arrived[message.ballot].add(sender)

    def on_accept_sent(self, message: Accept) -> None:
        """Check that some quorum of the promises that the leader received allows it to propose this value.

        Slots above those found in phase 1 may have any value.
        """
        ballot = message.ballot
        slot = message.slot
        if slot > self._adopted_through.get(ballot, slot):
            return
        if ballot not in self._quorums:
            self._begin(ballot)
        membership = self._members.of(ballot)
        explained = [quorum for quorum in self._quorums[ballot] if _explains(quorum, message, membership)]
        if not explained and ballot in self._arrived:
            raise violation(
                "proposals respect the phase 1 promises",
                f"{node_name(ballot.node)} proposes a value at {ballot} for slot {slot} that no quorum of the "
                "promises it received allows (P4)",
            )
        self._quorums[ballot] = explained

    def _begin(self, ballot: Ballot) -> None:
        """At a ballot's first proposal, list all quorums of the voters whose promises have arrived."""
        held = self._held.get(ballot, {})
        membership = self._members.of(ballot)
        nodes = [node for node in self._arrived.get(ballot, ()) if membership.is_voter(node)]
        self._quorums[ballot] = [
            _merge([held[node] for node in quorum])
            for count in range(membership.quorum_count, len(nodes) + 1)
            for quorum in combinations(sorted(nodes), count)
        ]
        through = [slot for quorum in self._quorums[ballot] for slot in (quorum.chosen_through, *quorum.accepted)]
        self._adopted_through[ballot] = max(through, default=Slot(0))


def _merge(holdings: list[_Holding]) -> _Holding:
    """Merge the acceptors' data, keeping the value with the highest ballot for each slot."""
    accepted: dict[Slot, AcceptedSlot] = {}
    for holding in holdings:
        for slot, record in holding.accepted.items():
            if slot not in accepted or record.ballot > accepted[slot].ballot:
                accepted[slot] = record
    return _Holding(max(holding.chosen_through for holding in holdings), accepted)


def _explains(quorum: _Holding, message: Accept, membership: Membership) -> bool:
    """Return whether a leader that used the promises of ``quorum`` may send this proposal.

    A valid membership change is the last slot that the leader adopts. A change is void if a later slot has a higher
    ballot (M4).
    """
    held = quorum.accepted.get(message.slot)
    if message.slot <= quorum.chosen_through:
        return False
    for slot, record in quorum.accepted.items():
        if slot <= message.slot and _is_change(record, membership):
            is_void = any(above > slot and other.ballot > record.ballot for above, other in quorum.accepted.items())
            if slot == message.slot and is_void:
                return message.value == NO_OP
            if slot < message.slot and slot > quorum.chosen_through and not is_void:
                return False
    return held is None or held.value == message.value


def _is_change(record: AcceptedSlot, membership: Membership) -> bool:
    change = decode_membership(record.value)
    return change is not None and change.version == membership.version + 1
