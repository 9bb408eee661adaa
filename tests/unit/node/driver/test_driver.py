"""How the driver handles reads, shutdown, and a snapshot that arrives too late."""

import math
from collections.abc import Callable
from functools import partial

import attrs
import crc32c
import pytest

from replog.apply.applier import Applier
from replog.apply.outcomes import Replies
from replog.apply.sessions.session_table import SessionOptions
from replog.node.clients.log_subscriptions import LEADERLESS_S_MAX
from replog.node.driver.client_dispatcher import ClientDispatcher
from replog.node.driver.driver import Driver
from replog.node.interface.events import (
    ClientMessages,
    HandOver,
    PeerMessages,
    SlotDamaged,
    StateJobDone,
    StopApplying,
)
from replog.node.interface.state_store_jobs import BeginInstall, PrepareInstall, ReadChunk, StoreChunk
from replog.paxos.ballot import BALLOT_ZERO, Ballot, NodeId, Slot
from replog.paxos.effects import LogWrite, ReceivedChunk
from replog.paxos.messages import (
    AcceptedSlot,
    Confirm,
    Confirmed,
    FetchSnapshot,
    Heartbeat,
    HeartbeatReply,
    Learn,
    LearnRequest,
    Message,
    Prepare,
    SnapshotChunk,
    TransferLeadership,
)
from replog.paxos.values import NO_OP
from replog.state_machine import Command, State, StateView
from replog.storage.state.interface import GENESIS_KEY
from replog.wire.client_messages import (
    ChangeMembersAnswer,
    ChangeMembersRequest,
    Entries,
    FetchState,
    Follow,
    NotLeader,
    Query,
    QueryAnswers,
    QueryRefused,
    StatePiece,
    Status,
    StatusRequest,
    TransferAnswer,
    TransferRequest,
)
from tests.unit.node import drivers
from tests.unit.node.drivers import Clock, Drivers, FakeClientLink
from tests.unit.node.machines import Ledger

N2, N3 = NodeId(2), NodeId(3)
BALLOT = Ballot(1, N2)


class SlowLedger(Ledger):
    """A ledger whose ``slow`` commands and queries take 20 ms, and whose ``N ms`` commands take N milliseconds."""

    _replog_is_deterministic = True  # so that every node runs the chosen slots, as for the shop

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.is_slow = False

    def _work(self) -> None:
        self._clock.now_s += 0.02

    def apply(self, state: State, command: Command) -> bytes:
        if command.payload.startswith(b"slow"):
            self._work()
        elif command.payload.endswith(b" ms"):
            self._clock.now_s += int(command.payload[:-3]) / 1000
        return super().apply(state, command)

    def query(self, view: StateView, request: bytes) -> bytes:
        if request.startswith(b"slow"):
            self._work()
        return super().query(view, request)


# --- clients ---


def test_reads_beyond_an_iterations_time_limit_are_answered_in_later_ones() -> None:
    """A slow query does not delay heartbeats, and all answers arrive in order without a further event."""
    cluster = Drivers(machine=SlowLedger)
    leader = cluster.leader()
    leader.submit(b"slow 1", b"b", b"b")
    cluster.settle()
    leader.request(Query(7, True, [b"slow 1", b"slow 2", b"b", b"slow 3"]), Query(20, True, [b"total"]))
    leader.turn()
    assert [(message.first_id, message.answers) for message in leader.received(QueryAnswers)] == [(7, [b"1"])]
    assert leader.driver.is_due
    leader.driver.put(PeerMessages(N2 if leader.number != N2 else N3, [Heartbeat(99, BALLOT_ZERO, Slot(0))]))
    leader.turn()
    assert [message.round for _, message in leader.sent if isinstance(message, HeartbeatReply)].count(99) == 1
    cluster.settle()
    told = leader.received(QueryAnswers)
    assert [answer for message in told if message.first_id < 20 for answer in message.answers] == [
        b"1",
        b"0",
        b"2",
        b"0",
    ]
    assert [message.answers for message in told if message.first_id == 20] == [[b"3"]]


def test_refusals_do_not_depend_on_the_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    """Refusals use the time of the driver's iteration, and read no clock."""
    cluster = Drivers()
    leader = cluster.leader()
    monkeypatch.setattr(Clock, "__call__", lambda _clock: math.inf)
    leader.request(ChangeMembersRequest(1, (), ()), TransferRequest(2, NodeId(9)))
    cluster.settle()
    assert [answer.reason != "" for answer in leader.received(ChangeMembersAnswer)] == [True]
    assert [answer.is_accepted for answer in leader.received(TransferAnswer)] == [False]


