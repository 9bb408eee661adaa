"""A command that blocks its leader for seconds commits, and costs as few elections as possible (S1, S3)."""

import math
from types import SimpleNamespace

import msgspec
import pytest

from replog.apply.ahead.run_ahead import RunAhead
from replog.apply.outcomes import Replies
from replog.apply.submission_format import Tick
from replog.node.interface.events import PeerArriving, Written
from tests.unit.node.drivers import Drivers


def wait(cluster, seconds, meanwhile=int):
    for _ in range(round(seconds * 20)):
        meanwhile()
        end_s = cluster.clock.now_s + 0.05
        cluster.until(lambda: cluster.clock.now_s >= end_s)  # noqa: B023


def stall(cluster, node, seconds, *, has_signs_of_life):
    """Let time pass in which ``node`` takes no turn. The messages to it queue up."""

    def send_signs():
        for other in cluster.nodes if has_signs_of_life else ():
            other.driver.put(PeerArriving(node.number))

    cluster._nodes[node.number] = Frozen(node)
    wait(cluster, seconds, send_signs)
    cluster._nodes[node.number] = node


class Frozen:
    """Takes the place of a node whose event loop is blocked."""

    is_partitioned = is_stopped = is_leading = False

    def __init__(self, node):
        self.driver = SimpleNamespace(put=node.driver.put, is_due=False, deadline_s=math.inf)


def block_next_slice(cluster, node, seconds, *, has_signs_of_life):
    """Make the node's next command take that long."""
    usual = RunAhead.run

    def run(ahead, is_over):
        RunAhead.run = usual
        stall(cluster, node, seconds, has_signs_of_life=has_signs_of_life)
        return usual(ahead, is_over)

    RunAhead.run = run


def started(**options):
    cluster = Drivers(3, **options)
    leader = cluster.leader()
    wait(cluster, 1)
    return cluster, leader


def test_a_leader_that_sends_signs_of_life_stays_in_office_and_does_not_blame_its_disk():
    cluster, leader = started()
    ballot, tickets = leader.driver.replica.next_proposal[0], []
    block_next_slice(cluster, leader, 5, has_signs_of_life=True)

    def write_in_background(ticket, write, *, may_wait):
        leader.log.write([write])
        tickets.append(ticket)
        return False

    leader.write = write_in_background
    leader.submit(b"a")
    cluster.until(lambda: tickets)
    wait(cluster, 0.15)
    assert not leader.driver.replica._leadership._health.is_disk_stalled
    leader.driver.put(Written(tickets[-1]))
    cluster.until(lambda: leader.received(Replies))
    assert (leader.is_leading, leader.driver.replica.next_proposal[0]) == (True, ballot)


@pytest.mark.parametrize("has_signs_of_life", [False, True])
def test_a_leader_waits_for_a_busy_follower_that_its_quorum_needs(has_signs_of_life):
    cluster, leader = started()
    stopped, busy = (node for node in cluster.nodes if node is not leader)
    cluster.stop(stopped.number)
    wait(cluster, 0.5)
    stall(cluster, busy, 3, has_signs_of_life=has_signs_of_life)
    assert leader.is_leading == has_signs_of_life


def test_a_leader_reports_a_lost_command_up_to_the_limit_and_in_full_if_it_loses_it_again():
    cluster, leader = started(command_limit_s=4.0)
    replica, reported_ms = leader.driver.replica, []
    for _ in range(2):
        cluster.wait_for_leader().driver.replica.transfer_leadership(leader.number)
        cluster.until(lambda: leader.is_leading)
        wait(cluster, 0.5)
        block_next_slice(cluster, leader, 6, has_signs_of_life=False)
        replica.submit(msgspec.msgpack.encode(Tick()))
        wait(cluster, 2)
        reported_ms.append(replica.failure_detector.pauses.pause_ms)
    assert reported_ms == [5000, pytest.approx(7000, abs=700)]
