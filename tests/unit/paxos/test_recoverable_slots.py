"""The analysis of logs that lost their quorum, compared with the slots that were really chosen."""

import random
from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from itertools import chain, combinations, product

import attrs
import pytest
from crc32c import crc32c

from replog.paxos.ballot import BALLOT_ZERO, BEFORE_LOG, ERA_ROUNDS, Ballot, NodeId, Slot
from replog.paxos.membership import Member, Membership
from replog.paxos.messages import AcceptedSlot
from replog.paxos.quorum_loss_recovery import SurvivingLog, has_quorum, judge, stranded
from replog.paxos.values import NO_OP, Batch, encode_value

SLOTS = 8


@attrs.define
class Acceptor:
    """The part of an acceptor's state that these tests need."""

    promise: Ballot = BALLOT_ZERO
    accepted: dict[int, AcceptedSlot] = attrs.field(factory=dict)
    chosen_through: int = 0


class RandomHistory:
    """A random history in which several leaders each reach some of the voters. It is a minimal model of P1 to P6."""

    def __init__(self, random: random.Random, voters: int) -> None:
        self.random = random
        self.membership = Membership(1, tuple(NodeId(number) for number in range(1, voters + 1)))
        self.acceptors = {node: Acceptor() for node in self.membership.voters}
        self.chosen: dict[int, bytes] = {}
        for round_ in range(1, random.randrange(2, 7)):
            self.lead(Ballot(round_, random.choice(self.membership.voters)))

    def some(self, at_least: int) -> list[NodeId]:
        return self.random.sample(self.membership.voters, self.random.randint(at_least, len(self.acceptors)))

    def lead(self, ballot: Ballot) -> None:
        promised = [self.acceptors[node] for node in self.some(self.membership.quorum_count)]
        for acceptor in promised:
            acceptor.promise = ballot
        known = max(acceptor.chosen_through for acceptor in promised)
        last = max([known, *(slot for acceptor in promised for slot in acceptor.accepted)])
        followers = set(self.some(1))
        for slot in range(known + 1, min(SLOTS, last + self.random.randrange(4)) + 1):
            reported = [acceptor.accepted[slot] for acceptor in promised if slot in acceptor.accepted]
            new = encode_value(Batch(0, [b"%d at %d" % (slot, ballot.round)])) if slot > last else NO_OP
            value = max(reported, key=lambda record: record.ballot).value if reported else new
            if self.random.random() < 0.2:
                followers = set(self.some(0))
            for node in followers:
                if self.acceptors[node].promise <= ballot:
                    self.acceptors[node].promise = ballot
                    self.acceptors[node].accepted[slot] = AcceptedSlot(Slot(slot), ballot, crc32c(value), value)
        self.count(ballot)
        through = known
        while through + 1 in self.chosen:
            through += 1
        for node in self.some(0):
            self.tell(self.acceptors[node], ballot, through)

    def count(self, ballot: Ballot) -> None:
        votes = Counter(
            slot for one in self.acceptors.values() for slot, record in one.accepted.items() if record.ballot == ballot
        )
        for slot, count in votes.items():
            if count >= self.membership.quorum_count:
                value = next(
                    one.accepted[slot].value
                    for one in self.acceptors.values()
                    if slot in one.accepted and one.accepted[slot].ballot == ballot
                )
                assert self.chosen.setdefault(slot, value) == value, "this past is none that Paxos allows"

    def tell(self, acceptor: Acceptor, ballot: Ballot, through: int) -> None:
        """Advance the acceptor's ``chosen_through``, but only over slots that it accepted at ``ballot`` (P6)."""
        while acceptor.chosen_through < through:
            record = acceptor.accepted.get(acceptor.chosen_through + 1)
            if record is None or record.ballot != ballot:
                return
            acceptor.chosen_through += 1

    def left(self, nodes: tuple[NodeId, ...]) -> list[SurvivingLog]:
        return [
            SurvivingLog(
                node=node,
                is_trusted=True,
                chosen_through=Slot(self.acceptors[node].chosen_through),
                accepted=tuple(
                    record
                    for slot, record in sorted(self.acceptors[node].accepted.items())
                    if slot > self.acceptors[node].chosen_through
                ),
            )
            for node in nodes
        ]

    def value_known(self, nodes: tuple[NodeId, ...], slot: int) -> bytes:
        return next(
            self.acceptors[node].accepted[slot].value for node in nodes if self.acceptors[node].chosen_through >= slot
        )


def patterns(past: RandomHistory) -> Iterator[tuple[NodeId, ...]]:
    """Yield every non-empty set of survivors that is smaller than a quorum."""
    for count in range(1, past.membership.quorum_count):
        yield from combinations(past.membership.voters, count)


@pytest.mark.slow
@pytest.mark.parametrize("voters", [3, 4, 5])
def test_recovered_slots_are_correct_and_possible_loss_is_reported(voters: int) -> None:
    """Slots reported as chosen have the chosen values, and a result that lacks a chosen value is not complete.

    The test tries every set of survivors below a quorum in 400 random histories, and checks that each outcome occurs.
    """
    met: Counter[str] = Counter()
    for seed in range(400):
        past = RandomHistory(random.Random(seed), voters)
        for nodes in patterns(past):
            remains = past.left(nodes)
            found = judge(past.membership, remains)
            assert not has_quorum(found.memberships, remains)
            for slot in range(1, found.chosen_through + 1):
                assert past.value_known(nodes, slot) == past.chosen[slot], (seed, nodes, slot)
            had_back = {
                found.chosen_through + place: NO_OP if record is None else record.value
                for place, record in enumerate(found.open_slots, 1)
            }
            lost = [
                slot
                for slot, value in past.chosen.items()
                if slot > found.chosen_through and had_back.get(slot) != value
            ]
            assert not (lost and found.is_complete), (seed, nodes, lost)
            met["lost"] += bool(lost)
            met["kept although open"] += any(had_back.get(slot) == value for slot, value in past.chosen.items())
            met["another value"] += any(slot in had_back for slot in lost)
            met["left out"] += bool(found.left_out)
            met["complete"] += found.is_complete
    assert all(met[kind] for kind in ("lost", "kept although open", "left out")), met
    assert met["another value"] or voters == 4, met
    assert bool(met["complete"]) == (voters == 4), "half of an even number took part in everything"


