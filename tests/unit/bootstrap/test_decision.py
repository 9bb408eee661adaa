"""Each outcome of the bootstrap decision, and the limits on a label's membership changes."""

import attrs
import pytest

from replog.node.interface.member_change_permissions import label_refusal
from replog.operations.bootstrap.decision import (
    Answer,
    Candidate,
    ConditionalChange,
    Format,
    Join,
    NoAnswer,
    Placement,
    Running,
    Wait,
    caller_shows_cluster,
    decide,
    next_change,
)
from replog.paxos.member_labels import has_label, labelled_incarnation, retired_members
from replog.paxos.membership import Member, Membership
from replog.wire.client_messages import ChangeMembersRequest
from replog.wire.principal import Principal, identity_mismatch

FOUNDERS = {f"web-{ordinal}": f"web-{ordinal}.web:1" for ordinal in range(3)}
DOWN = NoAnswer("connection refused")


def directory(ordinal: int, generation: int = 0) -> bytes:
    return labelled_incarnation(f"web-{ordinal}", bytes([generation] * 6))


def member(node: int, ordinal: int, generation: int = 0) -> Member:
    return Member(node, f"web-{ordinal}.web:1", directory(ordinal, generation))


def place(ordinal: int) -> Placement:
    return Placement(label=f"web-{ordinal}", address=f"web-{ordinal}.web:1", founders=FOUNDERS)


FIRST = Membership(1, (1, 2, 3), described=(member(1, 0), member(2, 1), member(3, 2)))
REPLACING = Membership(2, (1, 2, 3), (4,), 5, (*FIRST.described, member(4, 0, 1)))
WIPED = Candidate(directory(0, 1))


def agreeing(ordinal: int) -> Candidate:
    return Candidate(directory(ordinal), proposal=FIRST)


def running(node: int, membership: Membership = FIRST, **changes: object) -> Running:
    return attrs.evolve(Running(node=node, membership=membership, genesis=b"g", has_leader=True), **changes)


def step(own: Candidate, *others: Answer, placement: Placement | None = None, has_listened: bool = True) -> object:
    placement = placement or place(0)
    addresses = [address for address in FOUNDERS.values() if address != placement.address]
    return decide(placement, own, dict(zip(addresses, others, strict=True)), has_listened=has_listened)


def test_founders_format_only_after_all_have_published_the_proposal() -> None:
    assert step(Candidate(directory(0)), agreeing(1), agreeing(2)).proposal == FIRST
    assert step(agreeing(0), agreeing(1), Candidate(directory(2))).proposal == FIRST
    assert step(agreeing(0), agreeing(1), agreeing(2)) == Format(1, FIRST)


def test_the_order_of_the_founders_setting_does_not_matter() -> None:
    placement = attrs.evolve(place(0), founders=dict(reversed(FOUNDERS.items())))
    assert step(agreeing(0), agreeing(1), agreeing(2), placement=placement) == Format(1, FIRST)


@pytest.mark.parametrize(
    ("found", "reason"),
    [
        (step(agreeing(0), agreeing(1), DOWN), "web-2 at web-2.web:1: connection refused"),
        (step(agreeing(0), agreeing(1), agreeing(1)), "another label"),
        (step(agreeing(0), agreeing(1), Candidate(directory(2), True)), "has existed before"),
        (step(agreeing(0), agreeing(1), agreeing(2), has_listened=False), "listening"),
        (step(agreeing(0), agreeing(1), agreeing(2), placement=attrs.evolve(place(0), may_found=False)), "may_found"),
        (step(Candidate(directory(3)), *map(agreeing, range(3)), placement=place(3)), "not a founder"),
        (step(WIPED, running(2), Candidate(directory(2, 1))), "empty volumes: 2"),
        (step(WIPED, running(2, has_leader=False), running(3, has_leader=False)), "needs a quorum"),
        (step(WIPED, running(2), running(3, genesis=b"other")), "two different clusters"),
        (step(WIPED, running(2), running(3, connected=frozenset({1}))), "n1 has the label web-0 too"),
    ],
)
def test_a_candidate_waits_without_a_proposal_and_says_why(found: object, reason: str) -> None:
    assert isinstance(found, Wait)
    assert found.proposal is None
    assert reason in found.reason


def test_a_slow_founder_formats_with_the_id_assigned_to_its_directory() -> None:
    assert step(Candidate(directory(0)), running(2, has_leader=False), DOWN) == Format(1, FIRST, b"g")


