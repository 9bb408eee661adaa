"""Drives one replica, without I/O: events in, calls of ports out. Production and the simulator run this same class.

``put`` takes what happened (``events``), ``turn`` takes everything that waits at once, so that a turn's cost is shared
by all commands in it. What the core asks for is done in the order its contract names: messages that rest on nothing
leave first, beside the write; those that rest on the write are held until it is durable; released slots are applied
while the disk works on the next ones. Nothing here is done per command, and nothing here knows what a ballot is.

A turn is bounded in time (``NodeOptions.turn_s_max``): what is left waits for the next one, and what has come in
meanwhile, the peers' heartbeats above all, is taken before it; clients come last, and each in turn. Whatever comes out
of a turn as an exception is the end of the node; what goes wrong for one client alone, or comes from one link, ends
that link.

Rules protected: what rests on a write leaves after it (P1, PITFALLS 5, 6); slots are applied in order, once (P7).

Never: read a clock but to bound a turn; touch a socket, a thread or a file; do a turn inside a turn.

What a node does about the core's notices, beside logging them.

Never: be needed for safety.
"""

from __future__ import annotations

import math
from collections import defaultdict, deque
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from replog.apply.applier import Applier
from replog.apply.metadata import Restored
from replog.errors import Damaged, MemberRemoved, StateDiverged
from replog.node.clients.queries import answer_query
from replog.node.clients.quotas import MemoryQuota
from replog.node.clients.registry import Clients
from replog.node.event_log import EventLog
from replog.node.interface.events import (
    ChangeMembers,
    ClientClosed,
    ClientMessages,
    ClientOpened,
    ClientsLookedAt,
    Compacted,
    Event,
    FloorInstalled,
    HandOver,
    IdentityAnswered,
    IdentityUnanswered,
    LinkDrained,
    LogFull,
    PeerArriving,
    PeerClosed,
    PeerMessages,
    PeerOpened,
    RefusedByPeer,
    Remembered,
    SlotAwaited,
    SlotDamaged,
    SlotsRead,
    StateJobDone,
    StopApplying,
    Written,
)
from replog.node.interface.ports import Ports
from replog.node.settings import NodeOptions
from replog.node.state_jobs.scheduler import StateJobs
from replog.paxos.ballot import NodeId, Slot
from replog.paxos.effects import Effects, Notice, NoticeKind, Refusal
from replog.paxos.membership import newest
from replog.paxos.messages import AcceptedSlot, SnapshotChunk
from replog.paxos.replica import Replica
from replog.storage.state.interface import StateStore
from replog.wire.client_messages import MembersChanged

from .apply_queue import ApplyQueue
from .client_dispatch import ClientDispatcher
from .identity_check import IdentityCheck
from .peer_handler import PeerHandler, SilentLinks
from .peer_sender import PeerSender
from .stage_latency import SlotTimes

_WARNINGS = frozenset(
    {
        NoticeKind.STEPPED_DOWN,
        NoticeKind.ABSTAINED,
        NoticeKind.DISK_STALLED,
        NoticeKind.APPLYING_STALLED,
        NoticeKind.STATE_DIVERGED,
        NoticeKind.STATE_CONTRADICTED,
        NoticeKind.CLOCK_ASTRAY,
        NoticeKind.LOG_TIME_AHEAD,
    }
)


def on_notice(
    notice: Notice, log: EventLog, clients: Clients, silent_links: SilentLinks, following: PeerHandler
) -> None:
    """Log it; clients are told what concerns them; a silent peer is a person's business only if its link is dead.

    Raises ``StateDiverged`` and ``MemberRemoved``: this node must not go on, or need not.
    """
    if notice.kind is NoticeKind.PEER_SILENT:
        silent_links.on_silence(**notice.facts)
        return
    (log.warning if notice.kind in _WARNINGS else log.info)(notice.kind.value, **notice.facts)
    match notice.kind:
        case NoticeKind.STEPPED_DOWN:
            clients.ask_to_repeat()
            clients.reads.refuse_waiting()
        case NoticeKind.BECAME_LEADER | NoticeKind.LEADER_CHANGED | NoticeKind.LEADER_LOST:
            clients.on_leader_changed()
        case NoticeKind.MEMBERSHIP_CHANGED:
            following.on_changed()
            told = MembersChanged(following.reach.version, following.reach.told)
            for link in clients.links:
                clients.say(link, told)  # whoever has stayed here since before could find none of the newcomers
        case NoticeKind.REMOVED:
            raise MemberRemoved(
                f"this node is no member of its cluster since version {notice.facts['version']} of the members, which "
                "go on without it."
            )
        case NoticeKind.STATE_DIVERGED:
            raise StateDiverged(
                f"this replica's state differs from the others' at slot {notice.facts['slot']} (digest "
                f"{notice.facts['digest']}, theirs {notice.facts['other']}): the state machine is not "
                "deterministic; or its code, a library of it, Python or a setting of [sessions] differs between "
                "the nodes; or a command took more memory than every node has; or this node's stored state is "
                "damaged; or disks were set back, by snapshots that somebody put back."
            )


