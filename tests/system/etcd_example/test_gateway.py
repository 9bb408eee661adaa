"""Three gateway processes over HTTP. These tests need neither etcd nor PostgreSQL."""

import json
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import aclosing
from itertools import islice
from pathlib import Path
from typing import Any

import psutil
import pytest

import replog
from examples.etcd_gateway import watch
from examples.etcd_gateway.messages import WatchCreateRequest

from .servers import (
    DEADLINE_S,
    ENVIRONMENT,
    NODES,
    ROOT,
    Endpoint,
    Gateways,
    Json,
    b64,
    events_of,
    running_gateways,
    wait_for,
)

pytestmark = [pytest.mark.slow, pytest.mark.processes]


@pytest.fixture(scope="module")
def gateways(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Gateways]:
    with running_gateways(tmp_path_factory.mktemp("gateways")) as gateways:
        yield gateways


@pytest.fixture
def gateway(gateways: Gateways) -> Endpoint:
    return gateways.endpoints["n1"]


def revisions(results: Iterator[Json], count: int) -> list[int]:
    return [int(event["kv"]["mod_revision"]) for event in islice(events_of(results), count)]


def test_a_put_is_read_through_every_gateway_in_the_json_of_etcd(gateways: Gateways, gateway: Endpoint) -> None:
    revision = str(gateway.put("json", "on"))
    expected = {
        "key": "anNvbg==",
        "create_revision": revision,
        "mod_revision": revision,
        "version": "1",
        "value": "b24=",
    }
    assert [endpoint.get("json") for endpoint in gateways.endpoints.values()] == [expected] * 3


def test_a_serializable_read_sees_the_writes_of_its_own_gateway(gateways: Gateways) -> None:
    for endpoint in [*gateways.endpoints.values()] * 3:
        revision = endpoint.put("own", "")
        assert (endpoint.get("own", serializable=True) or {}).get("mod_revision") == str(revision)


def test_the_member_list_has_the_url_of_every_gateway(gateways: Gateways, gateway: Endpoint) -> None:
    gateway.get("any")  # the list is read locally, so catch up first
    members = gateway.call("cluster/member/list")["members"]
    assert {one["name"]: one["clientURLs"] for one in members} == {n: [e.url] for n, e in gateways.endpoints.items()}
    assert wait_for(lambda: gateway.call("maintenance/status").get("leader")) in {one["ID"] for one in members}


def test_an_error_has_the_format_of_etcd(gateway: Endpoint) -> None:
    text = "etcdserver: requested lease not found"
    assert gateway.send("/v3/lease/revoke", {"ID": 404}) == (404, {"error": text, "message": text, "code": 5})


@pytest.mark.parametrize(
    ("method", "path", "body", "status", "name"),
    [
        ("POST", "/v3/auth/authenticate", {}, 501, "/v3/auth/authenticate"),
        ("POST", "/v3/lock/lock", {}, 501, "/v3/lock/lock"),
        ("POST", "/v3/cluster/member/add", {}, 501, "/v3/cluster/member/add"),
        ("GET", "/v2/keys/a", None, 501, "/v2/keys/a"),
        ("GET", "/v3/kv/range", None, 405, "GET /v3/kv/range"),
        ("POST", "/v3/watch", {"cancel_request": {"watch_id": 1}}, 501, "cancel_request"),
        ("POST", "/v3/watch", {"progress_request": {}}, 501, "progress_request"),
        ("POST", "/v3/watch", '{"create_request": {}} {"create_request": {}}', 501, "several requests"),
    ],
)
def test_the_error_for_an_unsupported_request_names_the_feature(
    gateway: Endpoint, method: str, path: str, body: Any, status: int, name: str
) -> None:
    actual_status, error = gateway.send(path, body, method)
    assert (actual_status, error["code"], error["error"]) == (status, 12, error["message"])
    assert name in error["message"]


