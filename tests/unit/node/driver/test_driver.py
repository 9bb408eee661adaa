"""How the driver handles reads, shutdown, and a snapshot that arrives too late."""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial

import attrs
import crc32c
import pytest

from replog.apply.applier import Applier
from replog.apply.outcomes import Replies
from replog.apply.sessions import SessionOptions
from replog.node.clients.log_subscriptions import LEADERLESS_S_MAX
from replog.node.driver.client_dispatch import ClientDispatcher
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
from replog.paxos.replica import Replica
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
from tests.unit.node.drivers import Clock, Drivers, NearLink
from tests.unit.node.machines import Ledger

N2, N3 = NodeId(2), NodeId(3)
BALLOT = Ballot(1, N2)


class SlowLedger(Ledger):
    """A command, and a query too, takes as long as a turn may; or a command as many milliseconds as it says."""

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


def test_reads_that_a_turn_has_no_time_for_are_answered_in_the_next() -> None:
    """A slow query keeps nobody's heartbeat waiting, and all answers come, in order, without any other event."""
    cluster = Drivers(machine=SlowLedger)
    leader = cluster.leader()
    leader.submit(b"slow 1", b"b", b"b")
    cluster.settle()
    leader.ask(Query(7, True, [b"slow 1", b"slow 2", b"b", b"slow 3"]), Query(20, True, [b"total"]))
    leader.turn()
    assert [(message.first_id, message.answers) for message in leader.heard(QueryAnswers)] == [(7, [b"1"])]
    assert leader.driver.is_due
    leader.driver.put(PeerMessages(N2 if leader.number != N2 else N3, [Heartbeat(99, BALLOT_ZERO, Slot(0))]))
    leader.turn()
    assert [message.round for _, message in leader.said if isinstance(message, HeartbeatReply)].count(99) == 1
    cluster.settle()
    told = leader.heard(QueryAnswers)
    assert [answer for message in told if message.first_id < 20 for answer in message.answers] == [
        b"1",
        b"0",
        b"2",
        b"0",
    ]
    assert [message.answers for message in told if message.first_id == 20] == [[b"3"]]


def test_what_is_refused_does_not_hang_on_the_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    """A recorded life that is lived again has none but the turns' own time."""
    cluster = Drivers()
    leader = cluster.leader()
    monkeypatch.setattr(Clock, "__call__", lambda _clock: math.inf)
    leader.ask(ChangeMembersRequest(1, (), ()), TransferRequest(2, NodeId(9)))
    cluster.settle()
    assert [answer.reason != "" for answer in leader.heard(ChangeMembersAnswer)] == [True]
    assert [answer.is_accepted for answer in leader.heard(TransferAnswer)] == [False]


@pytest.mark.parametrize("is_stale", [False, True])
def test_a_read_of_nothing_says_how_far_the_node_is(is_stale: bool) -> None:
    """Whoever wants to know what a quorum has acknowledged need not wait for a state machine."""
    cluster = Drivers()
    leader = cluster.leader()
    leader.submit(b"a")
    cluster.settle()
    leader.ask(Query(7, is_stale, []))
    cluster.settle()
    assert leader.heard(QueryAnswers) == [QueryAnswers(7, leader.driver.applied_through, [])]


def test_a_node_says_how_it_is_when_all_of_a_turn_is_done() -> None:
    """Its core may know of new members before the rest follows them: nobody hears of these without their addresses."""

    def versions(driver: Driver, _part: str) -> bytes:
        return b"%d %d" % (driver.replica.membership.version, driver.peer_handler.address_book.version)

    cluster = Drivers()
    leader = cluster.leader()
    for node in cluster.nodes:
        node.driver.dispatcher._status = partial(versions, node.driver)
    leader.ask(ChangeMembersRequest(1, (NodeId(1), N2), (N3,)))
    while any(node.driver.replica.membership.version == 1 for node in cluster.nodes):
        cluster.clock.now_s += drivers.STEP_S
        for node in cluster.nodes:
            node.ask(StatusRequest(2))
            node.turn()
    assert {status.report for node in cluster.nodes for status in node.heard(Status)} == {b"1 1", b"2 2"}


