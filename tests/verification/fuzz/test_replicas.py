"""Bare replicas under reordered messages, slow disks, restarts and continuous membership changes.

Without a driver, a state or a client, each run is cheap, and the core gets inputs in orders that no driver produces.
The test compares the released slots of all nodes, and each read with everything released before it started.
``FUZZ_EXAMPLES=1000`` adds runs (``make fuzz``), and a failing run's number reproduces it.
"""

import os
import random

import pytest

from replog.paxos.ballot import BALLOT_ZERO, BEFORE_LOG, NodeId, Slot
from replog.paxos.effects import Effects, NoticeKind, ReadReady
from replog.paxos.membership import Membership
from replog.paxos.messages import AcceptedSlot, Message, Outbound
from replog.paxos.options import PaxosOptions
from replog.paxos.recovered_state import RecoveredState
from replog.paxos.replica import Replica
from tests.unit.paxos.build import checksum

LIVES = int(os.environ.get("FUZZ_EXAMPLES", "10"))
STEPS = 2000
STEP_S = 0.004
OPTIONS = PaxosOptions(
    are_invariants_checked=True, hold_s=0.0, accept_ahead_slots_max=64, window_slots=8, undurable_slots_max=3
)


class Host:
    """A replica and what its disk holds, which is all that a start leaves of it."""

    def __init__(self, world: World, node: NodeId) -> None:
        self.world, self.node = world, node
        self.log: dict[Slot, AcceptedSlot] = {}
        self.promise, self.chosen_through, self.membership = BALLOT_ZERO, BEFORE_LOG, world.founders
        self.start()

    def start(self) -> None:
        tail = tuple(record for slot, record in sorted(self.log.items()) if slot > self.chosen_through)
        self.replica = Replica(
            node=self.node,
            options=OPTIONS,
            recovered=RecoveredState(self.promise, self.chosen_through, BEFORE_LOG, tail, (), "", self.membership),
            random=random.Random(self.world.random.random()),
            checksum=checksum,
            now_s=self.world.now_s,
            time_ms=0,
        )
        self.down_until_s = 0.0
        self.writes: list[Effects] = []
        self.asked: dict[int, Slot] = {}
        """Reads that are not answered, each with what had been released when it was asked."""
        self.confirmed: list[ReadReady] = []
        self.released_through = self.chosen_through
        self.replica.on_applied(self.released_through, BEFORE_LOG, b"")

    def take(self) -> None:
        """Do what the core asks for; writes become durable later."""
        effects = self.replica.take_effects()
        self.world.post(self.node, effects.send)
        if effects.write is not None:
            self.writes.append(effects)
        for record in effects.release:
            assert record.slot == self.released_through + 1, (self.node, record.slot, self.released_through)  # P7
            self.released_through = record.slot
            self.world.compare(record)
        self.replica.on_applied(self.released_through, BEFORE_LOG, b"")
        self.confirmed += effects.reads
        for read_id in effects.reads_refused:
            del self.asked[read_id]
        self.answer()
        for wanted in effects.slot_reads:
            through = min(wanted.through, wanted.from_slot + wanted.slots_max - 1)
            self.replica.on_slots_read(wanted.target, [self.log[Slot(n)] for n in range(wanted.from_slot, through + 1)])
        if any(notice.kind is NoticeKind.MEMBERSHIP_CHANGED for notice in effects.notices):
            self.world.part(self)

    def answer(self) -> None:
        """What is confirmed is read once its slot is applied."""
        due = [ready for ready in self.confirmed if ready.slot <= self.released_through]
        self.confirmed = [ready for ready in self.confirmed if ready.slot > self.released_through]
        for read_id in [read_id for ready in due for read_id in ready.read_ids]:
            released_before = self.asked.pop(read_id)
            assert self.released_through >= released_before, f"n{self.node} answers a read from an old state"  # M13

    def sync(self, count: int) -> None:
        """The oldest writes are durable."""
        done, self.writes = self.writes[:count], self.writes[count:]
        for effects in done:
            write = effects.write
            assert write is not None
            self.promise = max(self.promise, write.promise or BALLOT_ZERO)
            self.log.update((record.slot, record) for record in write.slots)
            self.chosen_through = max(self.chosen_through, write.chosen_through or BEFORE_LOG)
            self.membership = write.membership or self.membership
            self.world.post(self.node, effects.send_after_write)
            self.replica.on_written(effects.ticket)

    def read(self) -> None:
        """Start a linearizable read, as the leader or as a follower."""
        self.world.reads += 1
        start_read = self.replica.read if self.replica.is_leading else self.replica.read_on_follower
        if start_read(self.world.reads) is None:
            self.asked[self.world.reads] = Slot(len(self.world.chosen))

    def ask(self) -> None:
        """Commands, reads, and now and then other members."""
        chance, replica = self.world.random.random, self.replica
        if chance() < 0.15:
            replica.submit(b"x")
        if chance() < 0.3:
            self.read()
        if chance() < 0.02:
            members = list(replica.membership.members)
            self.world.random.shuffle(members)
            count = self.world.random.randint(1, len(members))
            replica.change_members(members[:count], members[count:])