@pytest.mark.parametrize("is_stale", [False, True])
def test_an_empty_read_returns_the_applied_position(is_stale: bool) -> None:
    """An empty read returns the applied position without running a query on the state machine."""
    cluster = Drivers()
    leader = cluster.leader()
    leader.submit(b"a")
    cluster.settle()
    leader.request(Query(7, is_stale, []))
    cluster.settle()
    assert leader.received(QueryAnswers) == [QueryAnswers(7, leader.driver.applied_through, [])]


def test_the_status_is_built_at_the_end_of_a_driver_iteration() -> None:
    """A status is built at the end of a driver iteration, so it never shows new members without their addresses.

    The Paxos core learns of a membership change before the address book does.
    """

    def versions(driver: Driver, _part: str) -> bytes:
        return b"%d %d" % (driver.replica.membership.version, driver.peer_handler.address_book.version)

    cluster = Drivers()
    leader = cluster.leader()
    for node in cluster.nodes:
        node.driver.dispatcher._status = partial(versions, node.driver)
    leader.request(ChangeMembersRequest(1, (NodeId(1), N2), (N3,)))
    while any(node.driver.replica.membership.version == 1 for node in cluster.nodes):
        cluster.clock.now_s += drivers.STEP_S
        for node in cluster.nodes:
            node.request(StatusRequest(2))
            node.turn()
    assert {status.report for node in cluster.nodes for status in node.received(Status)} == {b"1 1", b"2 2"}


def test_a_subscriber_gets_one_batch_per_driver_iteration() -> None:
    """A subscriber gets one batch of the log in each driver iteration, without needing a further event."""
    cluster = Drivers(count=1)
    leader = cluster.leader()
    for number in range(150):
        leader.submit(b"%d" % number)
        cluster.settle()
    last = leader.driver.applied_through
    leader.request(Follow(1, 1000, with_deltas=True))
    turns_before = leader.driver.turns
    cluster.settle()
    pieces = [[entry.slot for entry in message.entries] for message in leader.received(Entries) if message.entries]
    assert [slot for piece in pieces for slot in piece] == list(range(1, last + 1))
    assert len(pieces) == 3
    assert leader.driver.turns - turns_before == 3


def pieces_of(link: FakeClientLink) -> int:
    """Return the number of non-empty log batches that a subscriber has received."""
    return sum(bool(message.entries) for message in link.received if isinstance(message, Entries))


@pytest.mark.slow
def test_subscribers_are_served_fairly_by_client_identity() -> None:
    """Subscribers are served fairly by client identity, however many connections an identity has.

    A driver iteration stops sending at its time limit or its size limit. Every subscriber eventually gets the whole
    log.
    """
    cluster = Drivers(count=1)
    leader = cluster.leader()
    for _ in range(10):
        leader.submit(bytes(400_000))
        cluster.settle()
    many, other = [leader.connect_client("client/many") for _ in range(20)], leader.connect_client("client/shop")
    for link in (*many, other):
        leader.driver.put(ClientMessages(link.number, [Follow(1, 1000, with_deltas=True)]))
    followers = leader.driver.clients.subscriptions
    for turn in range(1, 41):
        leader.turn()
        assert sum(pieces_of(link) for link in (*many, other)) <= 3 * turn
    assert pieces_of(other) >= 9
    before = sum(pieces_of(link) for link in many)
    assert followers.feed(leader.driver.read_log, lambda: True)
    leader.driver.clients.send()
    assert sum(pieces_of(link) for link in many) == before + 1
    cluster.settle()
    last = leader.driver.applied_through
    for link in (*many, other):
        told = [entry.slot for said in link.received if isinstance(said, Entries) for entry in said.entries]
        assert told == list(range(1, last + 1))