APPLY_BYTES = 2**20


class Driver:
    """One node's life between two starts.

    Parameters
    ----------
    seeds: addresses from the configuration: of members, and of nodes to ask first.
    options: limits.
    replica: the core, freshly recovered.
    make_applier: an Applier over the state as it stands; called again when a received state has replaced it.
    state_store: read and written by the Applier; ``state_port`` performs jobs on it.
    clock: monotonic seconds, the clock of ``turn``'s ``now_s``; only how long a turn takes is measured with it.
    stopwatch: seconds, for measuring alone: nothing that the driver does follows from it.
    log: takes what a person may want to know.
    status: what the node says of itself, as JSON; of the part that is asked for.
    """

    def __init__(
        self,
        *,
        seeds: Mapping[NodeId, str],
        options: NodeOptions,
        replica: Replica,
        make_applier: Callable[[], Applier],
        state_store: StateStore,
        ports: Ports,
        clock: Callable[[], float],
        stopwatch: Callable[[], float],
        log: EventLog,
        status: Callable[[str], bytes],
        now_s: float,
    ) -> None:
        self.options = options
        self.replica = replica
        self.jobs = StateJobs(state_store, options, self, now_s, log)
        self.sending = PeerSender(replica, ports.peers, options)
        self.following = PeerHandler(replica, seeds, ports.peers, self.sending)
        self.times = SlotTimes(self, stopwatch)
        kept = MemoryQuota(options.inbox_bytes_max, options.inbox_submissions_max)
        self.clients = Clients(self, log, kept, options.clients_bytes_max)
        self.applying = ApplyQueue(make_applier, replica, options, self.clients)
        self.applier = self.applying.applier
        self.identity_check = IdentityCheck(replica, self.following.reach, ports.log, log, lambda: self.genesis, now_s)
        self.serving = ClientDispatcher(
            replica, self.following, self.clients, ports.clients, self.jobs, options, status, log, kept
        )
        self._log_port = ports.log
        self._state = ports.state
        self._peers = ports.peers
        self._log = log
        self._clock = clock
        self._silent_links = SilentLinks(ports.peers, options.silent_rounds_max, log)
        self._written: deque[Written] = deque()
        self._inbox: deque[Event] = deque()
        self._is_log_full = False
        self._is_inside = False
        self.turn_ends_s = math.inf
        self.now_s = self._core_deadline_s = now_s
        self.deadline_s = now_s
        """Take a turn not later than this."""
        self.is_due = True
        """Whether a turn has something to do already."""
        self.turns = 0
        self.told = defaultdict[type, int](int)
        self._handlers = _doors_of(self)
        self.applying.tell()

    # --- turns ---

    def put(self, event: Event) -> None:
        """Something happened; the next turn takes it in."""
        self.told[type(event)] += 1
        if type(event) is Written:
            self._written.append(event)  # what is held for it leaves before anything else is done
        elif type(event) is ClientMessages or type(event) is ClientOpened or type(event) is ClientClosed:
            if self.times.waits_since_s is None:
                self.times.on_arrived()
            self.serving.put(event)
        else:
            self._inbox.append(event)
        self.is_due = True

    def turn(self, now_s: float, time_ms: int) -> None:
        """Take what waits, do what is asked, answer.

        Parameters
        ----------
        now_s: monotonic seconds.
        time_ms: wall clock, milliseconds since the Unix epoch.

        Raises anything: it is the node's failure, and no other turn may follow.
        """
        assert not self._is_inside, "a turn inside a turn would see a half-done one"
        self._is_inside = True
        try:
            self.is_due = False
            self.turns += 1
            self.now_s, self.times.time_ms = now_s, time_ms
            self.turn_ends_s = now_s + self.applying.begin_turn(self.turns, now_s)
            self.replica.tick(now_s, time_ms)
            self.sending.on_time(now_s)
            self._step()
            if self._written:
                self._settle()
            if self._inbox or self._written or self.serving.is_awaited():
                self.is_due = True
            if self.clients.followers.are_any:
                self._feed_followers()
            self.serving.say_status()
            self.clients.send()
            if (job := self.jobs.next_job(now_s)) is not None:
                self._state.perform(job)
            self.times.on_turn_ended()
            self.deadline_s = min(
                self._core_deadline_s, self.jobs.deadline_s(), self.sending.thrifty.deadline_s, self.applying.deadline_s
            )
        finally:
            self._is_inside = False

    def _step(self) -> None:
        """Take what waits, as far as the turn's time goes; step the core, do what it asks."""
        if self._written:
            self._let_go_written()
        if self.applying.is_first:
            self.applying.apply(self.jobs, self.read_log, self.times.on_applied, self._is_over)
        inbox, handlers, clock, left = self._inbox, self._handlers, self._clock, len(self._inbox)
        while left:
            left -= 1
            event = inbox.popleft()
            handlers[type(event)](event)
            if left and clock() >= self.turn_ends_s:
                break
        self.serving.serve(self._is_over, self.now_s)
        self._obey(self.replica.take_effects())

    def _settle(self) -> None:
        """A write was durable at once: what rests on it leaves now; mostly nothing else comes of that."""
        self._let_go_written()
        if self.replica.has_more_to_do:
            self._obey(self.replica.take_effects())

    def _obey(self, effects: Effects) -> None:
        """What the core asks for, in the order of its contract."""
        if effects.write is not None:
            is_leading = self.replica.is_leading
            if is_leading and effects.write.slots:
                self.times.on_proposed(effects.ticket, effects.write.slots)
            may_wait = self.sending.send_beside(effects) or not is_leading
            if self._log_port.write(effects.ticket, effects.write, may_wait=may_wait):
                self.sending.let_go(effects.ticket)
                self._written.append(Written(effects.ticket))
        elif effects.send:
            self.sending.send(effects.send)
        if effects.reads:  # before the notice that this node leads no more, which refuses what waits
            self.clients.reads.on_confirmed(effects.reads, self.now_s)
        for notice in effects.notices:
            on_notice(notice, self._log, self.clients, self._silent_links, self.following)
            self.is_due = self.is_due or notice.kind is NoticeKind.DAMAGE_REPAIRED
        if effects.release:
            self.times.on_chosen(effects.release)
            self.applying.keep(effects.release)
        self.is_due = self.applying.apply(self.jobs, self.read_log, self.times.on_applied, self._is_over) or self.is_due
        for read_id in effects.reads_refused:
            self.clients.reads.refuse(read_id, Refusal.NOT_LEADER)
        if self.clients.reads.are_ready() and not self.applier.is_inside_slot:
            self.is_due = self.clients.reads.answer(partial(answer_query, self.applier), self._is_over) or self.is_due
        for slot_read in effects.slot_reads:
            self._log_port.read_for_peer(slot_read)
        for state_send in effects.chunks_to_send:
            self.jobs.send(state_send)
        for chunk in effects.chunks_received:
            self.jobs.store(chunk)
        self._core_deadline_s = effects.deadline_s

    def _is_over(self) -> bool:
        """Whether this turn has taken its time."""
        return self._clock() >= self.turn_ends_s

    # --- the log ---

    def _let_go_written(self) -> None:
        """What rests on a write leaves before anything else is done (P1)."""
        while self._written:
            ticket = self._written.popleft().ticket
            self.times.on_written(ticket)
            self.sending.let_go(ticket)
            self.replica.on_written(ticket)

    def _on_slot_damaged(self, event: SlotDamaged) -> None:
        """Whoever read it is in another thread: the slot may have been repaired before its word came, or be gone."""
        try:
            self._log_port.read(event.slot, event.slot, slots_max=1, bytes_max=APPLY_BYTES)
        except Damaged:
            self.replica.on_slot_damaged(event.slot)

    def _on_log_full(self, event: LogFull) -> None:
        self._is_log_full = event.is_full
        if event.is_full:
            self.shorten_log()
        self._tell_full()

    def _tell_full(self) -> None:
        is_full = self._is_log_full or self.jobs.is_full
        if is_full != self.replica.is_storage_full:
            self._log.warning("storage_full" if is_full else "storage_has_room")
            self.replica.on_storage_full(is_full)

    def _feed_followers(self) -> None:
        """Not while a floor is missing below a received state."""
        is_whole = self.applier.applied_through <= self.replica.standing.chosen_through
        self.is_due = (is_whole and self.clients.followers.feed(self.read_log, self._is_over)) or self.is_due

    def read_log(self, first: Slot, last: Slot, slots_max: int, bytes_max: int = APPLY_BYTES) -> list[AcceptedSlot]:
        """Slots at once; a damaged one is told to the core, once, and not given before it is repaired."""
        if self.replica.is_damaged(first):
            return []
        try:
            return self._log_port.read(first, last, slots_max=slots_max, bytes_max=bytes_max)
        except Damaged as error:
            self._log.warning("slot_damaged", slot=first, reason=str(error))
            self.put(SlotDamaged(first))
            return []

    # --- the state's jobs: ``state_jobs.Owner`` ---

    def _on_state_job_done(self, event: StateJobDone) -> None:
        self.jobs.on_done(event.job, event.result, event.error, self.now_s)
        self._tell_full()

    def _on_stop_applying(self, _event: StopApplying) -> None:
        self.applying.stop()
        self.jobs.stop()

    def send_chunk(self, target: NodeId, chunk: SnapshotChunk) -> None:
        self._peers.send(target, [chunk])

    def on_chunk_stored(self, snapshot: bytes, position: int) -> None:
        self.replica.on_chunk_stored(snapshot, position)

    def on_install_skipped(self) -> None:
        self.replica.on_state_skipped()

    def on_flush_begun(self) -> None:
        """What was changed is set aside: applying may have waited for that."""
        self.is_due = True

    def shorten_log(self) -> None:
        """By what the state has durably, unless a peer still needs it; a node that fetches the state begins anew rather
        than that commands are refused."""
        through = min(self.applier.durable_through, self.replica.spared_through)
        unneeded_through = self.jobs.unneeded_through(through, self.now_s)
        if unneeded_through < through and not self._log_port.is_short():
            through = unneeded_through
        if through > self.replica.compacted_through:
            self._log_port.compact(through)

    def on_swapped(self, applied_through: Slot) -> None:
        """Begin anew over a state that came from a peer, and drop the log below it; then the core hears of it (P6)."""
        self.applying.begin_anew()
        self.applier = self.applying.applier
        self.replica.on_state_replaced()
        self.clients.ask_to_repeat()
        self._log_port.install_floor(applied_through, newest(self.replica.membership, self.applier.membership))

    def _on_floor_installed(self, event: FloorInstalled) -> None:
        self._log.info("state_installed", applied_through=event.through)
        self.jobs.on_floor_installed()
        self.applying.tell()
        self.replica.on_state_installed(event.through, self.applier.membership)

    # --- clients ---

    def answer_stale(self, request: bytes) -> tuple[bytes, bool]:
        """The answer to a read by this node's own state as it stands, and whether the query failed; see ``queries``.

        Where a turn has ended inside a slot, others take ``SlotAwaited`` first. Raises what ends a node.
        """
        assert not self._is_inside, "a query inside a turn would see a half-done one"
        return answer_query(self.applier, request)

    # --- ``clients.Book`` ---

    @property
    def applied_through(self) -> Slot:
        return self.applier.applied_through

    @property
    def genesis(self) -> bytes:
        return self.applier.genesis

    @property
    def restored(self) -> Restored | None:
        return self.applier.restored

    def gone_through(self, slot: Slot) -> Slot:
        is_lost = self.replica.is_damaged(slot) and self.replica.peers.are_without(slot)
        return slot if is_lost else self.replica.compacted_through

    def leader_address(self) -> tuple[NodeId, str]:
        leader = self.replica.leader
        return (NodeId(0), "") if leader is None else (leader, self.following.reach.addresses.get(leader, ""))