def test_a_follower_of_the_log_is_fed_turn_by_turn() -> None:
    """More than a piece of the log needs no other event, and no turn is longer for it."""
    cluster = Drivers(count=1)
    leader = cluster.leader()
    for number in range(150):
        leader.submit(b"%d" % number)
        cluster.settle()
    last = leader.driver.applied_through
    leader.ask(Follow(1, 1000))
    turns_before = leader.driver.turns
    cluster.settle()
    pieces = [[entry.slot for entry in message.entries] for message in leader.heard(Entries) if message.entries]
    assert [slot for piece in pieces for slot in piece] == list(range(1, last + 1))
    assert len(pieces) == 3
    assert leader.driver.turns - turns_before == 3


def pieces_of(link: NearLink) -> int:
    """How many pieces of the log a follower has."""
    return sum(bool(message.entries) for message in link.heard if isinstance(message, Entries))


def test_followers_of_the_log_have_turns_by_name() -> None:
    """However many links one has, and a turn ends when it is over or has given much; everybody gets all of it."""
    cluster = Drivers(count=1)
    leader = cluster.leader()
    for _ in range(10):
        leader.submit(bytes(400_000))
        cluster.settle()
    many, other = [leader.meet("client/many") for _ in range(20)], leader.meet("client/shop")
    for link in (*many, other):
        leader.driver.put(ClientMessages(link.number, [Follow(1, 1000)]))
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
        told = [entry.slot for said in link.heard if isinstance(said, Entries) for entry in said.entries]
        assert told == list(range(1, last + 1))


def test_followers_of_a_node_that_is_cut_off_are_sent_elsewhere() -> None:
    """Once they have all that it has; a moment without a leader is an election."""
    cluster = Drivers()
    leader = cluster.leader()
    cut_off = next(node for node in cluster.nodes if node is not leader)
    cluster.until(lambda: cut_off.driver.applied_through == leader.driver.applied_through)
    cut_off.ask(Follow(1, 1000))
    cluster.until(lambda: cut_off.heard(Entries))
    cut_off.is_alone = True
    cluster.until(lambda: cut_off.driver.replica.leader is None)
    began_s = cluster.clock.now_s
    assert cluster.until(lambda: cut_off.heard(NotLeader)) >= LEADERLESS_S_MAX - 0.1
    cluster.until(lambda: cluster.clock.now_s > began_s + 2 * LEADERLESS_S_MAX)
    assert cut_off.heard(NotLeader) == [NotLeader(NodeId(0), "")]


def test_reads_of_a_deposed_leader_are_refused() -> None:
    """One that nobody has confirmed can't be answered here any more; the client hears so, and that it should go."""
    cluster = Drivers()
    leader = cluster.leader()
    leader.is_alone = True
    leader.ask(Query(1, False, [b"total"]), Query(2, False, [b"total", b"a"]))
    cluster.settle()
    assert leader.heard(QueryAnswers) == leader.heard(QueryRefused) == []
    other = N2 if leader.number != N2 else N3
    ballot = leader.driver.replica.promise.next_for(other)
    leader.driver.put(PeerMessages(other, [Prepare(ballot, Slot(1))]))
    cluster.settle()
    refused = [(message.first_id, message.count, message.code) for message in leader.heard(QueryRefused)]
    assert refused == [(1, 1, "not_leader"), (2, 2, "not_leader")]
    assert leader.heard(NotLeader)
    assert leader.driver.clients.reads.under_way == 0