def test_a_partitioned_node_redirects_its_subscribers_after_a_delay() -> None:
    """A partitioned node redirects its caught-up subscribers only after ``LEADERLESS_S_MAX``.

    A shorter time without a leader may be just an election.
    """
    cluster = Drivers()
    leader = cluster.leader()
    cut_off = next(node for node in cluster.nodes if node is not leader)
    cluster.until(lambda: cut_off.driver.applied_through == leader.driver.applied_through)
    cut_off.request(Follow(1, 1000, with_deltas=True))
    cluster.until(lambda: cut_off.received(Entries))
    cut_off.is_partitioned = True
    cluster.until(lambda: cut_off.driver.replica.leader is None)
    began_s = cluster.clock.now_s
    assert cluster.until(lambda: cut_off.received(NotLeader)) >= LEADERLESS_S_MAX - 0.1
    cluster.until(lambda: cluster.clock.now_s > began_s + 2 * LEADERLESS_S_MAX)
    assert cut_off.received(NotLeader) == [NotLeader(NodeId(0), "")]


def test_reads_of_a_deposed_leader_are_refused() -> None:
    """A deposed leader refuses its unconfirmed linearizable reads and redirects the client."""
    cluster = Drivers()
    leader = cluster.leader()
    leader.is_partitioned = True
    leader.request(Query(1, False, [b"total"]), Query(2, False, [b"total", b"a"]))
    cluster.settle()
    assert leader.received(QueryAnswers) == leader.received(QueryRefused) == []
    other = N2 if leader.number != N2 else N3
    ballot = leader.driver.replica.promise.next_for(other)
    leader.driver.put(PeerMessages(other, [Prepare(ballot, Slot(1))]))
    cluster.settle()
    refused = [(message.first_id, message.count, message.code) for message in leader.received(QueryRefused)]
    assert refused == [(1, 1, "not_leader"), (2, 2, "not_leader")]
    assert leader.received(NotLeader)
    assert leader.driver.clients.reads.under_way == 0


def test_a_read_that_is_confirmed_as_its_leader_is_deposed_is_refused() -> None:
    """A read is refused if one driver iteration both confirms it and deposes the leader.

    The node might apply the read index late or never.
    """
    cluster = Drivers(machine=SlowLedger, unflushed_keys_max=1)
    leader = cluster.leader()
    leader.held_jobs = []
    for number in range(5):
        leader.submit(b"%d" % number)
        cluster.settle()
    assert leader.driver.applied_through < leader.driver.replica.chosen_through
    leader.is_partitioned = True
    leader.request(Query(1, False, [b"total"]))
    leader.turn()
    (asked,) = {message for _, message in leader.sent if isinstance(message, Confirm)}
    other = N2 if leader.number != N2 else N3
    deposing = Prepare(asked.ballot.next_for(other), Slot(1))
    leader.driver.put(PeerMessages(other, [Confirmed(asked.ballot, asked.round), deposing]))
    leader.turn()
    assert [message.code for message in leader.received(QueryRefused)] == ["not_leader"]
    assert leader.driver.clients.reads.under_way == 0


def test_an_overloaded_follower_redirects_reads_instead_of_reporting_overload() -> None:
    """A follower redirects instead of reporting overload, which would make the client retry on the wrong node."""
    cluster = Drivers()
    follower = next(node for node in cluster.nodes if node is not cluster.leader())
    replica, caller = follower.driver.replica, follower.driver.dispatcher._callers[follower.link.number]
    replica.options = attrs.evolve(replica.options, reads_waiting_max=1)
    follower.driver.clients.reads.begin(caller, Query(9, False, [b"total"]), 0.0)  # from an earlier leadership
    follower.request(Query(1, False, [b"total"]))
    cluster.settle()
    assert [message.code for message in follower.received(QueryRefused)] == ["not_leader"]


def test_a_stale_read_never_sees_a_partly_applied_slot() -> None:
    """The node finishes a partly applied slot before it answers a read, and does not start the next slot.

    Each driver iteration still keeps to its time limit.
    """
    cluster = Drivers(count=1, machine=SlowLedger)
    leader = cluster.leader()
    leader.submit(*[b"slow"] * 100)
    while not leader.driver.applier.is_inside_slot:
        leader.turn()
    before = leader.driver.applied_through
    leader.submit(*[b"slow"] * 100)
    assert not leader.driver.clients.reads.may_answer_now(0)
    leader.request(Query(1, True, [b"total"]))
    while not leader.received(QueryAnswers):
        began_s = cluster.clock.now_s
        leader.turn()
        assert cluster.clock.now_s - began_s <= leader.driver.options.turn_s_max + 0.02
    assert leader.received(QueryAnswers) == [QueryAnswers(1, before + 1, [b"100"])]
    cluster.settle()
    assert [reply for message in leader.received(Replies) for reply in message.replies][-1] == b"200"
    assert leader.driver.clients.reads.may_answer_now(leader.driver.applied_through)
    assert not leader.driver.clients.reads.may_answer_now(leader.driver.applied_through + 1)


