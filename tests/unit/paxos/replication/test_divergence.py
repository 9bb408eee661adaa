"""A node whose digest differs from a majority's exits. Without a majority, every node reports the contradiction."""

import pytest

from replog.paxos.ballot import NodeId, Slot
from replog.paxos.effects import Notice, NoticeKind
from replog.paxos.membership import Membership
from replog.paxos.replication.state_digest_comparison import StateDigestComparison
from replog.paxos.shared.outbox import Outbox
from tests.unit.paxos.build import FIVE, N1, N2, N3, N4, N5, THREE, members

DIVERGED, CONTRADICTED = NoticeKind.STATE_DIVERGED, NoticeKind.STATE_CONTRADICTED
Digests = dict[NodeId, bytes]


def divergence(node: NodeId, membership: Membership) -> StateDigestComparison:
    return StateDigestComparison(Outbox(node), *members(membership, node))


class DivergenceHarness:
    """The divergence detectors of all members, which exchange digests directly."""

    def __init__(self, membership: Membership = THREE) -> None:
        self.membership = membership
        self.roles = {node: divergence(node, membership) for node in membership.members}

    def restart(self, node: NodeId) -> None:
        self.roles[node] = divergence(node, self.membership)

    def checkpoint(self, slot: int, digests: Digests) -> None:
        """Make the nodes in ``digests`` reach ``slot`` and exchange their digests, then end a round."""
        for node, digest in digests.items():
            self.roles[node].on_digest(Slot(slot), digest)
        for node, role in self.roles.items():
            for other in digests if node in digests else ():
                if other != node:
                    role.on_peer_digest(role._peers[other], self.roles[other].own_slot, self.roles[other].own_digest)
        for role in self.roles.values():
            role.judge()

    def notices(self, node: NodeId) -> list[Notice]:
        turn = self.roles[node]._outbox
        notices = list(turn.notices)
        turn.clear()
        return notices

    def told(self) -> dict[NodeId, list[NoticeKind]]:
        found = {node: [notice.kind for notice in self.notices(node)] for node in self.roles}
        return {node: kinds for node, kinds in found.items() if kinds}

    @property
    def contradicted(self) -> set[NodeId]:
        return {node for node, role in self.roles.items() if role.contradiction is not None}


def test_only_the_outvoted_node_of_three_reports_divergence() -> None:
    """Only the node whose digest differs from a quorum's reports that it has diverged."""
    harness = DivergenceHarness()
    harness.checkpoint(16, {N1: b"a", N2: b"b", N3: b"a"})
    assert harness.told()[N2][0] is DIVERGED
    assert harness.contradicted == {N2}
    assert harness.roles[N1].contradiction is None


def test_three_different_digests_make_all_three_report_a_contradiction() -> None:
    """No digest has a quorum, so no node exits. Each reports a contradiction that names the differing peers."""
    harness = DivergenceHarness()
    harness.checkpoint(16, {N1: b"a", N2: b"b", N3: b"c"})
    (notice,) = harness.notices(N1)
    assert notice.kind is CONTRADICTED
    assert notice.facts == {"slot": 16, "digest": b"a".hex(), "against": ["n2 62", "n3 63"]}
    assert harness.told() == {N2: [CONTRADICTED], N3: [CONTRADICTED]}
    assert harness.contradicted == {N1, N2, N3}


def test_the_notice_names_the_slot_of_a_peer_that_differs_later() -> None:
    """The notice gives a peer's slot if that peer's digest is for another slot than the first contradiction."""
    harness = DivergenceHarness()
    harness.checkpoint(16, {N1: b"a", N2: b"b"})
    harness.told()
    harness.checkpoint(32, {N1: b"c", N2: b"d", N3: b"e"})
    (notice,) = harness.notices(N1)
    assert (notice.facts["slot"], notice.facts["against"]) == (16, ["n2 62", "n3 65 at slot 32"])


def test_a_lasting_contradiction_is_reported_once() -> None:
    """A contradiction that lasts for a hundred checkpoints is reported only once."""
    harness = DivergenceHarness()
    for slot in range(16, 1600, 16):
        harness.checkpoint(slot, {node: b"%d/%d" % (node, slot) for node in harness.roles})
    assert harness.told() == {node: [CONTRADICTED] for node in (N1, N2, N3)}
    assert harness.contradicted == {N1, N2, N3}


def test_two_differing_nodes_report_a_contradiction_until_the_third_returns() -> None:
    """Both nodes report a contradiction until the third returns. Then only the outvoted node has diverged."""
    harness = DivergenceHarness()
    harness.checkpoint(16, dict.fromkeys((N1, N2, N3), b"a"))
    assert not harness.told()
    harness.checkpoint(32, {N1: b"b", N2: b"c"})
    assert harness.told() == {N1: [CONTRADICTED], N2: [CONTRADICTED]}
    harness.checkpoint(48, {N1: b"d", N2: b"e", N3: b"d"})
    assert DIVERGED in harness.told()[N2]
    assert harness.contradicted == {N2}


def test_two_voters_that_differ_report_it_and_keep_running() -> None:
    """With two voters, neither exits. That would cause an outage, and might stop the correct node."""
    harness = DivergenceHarness(Membership(1, (N1, N2)))
    harness.checkpoint(16, {N1: b"a", N2: b"b"})
    assert harness.told() == {N1: [CONTRADICTED], N2: [CONTRADICTED]}


