"""The address book: peers' addresses, which end connects, and which connections are accepted."""

import pytest

from replog.node.interface.address_book import SECOND_S, AddressBook, Route
from replog.paxos.ballot import NodeId
from replog.paxos.membership import Member, Membership

N1, N2, N3, N4, N5, N9 = (NodeId(number) for number in (1, 2, 3, 4, 5, 9))
SEEDS = {N1: "a:1", N3: "c:3", N2: "b:2"}
FOUNDERS = Membership(1, (N1, N2, N3))
LATER = Membership(3, (N2, N3, N4), (), N5, (Member(N3, "cc:3"), Member(N4, "d:4", b"fourth")))


def test_configured_addresses_apply_before_the_first_membership_change() -> None:
    """The node with the lower id dials first, and the other after a delay. Addresses keep the configured order."""
    reach = AddressBook(N2, SEEDS, FOUNDERS)
    assert list(reach.addresses.items()) == list(SEEDS.items())
    assert reach.routes == {N1: Route(("a:1",), SECOND_S), N3: Route(("c:3",))}


def test_an_address_in_the_log_takes_precedence_over_the_configured_one() -> None:
    """An address in the log takes precedence. A member without one in the log keeps its configured address."""
    reach = AddressBook(N3, SEEDS, FOUNDERS)
    reach.follow(LATER)
    assert reach.addresses == {N3: "cc:3", N2: "b:2", N4: "d:4"}
    assert reach.routes == {N2: Route(("b:2",), SECOND_S), N4: Route(("d:4",))}


def test_both_addresses_are_tried_if_log_and_configuration_differ() -> None:
    """If all nodes move, they need the configured addresses to form the quorum that updates the log's addresses."""
    reach = AddressBook(N2, {**SEEDS, N4: "dd:4"}, LATER)
    assert reach.addresses[N3] == "cc:3"
    assert reach.routes == {N3: Route(("cc:3", "c:3")), N4: Route(("d:4", "dd:4"))}


def test_a_member_without_an_address_is_not_dialled() -> None:
    """A node has no route to a member without an address, so that member has to connect to it."""
    assert AddressBook(N2, {}, FOUNDERS).routes == {}
    assert AddressBook(N2, {}, FOUNDERS).addresses == {N1: "", N2: "", N3: ""}


def test_a_seed_is_dialled_unless_it_was_removed() -> None:
    """An unknown seed may have joined while this node was down (M6). A removed node's id is never reused (M8)."""
    assert AddressBook(N1, {**SEEDS, N9: "z:9"}, FOUNDERS).routes[N9] == Route(("z:9",))
    assert N1 not in AddressBook(N3, SEEDS, LATER).routes


@pytest.mark.parametrize(
    ("node", "membership", "peer", "is_taken"),
    [
        (N1, FOUNDERS, N2, True),
        (N1, FOUNDERS, N4, False),
        (N4, FOUNDERS, N9, True),
        (N2, LATER, N1, True),
        (N2, LATER, N9, True),
    ],
    ids=["a member", "a stranger", "asked by a newcomer", "removed here", "unknown here"],
)
def test_a_non_member_is_refused_only_before_the_first_membership_change(
    node: NodeId, membership: Membership, peer: NodeId, is_taken: bool
) -> None:
    """Before the first membership change, a node refuses a non-member as a misconfiguration.

    After a change, or while the node is joining, either side may need the other's log to catch up (M6).
    """
    refusal = AddressBook(node, SEEDS, membership).refusal_of(peer, b"any")
    assert (refusal == "") == is_taken
    assert is_taken or "is not another member" in refusal


def test_a_node_that_dials_itself_reports_the_wrong_address() -> None:
    """If two data directories are swapped, each node dials its own address when it looks for the other node."""
    refusal = AddressBook(N1, SEEDS, FOUNDERS).refusal_of(N1, b"any")
    assert "leads back to n1 itself" in refusal
    assert "replog member set-address" in refusal


def test_an_unknown_peer_with_a_newer_membership_version_is_accepted() -> None:
    """M6: a node accepts an unknown peer that has a newer membership version.

    If all members that it knew were replaced during a partition, only the new members can update it.
    """
    reach = AddressBook(N1, SEEDS, FOUNDERS)
    assert reach.refusal_of(N4, b"any", FOUNDERS.version)
    assert reach.refusal_of(N4, b"any", FOUNDERS.version + 1) == ""


def test_a_member_under_another_incarnation_is_refused() -> None:
    """P9, M7: the incarnation in the log determines which data directory is the member."""
    reach = AddressBook(N2, SEEDS, LATER)
    assert reach.refusal_of(N4, b"fourth") == ""
    assert "has another incarnation" in reach.refusal_of(N4, b"fifth")
    assert reach.refusal_of(N3, b"any") == ""