def test_the_core_is_notified_of_a_slot_applied_over_several_iterations() -> None:
    """Otherwise the Paxos core would consider the state machine stalled, and waiting submissions would hang."""
    cluster = Drivers(count=1, machine=SlowLedger)
    leader = cluster.leader()
    leader.submit(*[b"slow"] * 100)
    while not leader.driver.applier.is_inside_slot:
        leader.turn()
    cluster.settle()
    assert leader.driver.replica.local_state.applied_through == leader.driver.applied_through


def test_seeking_to_a_distant_snapshot_position_takes_several_short_jobs() -> None:
    """The node seeks to a distant snapshot position in several short jobs, so a flush need not wait for all of them."""
    cluster = Drivers(count=1)
    leader = cluster.leader()
    leader.held_jobs = []
    leader.request(FetchState(b"", 0))
    reads = 0
    while not leader.received(StatePiece):
        leader.turn()
        for job in leader.held_jobs:
            reads += isinstance(job, ReadChunk)
            result = (b"", False) if isinstance(job, ReadChunk) and reads < 4 else job.perform(leader.store)
            leader.driver.put(StateJobDone(job, result, None))
        leader.held_jobs.clear()
    assert reads == 4


def test_a_busy_node_flushes_between_slots() -> None:
    """Otherwise a busy node that crashes would have to reapply everything since it was last idle."""
    cluster = Drivers(count=1, machine=SlowLedger, flush_interval_s=0.25)
    leader = cluster.leader()
    for _ in range(60):
        leader.submit(b"slow", b"quick")
        leader.turn()
        assert leader.driver.applier.is_inside_slot
    assert leader.driver.jobs.flushes >= 4


def test_client_requests_do_not_starve_applying(monkeypatch: pytest.MonkeyPatch) -> None:
    """Applying gets its own time even if client requests use up every driver iteration.

    Otherwise the node would apply only one command in each iteration.
    """
    cluster = Drivers(count=1)
    leader = cluster.leader()
    leader.submit(*[b"quick"] * 400)

    def take_long(self: ClientDispatcher, is_over: Callable[[], bool], now_s: float) -> None:
        serve(self, is_over, now_s)
        cluster.clock.now_s += 0.025

    serve = ClientDispatcher.serve
    monkeypatch.setattr(ClientDispatcher, "serve", take_long)
    for _ in range(5):
        leader.turn()
        leader.driver.is_due = True
    assert leader.driver.applied_through == leader.driver.replica.chosen_through


@pytest.mark.parametrize("is_stale", [False, True])
def test_a_busy_node_answers_reads_between_slots(is_stale: bool) -> None:
    """Otherwise a read on a busy node would wait until the load ends."""
    cluster = Drivers(count=1, machine=SlowLedger)
    leader = cluster.leader()
    for turn in range(24):
        if turn == 3:
            leader.request(Query(1, is_stale, [b"total"]))
        leader.submit(b"slow", b"slow", b"slow")
        leader.turn()
    assert leader.received(QueryAnswers)
    assert leader.driver.applied_through < leader.driver.replica.chosen_through


@pytest.mark.slow
def test_a_read_waits_for_at_most_two_slots_of_an_apply_backlog(monkeypatch: pytest.MonkeyPatch) -> None:
    """The node answers a waiting read before it starts another slot, wherever in an iteration the current one ends."""
    monkeypatch.setattr("replog.node.clients.submission_queue._ROUND_COST_MIN", 2**18)  # admits the whole backlog
    cluster = Drivers(count=1, machine=SlowLedger)
    leader = cluster.leader()
    for _ in range(60):
        leader.submit(b"12 ms", b"25 ms", b"1 ms", b"8 ms", b"3 ms")
        leader.turn()
    for number in range(1, 9):
        while not leader.driver.applier.is_inside_slot:
            leader.turn()
        before = leader.driver.applied_through
        leader.request(Query(number, True, [b"total"]))
        while len(leader.received(QueryAnswers)) < number:
            leader.turn()
        assert leader.driver.applied_through <= before + 2


