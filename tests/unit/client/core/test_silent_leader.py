"""A client that has learned to wait for a slow node asks the others whether that node still leads."""

import math
import random

from replog.client.core.endpoints import Endpoints
from replog.client.core.keepalive import Verdict
from replog.client.core.protocol import ClientProtocol
from replog.client.core.reads import Read
from replog.client.options import ClientOptions
from replog.wire.connection_byte_counters import ConnectionByteCounters

SILENT = ConnectionByteCounters(0)


class Patient:
    """A client that has left node 1 twice, and waits for it again."""

    def __init__(self, addresses=("n:1", "n:2", "n:3")):
        options, rng, self.now_s = ClientOptions(), random.Random(0), 0.0
        self.endpoints = Endpoints(addresses, options, rng)
        self.protocol = ClientProtocol(id, lambda: bytes(16), self.endpoints, options, rng)
        self.protocol.session.join(b"command", math.inf)
        for attempt in range(3):
            self.endpoints.prefer("n:1")
            self.connect()
            while attempt < 2 and self.protocol.judge(SILENT, self.now_s) is not Verdict.LEAVE:
                self.now_s += 0.05

    def connect(self):
        if self.protocol.connection.is_linked:
            self.protocol.on_lost(None, self.now_s)
            self.protocol.connection.on_rested()
        self.protocol.on_greeted(int(self.protocol.connection.dial(self.now_s)[-1]), self.now_s)

    def asked_in(self, seconds):
        asked = []
        for _ in range(round(20 * seconds)):
            self.now_s += 0.05
            assert self.protocol.judge(SILENT, self.now_s) is not Verdict.LEAVE
            asked.append(self.protocol.node_to_ask(self.now_s))
        return sorted(filter(None, asked))


def test_the_others_are_asked_in_turn_after_the_normal_timeout():
    client = Patient()
    assert (client.asked_in(0.3), client.asked_in(0.35)) == ([], ["n:2", "n:3"])
    assert Patient(["n:1"]).asked_in(1) == []


def test_the_client_stays_if_its_node_has_answered_or_has_two_addresses():
    (client := Patient()).asked_in(1)
    assert not client.protocol.on_other_leads("n:2", 2, ConnectionByteCounters(1), client.now_s)
    assert not client.protocol.on_other_leads("alias:1", 1, SILENT, client.now_s)


def test_a_read_that_may_depose_each_leader_moves_only_once():
    (client := Patient()).protocol.read(Read(b"slow", math.inf, is_stale=False))
    client.asked_in(1)
    assert client.protocol.on_other_leads("n:3", 3, SILENT, client.now_s)
    client.connect()
    assert (client.protocol.connection.address, client.asked_in(1)) == ("n:3", [])
    client.protocol.reads.end_all("the test says so")
    assert client.asked_in(1)
