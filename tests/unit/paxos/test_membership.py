"""Quorums, and the validation and encoding of a membership."""

from itertools import combinations

import pytest

from replog.paxos.ballot import NodeId
from replog.paxos.membership import ADDRESS_CHARACTERS_MAX, Member, Membership, merge_member_info
from replog.paxos.values import NO_OP, Batch, decode_membership, decode_value, encode_value


@pytest.mark.parametrize("count", range(1, 10))
def test_any_two_quorums_share_a_voter(count: int) -> None:
    """Quorum intersection, on which P5 rests, holds for every membership of up to nine voters."""
    voters = tuple(NodeId(n) for n in range(1, count + 1))
    membership = Membership(1, voters)
    minimal = [set(nodes) for nodes in combinations(voters, membership.quorum_count)]
    assert all(membership.is_quorum(nodes) for nodes in minimal)
    assert all(one & other for one in minimal for other in minimal)
    assert not any(membership.is_quorum(nodes) for nodes in combinations(voters, membership.quorum_count - 1))


def test_non_members_and_learners_do_not_count_towards_a_quorum() -> None:
    """Only voters count, however many others answered."""
    membership = Membership(1, (NodeId(1), NodeId(2), NodeId(3)), (NodeId(4), NodeId(5)))
    assert not membership.is_quorum([NodeId(1), NodeId(4), NodeId(5), NodeId(9)])
    assert membership.is_quorum([NodeId(1), NodeId(4), NodeId(3)])


@pytest.mark.parametrize(
    ("version", "voters", "learners"),
    [(0, (1,), ()), (1, (), ()), (1, (2, 1), ()), (1, (1, 1), ()), (1, (1, 2), (2,)), (1, (1,), (3, 2))],
)
def test_an_impossible_membership_is_refused(version: int, voters: tuple[int, ...], learners: tuple[int, ...]) -> None:
    """The constructor rejects version 0, no voters, unsorted or duplicate ids, and a voter that is also a learner."""
    with pytest.raises(ValueError, match=r"membership|members|voter"):
        Membership(version, tuple(map(NodeId, voters)), tuple(map(NodeId, learners)))


def test_only_a_membership_is_decoded_as_one() -> None:
    """The tag alone tells a membership from a batch and a no-op."""
    membership = Membership(4, (NodeId(1), NodeId(2)), (NodeId(7),))
    assert decode_membership(encode_value(membership)) == membership
    assert decode_membership(NO_OP) is None
    assert decode_membership(encode_value(Batch(7, [b"x"]))) is None
    assert decode_membership(b"") is None
    # the tag is valid, but the voters are unsorted
    bent = encode_value(membership).replace(b"\x92\x01\x02", b"\x92\x02\x01")
    assert bent != encode_value(membership)
    assert decode_membership(bent) is None


def test_values_round_trip_through_their_encoding() -> None:
    """What a leader encodes is what the Applier decodes."""
    batch = Batch(1_700_000_000_000, [b"", b"\x00" * 300])
    assert decode_value(encode_value(batch)) == batch


def test_member_descriptions_are_validated() -> None:
    """Descriptions must be of members, unique, sorted by id and within the size limits.

    A member without a description gets an empty one.
    """
    one, two = Member(NodeId(1), "a:1"), Member(NodeId(2), "b:2", b"i" * 16)
    membership = Membership(2, (NodeId(1), NodeId(2)), (NodeId(3),), NodeId(4), (one, two))
    assert [membership.described_as(NodeId(node)) for node in (1, 2, 3)] == [one, two, Member(NodeId(3))]
    assert decode_value(encode_value(membership)) == membership
    wrong = [(two, one), (one, one), (Member(NodeId(9), "c:3"),)]
    wrong += [(Member(NodeId(1), "a" * (ADDRESS_CHARACTERS_MAX + 1)),), (Member(NodeId(1), "", b"i" * 17),)]
    for described in wrong:
        with pytest.raises(ValueError, match=r"member|address|incarnation"):
            Membership(2, (NodeId(1), NodeId(2)), (NodeId(3),), NodeId(4), described)


def test_a_new_address_keeps_the_incarnation_and_removal_drops_the_record() -> None:
    """A new address keeps the known incarnation. The description of a removed member is dropped."""
    known = (Member(NodeId(1), "a:1", b"i"), Member(NodeId(2), "b:2"))
    told = (Member(NodeId(1), "c:3"), Member(NodeId(3)))
    assert merge_member_info(known, told, {NodeId(1), NodeId(3)}) == (Member(NodeId(1), "c:3", b"i"),)


def test_removed_returns_only_the_highest_removed_ids() -> None:
    """``removed`` returns only the highest removed ids, because ids can be large and a full list has no bound."""
    membership = Membership(4, (NodeId(2), NodeId(5)), (NodeId(7),), NodeId(9))
    assert membership.removed(16) == (1, 3, 4, 6, 8)
    assert membership.removed(2) == (6, 8)
    assert Membership(2, (NodeId(1),), (), NodeId(2**31)).removed(1) == (2**31 - 1,)
    assert Membership(1, (NodeId(1), NodeId(2))).removed(16) == ()