BAD_BODIES = {
    "truncated": ("kv/put", '{"key": "YQ=="'),
    "trailing text": ("kv/put", '{"key": "YQ=="} x'),
    "two objects": ("kv/put", '{"key": "YQ=="} {"key": "YQ=="}'),
    "not UTF-8": ("kv/put", b'{"key": "\xff"}'),
    "not an object": ("kv/put", "[]"),
    "empty": ("kv/put", ""),
    "not base64": ("kv/put", {"key": "é!"}),
    "number for bytes": ("kv/put", {"key": 1}),
    "string for bool": ("kv/put", {"key": "YQ==", "prev_kv": "yes"}),
    "long key": ("kv/put", {"key": b64("k" * 401)}),
    "fraction": ("lease/grant", {"TTL": 1.5}),
    "beyond 64 bits": ("lease/grant", {"ID": 2**63}),
    "huge number": ("lease/grant", '{"TTL": %s}' % ("9" * 5_000)),
    "unknown enum": ("kv/range", {"key": "YQ==", "sort_order": "UP"}),
    "object for array": ("kv/txn", {"success": {}}),
    "null in array": ("kv/txn", {"success": [None]}),
    "empty operation": ("kv/txn", {"success": [{}]}),
    "many operations": ("kv/txn", {"compare": [{"key": "YQ=="}] * 129}),
    "deep transaction": ("kv/txn", '{"success": [{"request_txn": ' * 100 + "{}" + "}]}" * 100),
    "deep JSON": ("kv/txn", "[" * 100_000),
    "keepalive": ("lease/keepalive", '{"ID": 1} {'),
    "watch": ("watch", {}),
    "member list": ("cluster/member/list", "{"),
    "many objects": ("lease/keepalive", "{}" * 100_000),
    "large command": ("kv/put", {"key": "YQ==", "value": b64(bytes(1_000_000))}),
    "large body": ("kv/put", {"key": "YQ==", "unknown": " " * 2_000_000}),
    "large chunked body": ("kv/put", [b'{"key": "YQ=="}', *[b" " * 100_000] * 20]),
}


@pytest.mark.parametrize("case", BAD_BODIES)
def test_a_malformed_or_oversized_body_gets_400_and_changes_nothing(gateway: Endpoint, case: str) -> None:
    route, body = BAD_BODIES[case]
    status, error = gateway.send(f"/v3/{route}", body)
    assert (status, error["code"]) == (400, 3)
    assert gateway.get("a") is None


def test_the_deepest_transaction_and_a_large_value_are_accepted(gateway: Endpoint) -> None:
    put = json.dumps({"request_put": {"key": b64("deep"), "value": b64(bytes(900_000))}})
    body = '{"success": [' + '{"request_txn": {"success": [' * 14 + put + "]}}" * 14 + "]}"
    assert gateway.send("/v3/kv/txn", body)[0] == 200
    assert (gateway.get("deep") or {}).get("value") == b64(bytes(900_000))


def test_a_small_transaction_that_reads_a_large_range_many_times_is_refused(gateway: Endpoint) -> None:
    for number in range(10):
        gateway.put(f"large/{number}", "x" * 900_000)
    keys = {"key": b64("large/"), "range_end": b64("large0")}
    status, error = gateway.send("/v3/kv/txn", {"success": [{"request_range": keys}] * 40})
    assert (status, error["code"]) == (501, 12)
    assert len(gateway.call("kv/range", **keys)["kvs"]) == 10
    assert gateway.call("kv/deleterange", **keys)["deleted"] == "10"


def test_a_gateway_listens_only_on_loopback(gateways: Gateways, gateway: Endpoint) -> None:
    connections = psutil.Process(gateways.processes["n1"].pid).net_connections()
    listening = {tuple(one.laddr) for one in connections if one.status == psutil.CONN_LISTEN}
    assert ("127.0.0.1", gateway.port) in listening
    assert {host for host, _ in listening} == {"127.0.0.1"}


def test_a_failed_start_is_explained_without_a_traceback(gateways: Gateways, gateway: Endpoint, tmp_path: Path) -> None:
    command = [sys.executable, "-m", "etcd_gateway", f"--config={gateways.folder / 'cluster.toml'}"]
    command += [f"--data-dir={tmp_path}", f"--port={gateway.port}"]
    done = subprocess.run(
        command, cwd=ROOT / "examples", env=ENVIRONMENT, capture_output=True, text=True, timeout=DEADLINE_S
    )
    assert done.returncode == 1
    assert f"127.0.0.1:{gateway.port}" in done.stderr
    assert "Traceback" not in done.stderr


