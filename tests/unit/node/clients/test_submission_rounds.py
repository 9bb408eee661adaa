"""How much work the leader admits at once, against a model of a core that works off its commands one by one."""

from types import SimpleNamespace

import pytest

from replog.node.clients.submission_queue import SubmissionQueue
from replog.paxos.messages import Accept, Prepare
from replog.paxos.replication.proposer import Role
from replog.paxos.values import Batch, decode_value
from replog.wire.client_messages import NotLeader, Replies, Submit
from tests.unit.node.drivers import Drivers


class Core:
    is_leading, is_refusing_for_space, chosen_through = True, False, 0
    local_state = SimpleNamespace(applied_through=0)

    def __init__(self):
        self.submissions_waiting, self.now_s = 0, 0.0
        self.caller = SimpleNamespace(tenant="a", link=SimpleNamespace(is_closed=False))
        self.queue = SubmissionQueue(self, SimpleNamespace(add=lambda *_: None, weight=int), self.submit)

    def submit(self, *_):
        self.submissions_waiting += 1
        return True

    def serve(self, count, command_s):
        """Offer ``count`` commands of 1 KiB at once, and return the size of each slot."""
        for _ in range(count):
            self.queue.put(self.caller, Submit(1, bytes(924), b""), None, 1)
        slots = []
        while sum(slots) < count:
            for _ in range(2):  # the second call finds the core busy
                if self.queue.queue.count:
                    self.queue.go_on(self.now_s)
            slots.append(self.submissions_waiting)
            self.now_s += self.submissions_waiting * command_s
            self.submissions_waiting = 0
        return slots


def test_costly_commands_get_small_slots_from_the_start():
    assert max(Core().serve(300, 0.004)) == 16


def test_a_bulk_writer_of_cheap_commands_soon_gets_large_slots():
    assert max(Core().serve(2000, 0.00001)[:16]) >= 256


def test_a_light_load_does_not_make_the_slots_of_a_later_overload_long():
    core = Core()
    for _ in range(1000):
        core.serve(3, 0.004)
        core.now_s += 0.1
    assert max(core.serve(300, 0.004)) == 16


@pytest.mark.parametrize("wins", [True, False])
def test_a_candidate_admits_one_round_and_answers_the_rest_after_the_election(wins):
    cluster = Drivers()
    leader = cluster.leader()
    node = next(node for node in cluster.nodes if node is not leader)
    node.session, node.drops = leader.session, lambda message: isinstance(message, Prepare)
    cluster.until(lambda: leader.driver.replica.transfer_leadership(node.number) is None)
    cluster.until(lambda: node.driver.replica.role is Role.PREPARING)
    for _ in range(100):
        node.submit(bytes(1000))
    cluster.settle()
    node.link.received.clear()
    if wins:
        node.drops = lambda _message: False
        cluster.until(lambda: sum(len(one.replies) for one in node.received(Replies)) == 100)
        values = [decode_value(message.value) for _, message in node.sent if isinstance(message, Accept)]
        sizes = [sum(map(len, value.submissions)) for value in values if isinstance(value, Batch)]
        assert next(size for size in sizes if size > 1000) < 20_000
    else:
        node.is_partitioned = True
        cluster.until(lambda: node.received(NotLeader))
