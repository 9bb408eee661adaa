"""Deploys other code to a cluster of drivers, and calls its service."""

from itertools import count

import msgspec

from replog.apply.outcomes import Replies

SECRETS = (number.to_bytes(16) for number in count())


def idle(cluster, duration_s=0.5):
    end_s = cluster.clock.now_s + duration_s
    cluster.until(lambda: cluster.clock.now_s >= end_s)


def deploy(cluster, cls, *numbers):
    for number in numbers:
        idle(cluster)
        cluster.stop(number)
        cluster.start(number, cls())
    idle(cluster)


def call(cluster, name, /, **arguments):
    """Return whether a command succeeds. All nodes must have the same state afterwards."""
    leader = cluster.wait_for_leader()
    leader.open_session(next(SECRETS))
    leader.link.received.clear()
    leader.submit(msgspec.msgpack.encode((name, arguments)))
    cluster.until(lambda: leader.received(Replies))
    idle(cluster)
    assert len({(node.driver.applied_through, node.driver.applier.digest) for node in cluster.nodes}) == 1
    return not leader.received(Replies)[0].failed