def test_five_nodes_without_a_majority_digest_all_report_a_contradiction() -> None:
    """The digests split 2, 2 and 1, so none has a majority and every node reports a contradiction."""
    harness = DivergenceHarness(FIVE)
    harness.checkpoint(16, {N1: b"a", N2: b"a", N3: b"b", N4: b"b", N5: b"c"})
    assert harness.told() == {node: [CONTRADICTED] for node in (N1, N2, N3, N4, N5)}


def test_two_agreeing_nodes_of_five_have_diverged_if_a_quorum_differs() -> None:
    """Two nodes that agree with each other have still diverged if a quorum has another digest."""
    harness = DivergenceHarness(FIVE)
    harness.checkpoint(16, {N1: b"a", N2: b"a", N3: b"a", N4: b"b", N5: b"b"})
    assert {node for node, kinds in harness.told().items() if DIVERGED in kinds} == {N4, N5}
    assert not harness.contradicted & {N1, N2, N3}


def test_a_diverged_learners_digest_does_not_count_against_a_voter() -> None:
    """A learner's digest does not count against a voter, even before the voters have compared with each other."""
    harness = DivergenceHarness(Membership(1, (N1, N2, N3), (N4,)))
    harness.checkpoint(16, {N1: b"a", N4: b"b"})
    assert harness.contradicted == {N4}
    harness.checkpoint(32, {N1: b"c", N2: b"c", N3: b"c", N4: b"d"})
    assert {node for node, kinds in harness.told().items() if DIVERGED in kinds} == {N4}


def test_a_restarted_node_detects_its_divergence_again() -> None:
    """A restarted node detects its divergence again, because its digest is stored and peers send theirs every round."""
    harness = DivergenceHarness()
    harness.checkpoint(16, {N1: b"a", N2: b"b", N3: b"a"})
    harness.told()
    harness.restart(N2)
    harness.checkpoint(16, {N2: b"b", N1: b"a", N3: b"a"})
    assert DIVERGED in harness.told()[N2]


def test_a_contradiction_is_reported_again_when_another_peer_joins_it() -> None:
    """The contradiction is reported again when another peer joins it, because that is news to the operator."""
    harness = DivergenceHarness(FIVE)
    harness.checkpoint(16, {N1: b"a", N2: b"b"})
    assert harness.told()[N1] == [CONTRADICTED]
    harness.checkpoint(32, {N1: b"c", N2: b"d", N3: b"e"})
    (notice,) = harness.notices(N1)
    assert [said.split()[0] for said in notice.facts["against"]] == ["n2", "n3"]


def test_a_contradiction_ends_when_digests_agree_at_a_later_slot() -> None:
    """The contradiction ends when the digests agree at a later slot, as they do after a snapshot install."""
    harness = DivergenceHarness()
    harness.checkpoint(16, {N1: b"a", N2: b"b", N3: b"c"})
    harness.told()
    harness.checkpoint(32, dict.fromkeys((N1, N2, N3), b"d"))
    assert (harness.told(), harness.contradicted) == ({}, set())


def test_a_lagging_node_compares_peer_digests_when_it_reaches_their_slot() -> None:
    """A lagging node keeps its peers' digests and compares them later. By then the peers have forgotten that slot."""
    role = divergence(N1, THREE)
    for peer in (N2, N3):
        role.on_peer_digest(role._peers[peer], Slot(160), b"theirs")
    role.on_digest(Slot(160), b"mine")
    assert [notice.kind for notice in role._outbox.notices] == [DIVERGED]


def test_an_earlier_agreement_does_not_resolve_a_later_contradiction() -> None:
    """Agreement with n3 at slot 16 does not resolve a contradiction at slot 32, but agreement at slot 48 does."""
    role = divergence(N1, THREE)
    for slot in (16, 32, 48):
        role.on_digest(Slot(slot), b"%d" % slot)
    role.on_peer_digest(role._peers[N3], Slot(16), b"16")
    role.on_peer_digest(role._peers[N2], Slot(32), b"other")
    assert role.contradiction is not None
    role.on_peer_digest(role._peers[N3], Slot(48), b"48")
    assert role.contradiction is None


@pytest.mark.slow
def test_the_number_of_stored_digests_is_bounded() -> None:
    """A node keeps at most 1,024 digests of its own and 1,024 of peers, whichever slots the peers report."""
    role = divergence(N1, THREE)
    for slot in range(16, 160_000, 16):
        role.on_digest(Slot(slot), b"a")
        role.on_peer_digest(role._peers[N2], Slot(slot + 8), b"a")
    assert (len(role._own_digests), len(role._peer_digests)) == (1024, 1024)


def test_a_node_forgets_earlier_digests_when_its_state_is_replaced() -> None:
    """A node forgets earlier digests when its state is replaced.

    Otherwise a restarted peer's old checkpoint and another peer's earlier report could form a quorum against it.
    """
    role = divergence(N1, THREE)
    two, three = role._peers[N2], role._peers[N3]
    role.on_digest(Slot(16), b"wrong")
    role.on_peer_digest(two, Slot(16), b"right")
    assert role.contradiction
    role.on_state_replaced()
    assert not role.contradiction
    role.on_digest(Slot(16), b"right")
    role.on_peer_digest(three, Slot(16), b"right")
    assert (role._outbox.notices, role.agreed_through) == ([], 16)