def test_a_read_that_is_confirmed_as_its_leader_is_deposed_is_refused() -> None:
    """In one turn: what it waits for may be applied here late or never."""
    cluster = Drivers(unflushed_keys_max=1)
    leader = cluster.leader()
    leader.held = []
    for number in range(5):
        leader.submit(b"%d" % number)
        cluster.settle()
    assert leader.driver.applied_through < leader.driver.replica.chosen_through
    leader.is_alone = True
    leader.ask(Query(1, False, [b"total"]))
    leader.turn()
    (asked,) = {message for _, message in leader.said if isinstance(message, Confirm)}
    other = N2 if leader.number != N2 else N3
    deposing = Prepare(asked.ballot.next_for(other), Slot(1))
    leader.driver.put(PeerMessages(other, [Confirmed(asked.ballot, asked.round), deposing]))
    leader.turn()
    assert [message.code for message in leader.heard(QueryRefused)] == ["not_leader"]
    assert leader.driver.clients.reads.under_way == 0


def test_a_follower_with_no_room_for_reads_says_that_it_does_not_lead() -> None:
    """Whoever is told to wait would wait at the wrong node."""
    cluster = Drivers()
    follower = next(node for node in cluster.nodes if node is not cluster.leader())
    replica, caller = follower.driver.replica, follower.driver.dispatcher._callers[follower.link.number]
    replica.options = attrs.evolve(replica.options, reads_waiting_max=1)
    follower.driver.clients.reads.begin(caller, Query(9, False, [b"total"]), 0.0)  # of a leadership that is over
    follower.ask(Query(1, False, [b"total"]))
    cluster.settle()
    assert [message.code for message in follower.heard(QueryRefused)] == ["not_leader"]


def test_a_stale_read_between_turns_sees_no_half_of_a_slot() -> None:
    """The slot that a turn had no time for is run to its end first, in turns that are as long as any, and no other is
    begun."""
    cluster = Drivers(count=1, machine=SlowLedger)
    leader = cluster.leader()
    leader.submit(*[b"slow"] * 100)
    while not leader.driver.applier.is_inside_slot:
        leader.turn()
    before = leader.driver.applied_through
    leader.submit(*[b"slow"] * 100)
    assert not leader.driver.clients.reads.may_answer_now(0)
    leader.ask(Query(1, True, [b"total"]))
    while not leader.heard(QueryAnswers):
        began_s = cluster.clock.now_s
        leader.turn()
        assert cluster.clock.now_s - began_s <= leader.driver.options.turn_s_max + 0.02
    assert leader.heard(QueryAnswers) == [QueryAnswers(1, before + 1, [b"100"])]
    cluster.settle()
    assert [reply for message in leader.heard(Replies) for reply in message.replies][-1] == b"200"
    assert leader.driver.clients.reads.may_answer_now(leader.driver.applied_through)
    assert not leader.driver.clients.reads.may_answer_now(leader.driver.applied_through + 1)


def test_the_core_hears_of_the_last_slot_however_many_turns_it_took() -> None:
    """Else it would take the state machine for stalled, and submissions that wait for it would wait for ever."""
    cluster = Drivers(count=1, machine=SlowLedger)
    leader = cluster.leader()
    leader.submit(*[b"slow"] * 100)
    while not leader.driver.applier.is_inside_slot:
        leader.turn()
    cluster.settle()
    assert leader.driver.replica.local_state.applied_through == leader.driver.applied_through


def test_a_piece_that_lies_far_ahead_is_gone_for_until_it_is_there() -> None:
    """In jobs of which each is short, so that a flush need not wait for all of them."""
    cluster = Drivers(count=1)
    leader = cluster.leader()
    leader.held = []
    leader.ask(FetchState(b"", 0))
    reads = 0
    while not leader.heard(StatePiece):
        leader.turn()
        for job in leader.held:
            reads += isinstance(job, ReadChunk)
            result = (b"", False) if isinstance(job, ReadChunk) and reads < 4 else job.perform(leader.store)
            leader.driver.put(StateJobDone(job, result, None))
        leader.held.clear()
    assert reads == 4


