"""Which settings allow a second founding, and which handshake proves one."""

from pathlib import Path

import attrs
import pytest
from msgspec.structs import replace

import replog
from replog.node.disk_guards.second_founding import proves_second_founding, second_founding_warning
from replog.paxos.ballot import NodeId
from replog.paxos.cluster_identity import Lineage
from replog.paxos.member_labels import labelled_incarnation
from replog.paxos.membership import Member, Membership
from replog.wire.codec import Hello
from replog.wire.version_negotiation import CLIENT_PROFILE

N1 = NodeId(1)


def config(founder_count: int, *, may_found: bool = True) -> replog.ReplicaConfig:
    founders = [f"web-{ordinal}.web:1" for ordinal in range(founder_count)]
    options = replog.BootstrapOptions(cluster="shop", founders=founders, label="web-0", may_found=may_found)
    return replog.ReplicaConfig(data_dir=Path("data"), bootstrap=options)


def membership(voters: list[int], learners: list[int]) -> Membership:
    """Return a membership of the hosts with these ordinals."""
    described = tuple(
        Member(NodeId(number), f"web-{ordinal}.web:1", labelled_incarnation(f"web-{ordinal}", bytes([number] * 6)))
        for number, ordinal in enumerate(voters + learners, 1)
    )
    nodes = tuple(member.node for member in described)
    return Membership(1, nodes[: len(voters)], nodes[len(voters) :], described=described)


@pytest.mark.parametrize(
    ("founder_count", "voters", "learners", "is_warned"),
    [
        pytest.param(3, [0, 1, 2], [], False, id="three founders"),
        pytest.param(3, [0, 1, 2], [0], False, id="a founder is being replaced"),
        pytest.param(3, [0, 1, 2, 3, 4], [], False, id="three of five"),
        pytest.param(2, [0, 1, 2], [], False, id="two of three"),
        pytest.param(1, [0], [], False, id="a single node"),
        pytest.param(1, [0], [1], True, id="a lone founder with a learner"),
        pytest.param(1, [0, 1, 2], [], True, id="a lone founder"),
        pytest.param(2, [0, 1, 2, 3, 4], [], True, id="outnumbered"),
        pytest.param(3, [2, 3, 4], [], True, id="two founders were removed"),
        pytest.param(3, [3, 4, 5], [], True, id="all founders were removed"),
    ],
)
def test_a_node_warns_if_the_cluster_would_survive_the_loss_of_its_founders(
    founder_count: int, voters: list[int], learners: list[int], is_warned: bool
) -> None:
    members = membership(voters, learners)
    assert bool(second_founding_warning(config(founder_count), members)) == is_warned
    assert not second_founding_warning(config(founder_count, may_found=False), members)


def test_members_that_init_formatted_are_recognised_by_their_configured_address() -> None:
    addresses = {NodeId(number): f"10.0.0.{number}:1" for number in (1, 2, 3)}
    founders = [f"web-{number}={address}" for number, address in addresses.items()]
    plain = replog.ReplicaConfig(data_dir=Path("data"), members=addresses)
    members = Membership(1, tuple(addresses))
    assert not second_founding_warning(plain, members)
    for count, is_warned in ((3, False), (1, True)):
        options = replog.BootstrapOptions(cluster="shop", founders=founders[:count], label="web-1")
        assert bool(second_founding_warning(attrs.evolve(plain, bootstrap=options), members)) == is_warned


SURVIVOR = Hello(bytes(16), 2, b"", version=5, sought=N1, lineage=Lineage(b"first"), profile=CLIENT_PROFILE)
ALONE = membership([0], [])


@pytest.mark.parametrize(
    ("hello", "members", "genesis", "is_proof"),
    [
        pytest.param(SURVIVOR, ALONE, b"second", True, id="another log"),
        pytest.param(SURVIVOR, ALONE, b"", True, id="no command yet"),
        pytest.param(SURVIVOR, ALONE, b"first", False, id="the same log"),
        pytest.param(replace(SURVIVOR, lineage=Lineage()), ALONE, b"second", False, id="a joining node"),
        pytest.param(replace(SURVIVOR, sought=3), ALONE, b"second", False, id="a wrong address"),
        pytest.param(SURVIVOR, replace(ALONE, version=4), b"second", False, id="scaled down to one"),
        pytest.param(SURVIVOR, membership([0, 1, 2], []), b"second", False, id="three founders"),
        pytest.param(SURVIVOR, Membership(1, (N1,)), b"second", False, id="formatted by init"),
    ],
)
def test_only_a_member_of_another_log_stops_a_lone_founder(
    hello: Hello, members: Membership, genesis: bytes, is_proof: bool
) -> None:
    assert proves_second_founding(hello, N1, members, genesis) == is_proof