class World:
    """A few hosts, the messages between them, and the weather."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.now_s = self.clear_at_s = 0.0
        self.delay_s, self.loss_rate, self.sync_rate = 0.01, 0.0, 0.5
        self.apart: set[NodeId] = set()
        """They and the others don't hear each other."""
        self.under_way: list[tuple[float, NodeId, NodeId, Message]] = []
        self.chosen: dict[Slot, bytes] = {}
        self.reads = 0
        self.founders = Membership(1, tuple(NodeId(n) for n in range(1, self.random.choice((4, 5, 5)) + 1)))
        self.hosts = {node: Host(self, node) for node in self.founders.voters}

    def post(self, sender: NodeId, said: list[Outbound]) -> None:
        for one in said:
            if self.random.random() >= self.loss_rate:
                arrives_s = self.now_s + self.random.expovariate(1 / self.delay_s)
                self.under_way.append((arrives_s, sender, one.target, one.message))

    def compare(self, record: AcceptedSlot) -> None:
        assert self.chosen.setdefault(record.slot, record.value) == record.value, record  # P5

    def part(self, changed: Host) -> None:
        """Just as the members have changed: whoever knows it is left with half of the others."""
        others = [node for node in changed.replica.membership.voters if node != changed.node]
        self.apart = {changed.node, *self.random.sample(others, (len(others) + 1) // 2)}
        self.loss_rate, self.clear_at_s = 0.0, self.now_s + self.random.uniform(0.8, 2.0)

    def change_weather(self) -> None:
        self.clear_at_s = self.now_s + self.random.uniform(0.1, 1.2)
        self.delay_s, self.sync_rate = self.random.choice((0.001, 0.005, 0.02)), self.random.choice((0.1, 0.3, 0.8))
        self.loss_rate = self.random.choice((0.0, 0.0, 0.05, 0.2))
        nodes = list(self.hosts)
        self.apart = set(self.random.sample(nodes, self.random.choice((0, self.random.randrange(len(nodes))))))

    def live(self) -> None:
        for _ in range(STEPS):
            self.now_s += STEP_S
            if self.now_s > self.clear_at_s:
                self.change_weather()
            for host in self.hosts.values():
                if host.down_until_s <= self.now_s:
                    host.replica.tick(self.now_s, int(self.now_s * 1000))
            self.deliver()
            for host in self.hosts.values():
                self.go_on(host)

    def deliver(self) -> None:
        due = [one for one in self.under_way if one[0] <= self.now_s]
        self.under_way = [one for one in self.under_way if one[0] > self.now_s]
        for _, sender, target, message in due:
            host = self.hosts[target]
            if (sender in self.apart) == (target in self.apart) and host.down_until_s <= self.now_s:
                host.replica.on_message(sender, message)
                if self.random.random() < 0.5:
                    host.take()
                if self.random.random() < 0.02:  # it comes again, much later
                    self.under_way.append((self.now_s + self.random.uniform(0, 1.5), sender, target, message))

    def go_on(self, host: Host) -> None:
        if host.down_until_s > self.now_s:
            return
        if host.down_until_s:
            host.start()
        if host.writes and self.random.random() < self.sync_rate:
            host.sync(self.random.randint(1, len(host.writes)))
        if host.replica.is_leading:
            host.ask()
        elif self.random.random() < 0.1:
            host.read()
        host.take()
        if self.random.random() < 0.002:
            host.down_until_s = self.now_s + self.random.uniform(0.01, 0.8)


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(2, LIVES))])
def test_replicas_agree_in_randomized_runs(seed: int) -> None:
    """Whatever the weather, whoever the members are."""
    world = World(seed)
    world.live()
    assert world.chosen