def test_a_node_whose_turns_all_end_inside_a_slot_flushes_between_two() -> None:
    """Else a busy node would apply again, after a crash, whatever it was given since it was last idle."""
    cluster = Drivers(count=1, machine=SlowLedger, flush_interval_s=0.25)
    leader = cluster.leader()
    for _ in range(60):
        leader.submit(b"slow", b"quick")
        leader.turn()
        assert leader.driver.applier.is_inside_slot
    assert leader.driver.jobs.flushes >= 4


def test_a_node_that_is_always_spoken_to_applies_all_the_same(monkeypatch: pytest.MonkeyPatch) -> None:
    """What comes in may take all the time of every turn; applying would go on by one command a turn."""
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
def test_a_node_whose_turns_all_end_inside_a_slot_answers_reads_between_two(is_stale: bool) -> None:
    """Else a read of a busy node would wait until the load ends."""
    cluster = Drivers(count=1, machine=SlowLedger)
    leader = cluster.leader()
    for turn in range(24):
        if turn == 3:
            leader.ask(Query(1, is_stale, [b"total"]))
        leader.submit(b"slow", b"slow", b"slow")
        leader.turn()
    assert leader.heard(QueryAnswers)
    assert leader.driver.applied_through < leader.driver.replica.chosen_through


def test_a_read_of_a_node_that_applies_a_backlog_waits_for_two_slots_at_most() -> None:
    """In whatever part of a turn the slot under way ends, no other is begun before the read is answered."""
    cluster = Drivers(count=1, machine=SlowLedger)
    leader = cluster.leader()
    for _ in range(60):
        leader.submit(b"12 ms", b"25 ms", b"1 ms", b"8 ms", b"3 ms")
        leader.turn()
    for number in range(1, 9):
        while not leader.driver.applier.is_inside_slot:
            leader.turn()
        before = leader.driver.applied_through
        leader.ask(Query(number, True, [b"total"]))
        while len(leader.heard(QueryAnswers)) < number:
            leader.turn()
        assert leader.driver.applied_through <= before + 2


def test_a_leader_that_always_has_more_to_apply_tells_the_log_its_settings(monkeypatch: pytest.MonkeyPatch) -> None:
    """It need have applied only what was chosen before it."""
    changed = SessionOptions(sessions_max=7)
    monkeypatch.setattr(drivers, "Applier", lambda machine, store, **others: Applier(machine, store, changed, **others))
    cluster = Drivers(count=1, machine=SlowLedger)
    with monkeypatch.context() as patch:
        patch.setattr(Replica, "established_at", None)
        leader = cluster.leader()
        for _ in range(3):
            leader.submit(b"slow", b"slow", b"slow")
            leader.turn()
    assert leader.driver.applier.settings_to_tell()
    for _ in range(40):
        leader.submit(b"slow", b"slow", b"slow")
        leader.turn()
        assert leader.driver.applied_through < leader.driver.replica.chosen_through
    assert not leader.driver.applier.settings_to_tell()


def test_a_late_word_of_damage_does_no_harm_to_a_slot_that_was_repaired() -> None:
    """It would count as lost where the peers have let go of it, and a follower of the log would be told so."""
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


# --- leaving ---


def test_a_leader_that_is_to_stop_hands_over() -> None:
    """Somebody else leads before a single heartbeat is due; a follower has nothing to hand over."""
    cluster = Drivers()
    leader = cluster.leader()
    follower = next(node for node in cluster.nodes if node is not leader)
    follower.driver.put(HandOver())
    cluster.settle()
    assert [message for _, message in follower.said if isinstance(message, TransferLeadership)] == []
    leader.driver.put(HandOver())
    cluster.settle()
    assert [message for _, message in leader.said if isinstance(message, TransferLeadership)]
    assert [node for node in cluster.nodes if node.is_leading] not in ([], [leader])
    assert not leader.is_leading


