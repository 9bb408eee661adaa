"""Send the same seeded random requests to etcd and to the gateways, and compare the responses and the watch events.

``make etcd-example`` runs this. ``GATEWAY_SEEDS=10:20`` chooses other seeds. Each seed starts with empty servers.
"""

import json
import os
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from .random_requests import RandomRequests
from .servers import Endpoint, Json, b64, events_of, running_etcd, running_gateways

SEEDS = range(*map(int, os.environ.get("GATEWAY_SEEDS", "0:3").split(":")))
ROUNDS, REQUESTS_PER_ROUND, WATCHES_PER_ROUND = 10, 100, 3


def comparable(route: str, response: Json) -> Json:
    """Remove what may differ: the servers' identities, elapsed time, and the order of lists that etcd does not sort."""
    response = response.get("result", response)
    if "header" in response:
        response["header"] = response["header"].get("revision")
    if route == "lease/timetolive" and "grantedTTL" in response:
        assert 0 <= int(response["grantedTTL"]) - int(response.pop("TTL")) < 3_600
        response.get("keys", []).sort()
    response.get("leases", []).sort(key=lambda lease: lease["ID"])
    return response


def events_through(results: Iterator[Json], revision: int) -> list[Json]:
    """Read a watch up to the first event of a revision that is at least ``revision``."""
    events = []
    for event in events_of(results):
        events.append(event)
        if int(event["kv"]["mod_revision"]) >= revision:
            return events
    raise AssertionError("the watch has ended")


class Comparison:
    def __init__(self, seed: int, etcd: Endpoint, gateways: list[Endpoint]) -> None:
        self.requests = RandomRequests(seed)
        self.etcd, self.gateways, self.gateway = etcd, gateways, gateways[0]
        self.compacted = 0
        self.counts = Counter[str]()

    def send(self, route: str, body: Json) -> bool:
        """Send a request to both sides, and return whether it succeeded."""
        status, response = self.etcd.send(f"/v3/{route}", body)
        expected = comparable(route, response)
        actual_status, actual = self.gateway.send(f"/v3/{route}", body)
        assert (actual_status, comparable(route, actual)) == (status, expected), f"{route} {json.dumps(body)}"
        self.requests.revision = int(expected.get("header", self.requests.revision))
        self.counts.update(["requests", "errors"] if status != 200 else ["requests"])
        return status == 200

    def run_round(self) -> None:
        """Send requests while watches are open, and then compact. Each round uses another gateway."""
        self.gateway = self.requests.random.choice(self.gateways)
        self.send("kv/range", {"key": b64("\0"), "range_end": b64("\0")})
        with ExitStack() as stack:
            watches = []
            for _ in range(WATCHES_PER_ROUND):
                key, request = self.requests.watch(oldest=self.compacted + 1)
                sides = (self.etcd, self.requests.random.choice(self.gateways))
                watches.append((key, request, [stack.enter_context(side.watch(**request)) for side in sides]))
            for _ in range(REQUESTS_PER_ROUND):
                self.send(*self.requests.request())
            for key, request, streams in watches:
                self.send("kv/put", {"key": b64(key)})  # every watch gets this event or the next
                last = self.requests.revision
                self.send("kv/deleterange", {"key": b64(key)})
                expected, actual = (events_through(stream, last) for stream in streams)
                assert actual == expected, request
                self.counts["watch events"] += len(expected)
        revision = max(2, self.requests.revision - self.requests.random.choice([-1, 0, 10, 30, 100]))
        if self.send("kv/compaction", {"revision": revision, "physical": True}):
            self.compacted = revision
            request = {"key": b64("a"), "start_revision": revision - 1}
            with self.etcd.watch(**request) as expected_results, self.gateway.watch(**request) as results:
                assert comparable("watch", next(results)) == comparable("watch", next(expected_results))


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("seed", SEEDS)
def test_the_gateway_answers_as_etcd_does(seed: int, tmp_path: Path) -> None:
    with running_etcd(tmp_path) as etcd, running_gateways(tmp_path) as gateways:
        comparison = Comparison(seed, etcd, list(gateways.endpoints.values()))
        for _ in range(ROUNDS):
            comparison.run_round()
    counts = comparison.counts
    print(f"\nseed {seed}: equal in", ", ".join(f"{count} {what}" for what, count in counts.items()), end=" ")
    assert 0 < counts["errors"] < counts["requests"] / 2