def test_a_wiped_node_joins_under_a_new_id_and_replaces_its_old_id() -> None:
    join = Join(ConditionalChange(1, (1, 2, 3), (4,), member(4, 0, 1)), Format(4, FIRST, b"g"), (1,))
    assert step(WIPED, running(2), running(3)) == join
    assert next_change(place(0), 4, FIRST) is None
    assert next_change(place(0), 4, REPLACING) == ConditionalChange(2, (2, 3, 4), (), member(4, 0, 1))
    assert next_change(place(1), 2, REPLACING) is None


def test_an_interrupted_join_leaves_no_learner_behind() -> None:
    assert step(WIPED, running(2), running(3, REPLACING)).change == ConditionalChange(
        2, (1, 2, 3), (5,), member(5, 0, 1)
    )


def test_an_unlabelled_witness_is_matched_by_address_and_replaced_as_one() -> None:
    placement = attrs.evolve(place(0), address="10.0.0.1:1", founders={**FOUNDERS, "web-0": "10.0.0.1:1"})
    formatted_by_hand = Membership(2, (1, 2, 3), described=(Member(1, "10.0.0.1:1", is_witness=True),))
    answers = {"a": running(2, formatted_by_hand), "b": running(3, formatted_by_hand)}
    join = decide(placement, WIPED, answers, has_listened=True)
    assert (join.replaces, join.change.member.is_witness) == ((1,), True)


def test_a_node_that_inherits_the_address_of_another_label_does_not_replace_it() -> None:
    placement = attrs.evolve(place(3), address="web-0.web:1")
    assert step(Candidate(directory(3)), running(2), running(3), placement=placement).replaces == ()


def test_a_removed_label_waits_until_an_operator_adds_it() -> None:
    without = Membership(2, (2, 3), (), 4, FIRST.described[1:])
    retired = retired_members(without, FIRST.described)
    assert retired == (member(1, 0),)
    assert "member add web-0.web:1" in step(WIPED, running(2, without), running(3, without, retired=retired)).reason
    invited = Membership(3, (2, 3), (4,), 5, (*without.described, member(4, 0, 9)))
    assert retired_members(invited, FIRST.described) == ()
    assert step(WIPED, running(2, invited), running(3, without, retired=retired)).change.learners == (5,)


def test_a_running_node_records_its_configured_address() -> None:
    change = next_change(attrs.evolve(place(0), address="10.0.0.9:1"), 1, FIRST)
    assert change == ConditionalChange(1, (1, 2, 3), (), Member(1, "10.0.0.9:1", directory(0)))


def test_only_a_founder_without_data_may_connect_without_a_cluster_proof() -> None:
    assert not caller_shows_cluster(place(0), directory(1), b"")
    assert caller_shows_cluster(place(0), directory(1), b"g")
    assert caller_shows_cluster(place(0), directory(3), b"")


@pytest.mark.parametrize(
    ("voters", "learners", "described", "is_allowed"),
    [
        ((2, 3, 4), (), (), True),
        ((1, 2, 3), (5,), (member(5, 0, 2),), True),
        ((1, 2, 3), (4,), (Member(4, "elsewhere:1"),), True),
        ((1, 2, 3, 4), (), (), False),
        ((1, 3, 4), (), (), False),
        ((1, 3), (2, 4), (), False),
        ((1, 2, 3), (4,), (Member(2, "web-0.web:2"),), False),
        ((1, 2, 3), (4, 5), (member(5, 1, 1),), False),
        ((1, 2, 3), (4, 5), (Member(5, "web-0.web:2"),), False),
    ],
)
@pytest.mark.parametrize("if_version", [0, 2])
def test_the_holder_of_a_label_may_change_only_its_members(
    voters: tuple[int, ...], learners: tuple[int, ...], described: tuple[Member, ...], if_version: int, is_allowed: bool
) -> None:
    request = ChangeMembersRequest(1, voters, learners, if_version, described)
    addresses = {one.node: one.address for one in REPLACING.described}
    assert (label_refusal("web-0", request, REPLACING, addresses) == "") == is_allowed


def test_a_label_certificate_matches_only_a_node_with_that_label() -> None:
    holder, unlabelled = Principal("node", "web-0"), bytes(16)
    assert not identity_mismatch(holder, 7, directory(0))
    assert identity_mismatch(holder, 7, directory(1), ["web-0.web:1"])
    assert not identity_mismatch(holder, 7, unlabelled, ["web-0.web:1"])
    assert identity_mismatch(holder, 7, unlabelled, ["web-1.web:1"])
    assert identity_mismatch(Principal("client", "web-0"), 7, directory(0))
    assert not has_label("", unlabelled, ["10.0.0.1:1"])
