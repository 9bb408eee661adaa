"""While a link stays cut, leadership moves to a voter that reaches more voters, and stays there."""

from itertools import combinations

import pytest

from tests.simulator.host.options import DiskFaultParameters
from tests.unit.paxos.build import N1, N2, N3

from .wide_area import WideArea


@pytest.mark.slow
@pytest.mark.parametrize("ways", [[(N1, N3)], [(N3, N1)], [(N1, N3), (N3, N1)]])
def test_the_voter_in_the_middle_takes_over_despite_priorities(ways) -> None:
    cluster = WideArea(priorities={1: 2, 3: 1})
    cluster.start_load(5)
    for way in ways:
        cluster.network.cut(*way)
    cluster.run(3.0)
    assert [cluster[node].leader for node in (1, 2, 3)] == [2, 2, 2]
    cluster.run(5.0)
    assert (cluster.elections, cluster[3].unreached_leader) == (1, None)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [pytest.param(n, marks=() if n in (0, 4) else pytest.mark.long) for n in range(40)])
def test_five_voters_settle_on_a_leader_that_no_voter_outreaches(seed: int) -> None:
    """CI runs seed 4 because it catches a leader that hands over to a voter with the same links."""
    cluster = WideArea(seed, voters=5, priorities={1: seed % 3, 4: seed % 2})
    random = cluster.scheduler.stream("cuts")
    cuts = {(1, 5), *random.sample(list(combinations(range(1, 6), 2)), random.randrange(5))}
    reach = {a: {b for b in range(1, 6) if (min(a, b), max(a, b)) not in cuts} for a in range(1, 6)}
    for link in cuts:
        cluster.cut(*link)
    cluster.run(8.0)
    elections = cluster.elections
    cluster.run(20.0 if seed else 2.0)
    assert not any(other > reach[cluster.leader] for other in reach.values())
    assert cluster.elections == elections


@pytest.mark.slow
def test_a_voter_that_vanishes_and_returns_moves_no_leader() -> None:
    cluster = WideArea()
    cluster.cut(3, 1, 2)
    cluster.run(4.0)
    cluster.network.heal_all()
    cluster.run(3.0)
    assert cluster.elections == 0


@pytest.mark.slow
@pytest.mark.parametrize(("cut_s", "healed_s", "elections"), [(1.0, 0.5, 0), (2.5, 5.0, 1)])
def test_a_flapping_link_moves_the_leader_once_at_most(cut_s: float, healed_s: float, elections: int) -> None:
    cluster = WideArea(priorities={1: 1})
    for _ in range(3):
        cluster.cut(1, 3)
        cluster.run(cut_s)
        cluster.network.heal_all()
        cluster.run(healed_s)
    assert cluster.elections == elections
    cluster.run(15.0, lambda: cluster[1].is_leading)
    assert cluster[1].is_leading


@pytest.mark.slow
@pytest.mark.parametrize("middle", ["witness", "full"])
def test_the_node_that_is_cut_off_names_the_leader_if_no_transfer_helps(middle: str) -> None:
    cluster = WideArea(witnesses=[2] * (middle == "witness"))
    cluster.hosts[N2].faults = DiskFaultParameters(is_full=middle == "full")
    cluster.start_load(2)
    cluster.cut(1, 3)
    cluster.run(4.0)
    assert [cluster[node].status().unreached_leader for node in (1, 2, 3)] == [None, None, 1]
    assert cluster.elections == 0


@pytest.mark.slow
@pytest.mark.parametrize(("is_cut", "leader"), [(True, 1), (False, 2)])
def test_a_preferred_voter_leads_only_if_it_reaches_every_voter(is_cut: bool, leader: int) -> None:
    cluster = WideArea(priorities={2: 1})
    if is_cut:
        cluster.cut(2, 3)
    cluster.run(5.0)
    assert cluster.leader == leader


def test_a_leader_counts_as_reached_with_its_first_reply() -> None:
    cluster = WideArea()
    cluster.cut(3, 1, 2)
    cluster.run(0.6)
    cluster.network.heal_all()
    cluster.run(3.0, lambda: all(peer.heard_round == peer.asked_round for peer in cluster[3].peers.values()))
    assert cluster[3].unreached_leader is None