def _doors_of(driver: Driver) -> dict[type, Callable[[Any], object]]:
    """What is done with each kind of event; ``Written`` has a queue of its own, and what clients do another."""
    replica = driver.replica
    return {
        PeerMessages: driver.following.on_messages,
        PeerArriving: lambda event: replica.hearing.on_arriving(event.peer),
        PeerOpened: lambda event: driver.following.on_opened(event, driver.now_s),
        Remembered: lambda event: driver.following.on_remembered(event, driver.now_s),
        RefusedByPeer: lambda event: driver.identity_check.on_refused(event, driver.now_s),
        IdentityAnswered: lambda event: driver.identity_check.on_answered(event, driver.now_s),
        IdentityUnanswered: lambda event: driver.identity_check.on_unanswered(event, driver.now_s),
        PeerClosed: driver.following.on_closed,
        ClientsLookedAt: lambda _event: driver.serving.let_go_of_idle(driver.now_s),
        LinkDrained: lambda _event: None,  # the turn itself says more
        Compacted: lambda event: replica.on_compacted(event.through),
        FloorInstalled: driver._on_floor_installed,
        SlotsRead: lambda event: replica.on_slots_read(event.target, event.slots),
        SlotDamaged: driver._on_slot_damaged,
        LogFull: driver._on_log_full,
        StateJobDone: driver._on_state_job_done,
        HandOver: lambda _event: replica.transfer_leadership(None),
        ChangeMembers: driver.following.change,
        SlotAwaited: lambda _event: driver.applying.on_awaited(),
        StopApplying: driver._on_stop_applying,
    }