def test_a_record_missing_from_an_untrusted_log_proves_nothing() -> None:
    """Recovery uses the records of an untrusted log, but a record's absence from that log proves nothing."""
    membership = Membership(1, tuple(map(NodeId, (1, 2, 3, 4))))
    value = encode_value(Batch(0, [b"a"]))
    record = AcceptedSlot(Slot(1), Ballot(1, NodeId(1)), crc32c(value), value)
    remains = [
        SurvivingLog(node=NodeId(1), is_trusted=True, chosen_through=BEFORE_LOG, accepted=()),
        SurvivingLog(node=NodeId(2), is_trusted=True, chosen_through=BEFORE_LOG, accepted=()),
        SurvivingLog(node=NodeId(3), is_trusted=False, chosen_through=BEFORE_LOG, accepted=(record,)),
    ]
    assert judge(membership, remains).is_complete
    assert judge(membership, remains).open_slots == (record,)
    assert not has_quorum([membership], remains)
    assert not judge(membership, remains[1:]).is_complete


def subsets(nodes: Iterable[NodeId]) -> Iterator[frozenset[NodeId]]:
    held = tuple(nodes)
    return map(frozenset, chain.from_iterable(combinations(held, count) for count in range(len(held) + 1)))


def changed(
    before: Membership, after: Membership, accepted_by: Collection[NodeId], went_on: Collection[NodeId]
) -> list[SurvivingLog]:
    """Return the voters' logs after a membership change in slot 2.

    Every node knows that slot 1 is chosen. The nodes in ``accepted_by`` have accepted the change. The nodes in
    ``went_on`` know that it is chosen, and have accepted a command in slot 3.
    """
    change, command = encode_value(after), encode_value(Batch(0, [b"acknowledged"]))
    stop = AcceptedSlot(Slot(2), Ballot(1, NodeId(1)), crc32c(change), change)
    last = AcceptedSlot(Slot(3), Ballot(ERA_ROUNDS + 1, after.voters[0]), crc32c(command), command)
    return [
        SurvivingLog(
            node=node,
            is_trusted=True,
            chosen_through=Slot(2 if node in went_on else 1),
            accepted=(last,) if node in went_on else (stop,) if node in accepted_by else (),
        )
        for node in sorted({*before.voters, *after.voters})
    ]


@pytest.mark.parametrize("voters", ["12 123", "123 12345", "123 124", "1234 123", "12 34", "1 12"])
def test_a_partly_accepted_membership_change_causes_no_silent_data_loss(voters: str) -> None:
    """Recovery either finds the acknowledged command or reports that data may be lost.

    Survivors that lack the command never count as a quorum that could continue without recovery. The test tries every
    combination of nodes that accepted the change, continued after it, and survived.
    """
    old, new = (tuple(NodeId(int(digit)) for digit in one) for one in voters.split())
    before = Membership(1, old)
    after = Membership(2, new, (), NodeId(6))
    met: Counter[str] = Counter()
    for accepted_by, went_on in product(subsets(old), subsets(new)):
        is_acknowledged = before.is_quorum(accepted_by) and after.is_quorum(went_on)
        if went_on and not is_acknowledged:
            continue
        past = changed(before, after, accepted_by, went_on)
        for nodes in subsets(one.node for one in past):
            left = [one for one in past if one.node in nodes]
            found = judge(after if nodes & went_on else before, left)
            is_there = found.through == 3
            met["lost"] += is_acknowledged and not is_there
            met["complete"] += found.is_complete
            if is_acknowledged and not is_there:
                assert not found.is_complete, (accepted_by, went_on, nodes)
                assert not has_quorum(found.memberships, left), (accepted_by, went_on, nodes)
    assert all(met[kind] for kind in ("lost", "complete")), met


@pytest.mark.parametrize(
    ("floor", "installed_through", "goes_on"),
    [(20, 20, True), (80, 80, False), (90, 80, True), (80, 0, True)],
    ids=["it has the slots", "a state came in their place", "all have passed the floor since", "they have passed it"],
)
def test_a_witness_counts_towards_a_quorum_only_if_it_can_catch_up(
    floor: int, installed_through: int, goes_on: bool
) -> None:
    """W2: a full replica and a witness are a quorum only if the witness can catch up. No data is lost either way."""
    one, two, three = map(NodeId, (1, 2, 3))
    membership = Membership(1, (one, two, three), described=(Member(three, is_witness=True),))
    state = SurvivingLog(
        node=one,
        is_trusted=True,
        chosen_through=Slot(90),
        accepted=(),
        compacted_through=Slot(floor),
        installed_through=Slot(installed_through),
    )
    witness = SurvivingLog(node=three, is_trusted=True, chosen_through=Slot(25), accepted=())
    assert has_quorum([membership], [state, witness]) == goes_on
    assert stranded(membership, [state, witness]) == (set() if goes_on else {three})
    assert judge(membership, [state, witness]).is_complete