def test_a_leader_with_an_apply_backlog_still_proposes_its_session_settings(monkeypatch: pytest.MonkeyPatch) -> None:
    """Before it proposes its session settings, a leader needs to apply only the slots chosen before its election."""
    changed = SessionOptions(sessions_max=7)
    monkeypatch.setattr(drivers, "Applier", lambda machine, store, **others: Applier(machine, store, changed, **others))
    cluster = Drivers(count=1, machine=SlowLedger)
    with monkeypatch.context() as patch:
        patch.setattr(Applier, "settings_to_propose", lambda _applier: b"")
        leader = cluster.leader()
        for _ in range(3):
            leader.submit(b"slow", b"slow", b"slow")
            leader.turn()
    leader.driver.apply_queue._settings_proposed_at = None  # as after another election
    assert leader.driver.applier.settings_to_propose()
    for _ in range(40):
        leader.submit(b"slow", b"slow", b"slow")
        leader.turn()
        assert leader.driver.applied_through < leader.driver.replica.chosen_through
    assert not leader.driver.applier.settings_to_propose()


def test_a_late_damage_report_for_a_repaired_slot_is_ignored() -> None:
    """The node ignores a damage report for a slot that is intact.

    Otherwise the slot would count as lost once the peers have compacted it, and subscribers would be told so.
    """
    cluster = Drivers()
    leader = cluster.leader()
    leader.submit(b"a")
    cluster.settle()
    slot = leader.driver.applied_through
    leader.driver.put(SlotDamaged(slot))
    leader.turn()
    assert not leader.driver.replica.is_damaged(slot)
    leader.log.damage(slot)
    leader.driver.put(SlotDamaged(slot))
    leader.turn()
    assert leader.driver.replica.is_damaged(slot)


# --- shutdown ---


def test_a_stopping_leader_transfers_leadership() -> None:
    """Another node becomes the leader before the next heartbeat is due. A follower ignores the handover request."""
    cluster = Drivers()
    leader = cluster.leader()
    follower = next(node for node in cluster.nodes if node is not leader)
    follower.driver.put(HandOver())
    cluster.settle()
    assert [message for _, message in follower.sent if isinstance(message, TransferLeadership)] == []
    leader.driver.put(HandOver())
    cluster.settle()
    assert [message for _, message in leader.sent if isinstance(message, TransferLeadership)]
    assert [node for node in cluster.nodes if node.is_leading] not in ([], [leader])
    assert not leader.is_leading


def test_a_stopping_node_stops_applying_and_flushes_its_state() -> None:
    """The node restarts at the slot where it stopped applying. Slots that are chosen meanwhile stay in its log."""
    cluster = Drivers()
    leader = cluster.leader()
    leader.submit(b"a")
    cluster.settle()
    stopped = next(node for node in cluster.nodes if node is not leader)
    cluster.until(lambda: stopped.driver.applied_through == leader.driver.applied_through)
    applied_through = stopped.driver.applied_through
    assert not stopped.driver.jobs.is_durable
    stopped.driver.put(StopApplying())
    cluster.settle()
    assert stopped.driver.jobs.is_durable
    assert stopped.store.durable_through == applied_through
    leader.submit(b"b")
    cluster.settle()
    cluster.until(lambda: stopped.driver.replica.chosen_through > applied_through)
    assert stopped.driver.applied_through == applied_through < leader.driver.applied_through


# --- a snapshot that arrives too late ---


def test_reads_are_answered_while_a_snapshot_received_mid_slot_is_verified() -> None:
    """Verifying a large snapshot takes minutes, so the node keeps answering reads meanwhile.

    It first finishes the partly applied slot, because no read may see half of a slot.
    """
    elsewhere = Drivers(count=1, flush_interval_s=0.01)
    other = elsewhere.leader()
    for number in range(20):
        other.submit(b"%d" % number)
        elsewhere.settle()
    elsewhere.until(lambda: other.driver.jobs.is_durable)
    snapshot = other.store.open_snapshot()
    data, is_last = snapshot.read(0, 2**20)
    assert is_last
    cluster = Drivers(count=1, machine=SlowLedger)
    node = cluster.leader()
    node.submit(*[b"slow"] * 10)
    while not node.driver.applier.is_inside_slot:
        node.turn()
    node.held_jobs = []
    node.driver.jobs.store(ReceivedChunk(snapshot.name, snapshot.applied_through, 0, True, data))
    for kind in (BeginInstall, StoreChunk):
        node.turn()
        job = node.held_jobs.pop()
        assert type(job) is kind
        node.driver.put(StateJobDone(job, job.perform(node.store), None))
    node.turn()
    assert [type(job) for job in node.held_jobs] == [PrepareInstall]
    assert node.driver.applier.is_inside_slot
    node.request(Query(1, True, [b"total"]))
    cluster.settle()
    assert [message.answers for message in node.received(QueryAnswers)] == [[b"10"]]
    node.submit(b"later")
    cluster.settle()
    assert node.driver.applied_through < node.driver.replica.chosen_through


