"""The address book: peers' addresses, which end connects, and which connections are accepted."""

from __future__ import annotations

import pytest

from replog.node.interface.address_book import SECOND_S, AddressBook, Route
from replog.paxos.ballot import NodeId
from replog.paxos.membership import Member, Membership

N1, N2, N3, N4, N5, N9 = (NodeId(number) for number in (1, 2, 3, 4, 5, 9))
SEEDS = {N1: "a:1", N3: "c:3", N2: "b:2"}
FOUNDERS = Membership(1, (N1, N2, N3))
LATER = Membership(3, (N2, N3, N4), (), N5, (Member(N3, "cc:3"), Member(N4, "d:4", b"fourth")))


def test_before_the_first_change_the_configuration_counts() -> None:
    """The lower id of two dials, then the other; a lone command asks the members in the configuration's order."""
    reach = AddressBook(N2, SEEDS, FOUNDERS)
    assert list(reach.addresses.items()) == list(SEEDS.items())
    assert reach.routes == {N1: Route(("a:1",), SECOND_S), N3: Route(("c:3",))}


def test_then_the_log_counts_where_it_says_something() -> None:
    """A member's own address is what the log has; where it has none, what the configuration has."""
    reach = AddressBook(N3, SEEDS, FOUNDERS)
    reach.follow(LATER)
    assert reach.addresses == {N3: "cc:3", N2: "b:2", N4: "d:4"}
    assert reach.routes == {N2: Route(("b:2",), SECOND_S), N4: Route(("d:4",))}


def test_where_log_and_configuration_differ_both_are_tried() -> None:
    """When all have moved there is no quorum for new addresses in the log, unless the configuration's are tried too."""
    reach = AddressBook(N2, {**SEEDS, N4: "dd:4"}, LATER)
    assert reach.addresses[N3] == "cc:3"
    assert reach.routes == {N3: Route(("cc:3", "c:3")), N4: Route(("d:4", "dd:4"))}


def test_a_member_without_an_address_is_waited_for() -> None:
    """Nobody can dial it; it can."""
    assert AddressBook(N2, {}, FOUNDERS).routes == {}
    assert AddressBook(N2, {}, FOUNDERS).addresses == {N1: "", N2: "", N3: ""}


def test_whom_to_ask_first_is_dialled_unless_it_was_removed() -> None:
    """A node that is named and unknown may have joined while this one was away (M6); an id is never used again (M8)."""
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
def test_whose_link_is_taken(node: NodeId, membership: Membership, peer: NodeId, is_taken: bool) -> None:
    """Before the first change a node that is no member is a mistake; then it may have to teach or to learn (M6)."""
    refusal = AddressBook(node, SEEDS, membership).refusal_of(peer, b"any")
    assert (refusal == "") == is_taken
    assert is_taken or "is not another member" in refusal


def test_a_node_that_finds_itself_hears_whose_address_is_wrong() -> None:
    """Two directories that were swapped have each node look for the other one where it is itself."""
    refusal = AddressBook(N1, SEEDS, FOUNDERS).refusal_of(N1, b"any")
    assert "leads back to n1 itself" in refusal
    assert "replog member set-address" in refusal


def test_who_knows_of_a_later_change_may_teach() -> None:
    """M6: this node was cut off while everybody it knew was replaced; only those that came since can tell it."""
    reach = AddressBook(N1, SEEDS, FOUNDERS)
    assert reach.refusal_of(N4, b"any", FOUNDERS.version)
    assert reach.refusal_of(N4, b"any", FOUNDERS.version + 1) == ""


def test_a_member_under_another_incarnation_is_refused() -> None:
    """P9, M7: the log says which directory counts."""
    reach = AddressBook(N2, SEEDS, LATER)
    assert reach.refusal_of(N4, b"fourth") == ""
    assert "has another incarnation" in reach.refusal_of(N4, b"fifth")
    assert reach.refusal_of(N3, b"any") == ""