def test_a_watch_resumes_from_a_revision_on_another_gateway(gateways: Gateways, gateway: Endpoint) -> None:
    keys = {"key": b64("resume/"), "range_end": b64("resume0")}
    with gateway.watch(**keys) as results:
        seen = gateway.put("resume/a", "1")
        assert revisions(results, 1) == [seen]
    missed = [gateway.put("resume/a", "2"), gateway.put("resume/a", "3")]
    gateway.put("unwatched", "")
    with gateways.endpoints["n2"].watch(**keys, start_revision=seen + 1) as results:
        live = gateway.put("resume/b", "4")
        assert revisions(results, 3) == [*missed, live]


async def test_an_idle_watch_sends_progress_notifications_on_request(
    gateways: Gateways, gateway: Endpoint, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch, "PROGRESS_INTERVAL_S", 0.2)
    async with (
        replog.connect(list(gateways.addresses.values()), options=replog.ClientOptions(timeout_s=DEADLINE_S)) as client,
        aclosing(watch.watch(client, WatchCreateRequest(b"silent", progress_notify=True))) as responses,
    ):
        assert (await anext(responses)).created
        revision = gateway.put("unwatched", "")
        while (progress := await anext(responses)).header.revision < revision:
            assert not progress.events
        assert not progress.events


def test_a_watch_from_a_compacted_revision_is_canceled(gateway: Endpoint) -> None:
    revision = gateway.put("compacted", "")
    gateway.call("kv/compaction", revision=revision)
    with gateway.watch(key=b64("compacted"), start_revision=revision - 1) as results:
        assert [(result["canceled"], result["compact_revision"]) for result in results] == [(True, str(revision))]


def test_an_expired_lease_deletes_its_key(gateway: Endpoint) -> None:
    def put_with_a_new_lease() -> str | None:
        """On a busy machine, the lease can expire before the put."""
        lease = gateway.call("lease/grant", TTL=2)["ID"]
        return lease if gateway.send("/v3/kv/put", {"key": b64("leased"), "lease": lease})[0] == 200 else None

    with gateway.watch(key=b64("leased"), filters=["NOPUT"], prev_kv=True) as results:
        lease = wait_for(put_with_a_new_lease)
        event = next(events_of(results))
    assert (event["type"], event["prev_kv"]["lease"]) == ("DELETE", lease)
    assert gateway.get("leased") is None
    assert gateway.call("lease/timetolive", ID=lease)["TTL"] == "-1"


def test_keys_leases_and_watches_survive_a_killed_leader(gateways: Gateways) -> None:
    leader = gateways.leader()
    first, second = (gateways.endpoints[node] for node in NODES if node != leader)
    lease = first.call("lease/grant", TTL=3_600)["ID"]
    with first.watch(key=b64("survivor")) as results:
        before = second.put("survivor", "1", lease=lease)
        gateways.stop(leader)
        wait_for(second.is_healthy)
        after = second.put("survivor", "2", ignore_lease=True)
        assert revisions(results, 2) == [before, after]
    assert first.call("lease/keepalive", ID=lease)["result"]["TTL"] == "3600"
    gateways.start(leader)
    assert (gateways.endpoints[leader].get("survivor") or {}).get("lease") == lease


def test_without_a_quorum_a_gateway_is_unhealthy_and_serves_serializable_reads(
    gateways: Gateways, gateway: Endpoint
) -> None:
    gateway.put("local", "on")
    stored = gateway.get("local")
    with gateways.endpoints["n2"].watch(key=b64("quiet")) as results:
        assert gateways.stop("n2", signal.SIGTERM) == 0
        assert list(results) == []
    gateways.stop("n3")
    assert gateway.send("/health", method="GET") == (503, {"health": "false"})
    assert gateway.get("local", serializable=True) == stored
    gateways.start("n2", "n3")
