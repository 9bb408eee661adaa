"""Which voter leads when TLS certificates near their end, on a cluster of drivers with a manual clock."""

from msgspec.structs import replace

from replog.node.interface.events import CertificatesEnding
from replog.paxos.messages import HeartbeatReply
from replog.paxos.options import PaxosOptions

from .test_apply_lag import each_ending, started, successor
from .test_priority import WAIT_S


def expire(*nodes, is_imminent=True):
    for node in nodes:
        node.driver.put(CertificatesEnding(True, is_imminent))


def change_replies(node, **fields):
    """Override fields in the heartbeat replies that ``node`` sends."""
    send = node.send
    node.send = lambda peer, messages: send(
        peer, [replace(one, **fields) if isinstance(one, HeartbeatReply) else one for one in messages]
    )


def test_a_leader_hands_over_only_once_the_expiry_is_imminent():
    cluster, leader, good, expiring = started()
    expire(leader, expiring, is_imminent=False)
    cluster.wait(0.5)
    assert leader.is_leading
    expire(leader)
    cluster.until(lambda: good.is_leading)
    assert cluster.transfers == 1


@each_ending
def test_an_expiring_voter_ranks_last_although_it_has_the_higher_priority(how):
    cluster, leader, good, expiring = started(0, 0, 1)
    expire(expiring, is_imminent=False)
    cluster.wait(0.3)
    assert successor(cluster, leader, how) is good


def test_expired_voters_keep_their_leader_and_can_elect_another():
    cluster, leader, *others = started(0, 0, 1)
    expire(leader, *others, is_imminent=False)
    cluster.wait(0.3)
    expire(leader, *others)
    cluster.wait(WAIT_S + 0.5)
    assert (leader.is_leading, cluster.transfers) == (True, 0)
    assert successor(cluster, leader, "killed") in others


def test_a_transfer_to_an_expiring_voter_is_refused_until_its_renewal():
    cluster, leader, _, expiring = started()
    expire(expiring)
    cluster.wait(0.3)
    assert "certificate" in leader.driver.replica.transfer_leadership(expiring.number).reason
    expiring.driver.put(CertificatesEnding(False, False))
    cluster.wait(0.3)
    assert leader.driver.replica.transfer_leadership(expiring.number) is None


def test_a_voter_that_reaches_no_quorum_is_passed_over():
    cluster, leader, connected, isolated = started()
    change_replies(isolated, reaches=(isolated.number,))
    cluster.wait(0.3)
    expire(leader)
    cluster.until(lambda: not leader.is_leading)
    cluster.wait(0.3)
    assert connected.is_leading


def test_an_expiring_voter_reports_no_priority():
    cluster, _, _, preferred = started(0, 0, 1)
    expire(preferred)
    cluster.wait(0.3)
    priorities = [message.priority for _, message in preferred.sent if isinstance(message, HeartbeatReply)]
    assert (max(priorities), priorities[-1]) == (1, 0)


def test_a_leader_with_a_wrong_clock_stays_if_every_certificate_has_expired():
    cluster, leader, first, second = started()
    expire(leader, first, second, is_imminent=False)
    cluster.wait(0.3)
    leader.turn = lambda: leader.driver.turn(cluster.clock.now_s, int(cluster.clock.now_s * 1000) + 60_000)
    cluster.until(lambda: leader.driver.replica.status().is_clock_astray)
    cluster.wait(0.5)
    assert cluster.transfers == 0
    first.driver.put(CertificatesEnding(False, False))
    cluster.until(lambda: first.is_leading)


def test_an_expiring_voter_gives_a_good_one_an_extra_timeout_and_then_takes_over():
    cluster, leader, good, expiring = started()
    expire(expiring)
    cluster.wait(0.3)
    good.driver.replica._election.consider = lambda *_positions, **_health: None  # it never campaigns
    leader.is_partitioned = True
    assert cluster.until(lambda: expiring.is_leading) >= 2 * PaxosOptions().election_timeout_s
