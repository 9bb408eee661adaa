"""Which digest a leader may certify, given its peers' reports."""

from __future__ import annotations

from replog.apply.deploys.revealed_record import Point
from replog.node.deploys.digest_tally import Agreement, agreed, best_trusted
from replog.paxos.ballot import NodeId, Slot
from replog.paxos.messages import DigestChain

BASE = Point(Slot(1), b"a")
N1, N2, N3, N4 = map(NodeId, (1, 2, 3, 4))
VOTERS = (N1, N2, N3)


def chain(history: str, *, trusted: int = 99, base: bytes = b"a", first: int = 1) -> DigestChain:
    """Return the report of a node whose result in each slot is a letter of ``history``."""
    digests = {Slot(slot): history[:slot].encode() for slot in range(first, len(history) + 1)}
    return DigestChain(base, Slot(trusted), Slot(0), digests)


def test_agreement_is_at_the_newest_slot_where_a_quorums_digests_match() -> None:
    chains = {N1: chain("aaaa"), N2: chain("aa"), N3: chain("aaab")}
    assert agreed(BASE, chains, VOTERS, 2) == Agreement(Point(Slot(3), b"aaa"), [N1, N3])


def test_a_matching_later_digest_confirms_earlier_slots() -> None:
    chains = {N1: chain("aaaa", trusted=2), N2: chain("aaaa", trusted=1, first=4)}
    assert agreed(BASE, chains, VOTERS, 2) == Agreement(Point(Slot(2), b"aa"), [N1, N2])


def test_a_quorum_outvotes_the_leader() -> None:
    chains = {N1: chain("aa"), N2: chain("ab"), N3: chain("ab")}
    assert agreed(BASE, chains, VOTERS, 2) == Agreement(Point(Slot(2), b"ab"), [N2, N3])


def test_a_quorum_without_a_trusted_node_certifies_nothing() -> None:
    chains = {N1: chain("aa"), N2: chain("ab", trusted=1), N3: chain("ab", trusted=1)}
    assert agreed(BASE, chains, VOTERS, 2) is None
    assert best_trusted(BASE, chains, ()) == Agreement(Point(Slot(2), b"aa"), [N1])


def test_a_quorum_that_contradicts_the_last_certificate_certifies_nothing() -> None:
    chains = {N1: chain("bb", base=b""), N2: chain("bb", base=b"")}
    assert agreed(BASE, chains, VOTERS, 2) is best_trusted(BASE, chains, ()) is None


def test_a_learner_counts_as_a_trusted_node_but_not_towards_the_quorum() -> None:
    chains = {N1: chain("aa", trusted=1), N4: chain("aa")}
    assert agreed(BASE, chains, VOTERS, 2) is None
    assert agreed(BASE, {**chains, N2: chain("aa", trusted=1)}, VOTERS, 2).point == Point(Slot(2), b"aa")


def test_a_node_that_runs_the_active_code_wins_a_tie() -> None:
    chains = {N1: chain("ab"), N2: chain("aa")}
    assert best_trusted(BASE, chains, [N2]).nodes == [N2]
    assert best_trusted(BASE, chains, []).nodes == [N1]