def test_a_node_that_is_about_to_stop_applies_nothing_more_and_makes_the_rest_durable() -> None:
    """So its next life begins where this one ended; what is chosen meanwhile is in its log."""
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


# --- a state that comes too late ---


def test_reads_are_answered_while_a_state_that_came_inside_a_slot_is_checked() -> None:
    """That takes minutes where the state is large; the slot is run to its end, since no read may see half of it."""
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
    node.held = []
    node.driver.jobs.store(ReceivedChunk(snapshot.name, snapshot.applied_through, 0, True, data))
    for kind in (BeginInstall, StoreChunk):
        node.turn()
        job = node.held.pop()
        assert type(job) is kind
        node.driver.put(StateJobDone(job, job.perform(node.store), None))
    node.turn()
    assert [type(job) for job in node.held] == [PrepareInstall]
    assert node.driver.applier.is_inside_slot
    node.ask(Query(1, True, [b"total"]))
    cluster.settle()
    assert [message.answers for message in node.heard(QueryAnswers)] == [[b"10"]]
    node.submit(b"later")
    cluster.settle()
    assert node.driver.applied_through < node.driver.replica.chosen_through


def test_a_received_state_of_the_release_before_does_not_make_a_node_forget_its_cluster() -> None:
    """That state does not say how the cluster began: nodes of another one would be heard again."""
    cluster = Drivers()
    leader = cluster.leader()
    leader.submit(b"a")
    cluster.settle()
    genesis = leader.driver.applier.genesis
    leader.store.put_record(GENESIS_KEY, None)
    leader.driver.apply_queue.on_snapshot_installed()
    assert leader.driver.applier.genesis == genesis != b""


def test_what_was_counted_outlives_the_state() -> None:
    """Where a received state takes the place of the old one, no counter falls."""
    cluster = Drivers()
    leader = cluster.leader()
    leader.submit(b"a", b"b")
    cluster.settle()
    applying = leader.driver.apply_queue
    before = applying.counts()
    assert before["commands_applied"] == leader.driver.applier.commands_applied == 2
    applying.on_snapshot_installed()
    assert leader.driver.apply_queue.applier.commands_applied == 0
    assert applying.counts() == before


def test_a_received_state_that_the_log_has_overtaken_is_not_installed() -> None:
    """It would lead backwards; the node goes on from its log, and what it lacks then is asked of a peer's log."""
    cluster = Drivers()
    node = cluster[1]
    for one in cluster.nodes:
        one.is_alone = True

    def hear(peer: NodeId, message: Message) -> None:
        node.driver.put(PeerMessages(peer, [message]))
        cluster.settle()

    def hear_how_it_is(peer: NodeId, compacted_through: int, chosen_through: int) -> None:
        round_ = next(message.round for _, message in reversed(node.said) if isinstance(message, Heartbeat))
        at = Slot(chosen_through)
        hear(peer, HeartbeatReply(round_, BALLOT_ZERO, False, False, True, at, at, at, Slot(compacted_through)))

    def asked(kind: type[Message]) -> list[NodeId]:
        return [peer for peer, message in node.said if isinstance(message, kind)]

    cluster.until(lambda: asked(Heartbeat))
    hear_how_it_is(N2, 5, 5)
    assert asked(FetchSnapshot) == [N2]
    node.held = []
    hear(N2, SnapshotChunk(b"image", Slot(5), 0, crc32c.crc32c(b"all of it"), True, b"all of it"))
    hear(N3, Learn(Slot(6), tuple(AcceptedSlot(Slot(n), BALLOT, crc32c.crc32c(NO_OP), NO_OP) for n in range(1, 7))))
    assert node.driver.applied_through == 6
    kinds = []
    while node.held:
        job = node.held.pop()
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
        replies_at_write.append(len(leader.heard(Replies)))
        write(writes)

    monkeypatch.setattr(leader.log, "write", count_replies)
    leader.submit(b"b")
    leader.turn()
    assert replies_at_write == [1]