def test_a_node_keeps_its_genesis_after_a_snapshot_from_the_previous_release() -> None:
    """A snapshot from the previous release has no genesis, so the node keeps the one that it knows.

    Otherwise it would accept nodes of another cluster.
    """
    cluster = Drivers()
    leader = cluster.leader()
    leader.submit(b"a")
    cluster.settle()
    genesis = leader.driver.applier.genesis
    leader.store.put_record(GENESIS_KEY, None)
    leader.driver.position.reopen_state()
    assert leader.driver.applier.genesis == genesis != b""


def test_counters_do_not_decrease_when_a_snapshot_is_installed() -> None:
    """No counter decreases when a snapshot replaces the state."""
    cluster = Drivers()
    leader = cluster.leader()
    leader.submit(b"a", b"b")
    cluster.settle()
    position = leader.driver.position
    before = position.counts()
    assert before["commands_applied"] == leader.driver.applier.counters.commands_applied == 2
    position.reopen_state()
    assert leader.driver.applier.counters.commands_applied == 0
    assert position.counts() == before


def test_a_snapshot_older_than_the_applied_state_is_not_installed() -> None:
    """Installing the snapshot would move the state backwards, so the node continues from its log.

    It fetches later slots from a peer's log.
    """
    cluster = Drivers()
    node = cluster[1]
    for one in cluster.nodes:
        one.is_partitioned = True

    def hear(peer: NodeId, message: Message) -> None:
        node.driver.put(PeerMessages(peer, [message]))
        cluster.settle()

    def hear_how_it_is(peer: NodeId, compacted_through: int, chosen_through: int) -> None:
        round_ = next(message.round for _, message in reversed(node.sent) if isinstance(message, Heartbeat))
        at = Slot(chosen_through)
        hear(peer, HeartbeatReply(round_, BALLOT_ZERO, False, False, True, at, at, at, Slot(compacted_through)))

    def asked(kind: type[Message]) -> list[NodeId]:
        return [peer for peer, message in node.sent if isinstance(message, kind)]

    cluster.until(lambda: asked(Heartbeat))
    hear_how_it_is(N2, 5, 5)
    assert asked(FetchSnapshot) == [N2]
    node.held_jobs = []
    hear(N2, SnapshotChunk(b"image", Slot(5), 0, crc32c.crc32c(b"all of it"), True, b"all of it"))
    hear(N3, Learn(Slot(6), tuple(AcceptedSlot(Slot(n), BALLOT, crc32c.crc32c(NO_OP), NO_OP) for n in range(1, 7))))
    assert node.driver.applied_through == 6
    kinds = []
    while node.held_jobs:
        job = node.held_jobs.pop()
        kinds.append(type(job))
        node.driver.put(StateJobDone(job, job.perform(node.store), None))
        cluster.settle()
    assert kinds == [BeginInstall, StoreChunk]
    assert not node.driver.jobs.is_installing
    assert node.driver.applied_through == 6
    cluster.until(lambda: len(asked(Heartbeat)) > 2)
    hear_how_it_is(N3, 0, 7)
    assert (asked(FetchSnapshot), asked(LearnRequest)) == ([N2], [N3])


def test_a_leader_whose_writes_block_replies_before_it_writes_the_next_batch(monkeypatch: pytest.MonkeyPatch) -> None:
    """The reply to a chosen slot must not wait for the fsync of a later one."""
    cluster = Drivers(thrift_s=0.0)
    leader = cluster.leader()
    leader.submit(b"a")
    leader.turn()
    for node in cluster.nodes:
        if node is not leader:
            node.turn()
    replies_at_write: list[int] = []
    write = leader.log.write

    def count_replies(writes: list[LogWrite]) -> None:
        replies_at_write.append(len(leader.received(Replies)))
        write(writes)

    monkeypatch.setattr(leader.log, "write", count_replies)
    leader.submit(b"b")
    leader.turn()
    assert replies_at_write == [1]
