"""The gateway's HTTP interface, on a real socket and in front of a real node."""

import asyncio
import base64
import json
import socket
import threading
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
import uvicorn
from anyio.from_thread import BlockingPortal
from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.routing import Mount

import replog
from replog import ClientOptions, LocalCluster
from replog.gateway import Caller, Gateway, server
from replog.gateway.request_parsing import BODY_BYTES_MAX, BODY_VALUES_MAX
from replog.gateway.tokens import TokenFile
from replog.ports import held
from tests.polling import DEADLINE_S, wait_until
from tests.ports import base_port

from .http_caller import HttpCaller

pytestmark = pytest.mark.processes
Start = Callable[..., str]
EVENT_SOURCE = {"accept": "text/event-stream"}


def exchange(http: HttpCaller, *pieces: bytes, half_closes: bool = False) -> bytes:
    """Send raw bytes, and return all that arrives until the gateway closes the connection."""
    host, _, port = http.address.partition(":")
    received = b""
    with socket.create_connection((host, int(port)), DEADLINE_S) as connection:
        for piece in pieces:
            connection.sendall(piece)
        if half_closes:
            connection.shutdown(socket.SHUT_WR)
        while data := connection.recv(65536):
            received += data
    return received


# --- calls ---


@pytest.mark.slow
def test_a_caller_can_name_its_version(http: HttpCaller) -> None:
    assert [http.post("account", b"", {"replog-version": text}).status for text in ("1", "9", "x")] == [200, 400, 400]


def test_commands_and_queries_answer_with_their_result(http: HttpCaller) -> None:
    account = {"owner": "Zoë", "cents": 2**53 - 1, "tier": "basic"}
    assert http.call("open", account={"owner": "Zoë", "cents": 2**53 - 1}).json == account
    assert http.call("account").json == account
    assert http.call("withdraw", cents=0).json == 2**53 - 1
    http.call("open", account={"owner": "Ann", "cents": str(2**60)})
    assert http.call("withdraw", cents=1).json == str(2**60 - 1)
    assert http.post("close", b"")[::2] == http.call("account")[::2] == (200, None)


def test_a_key_is_the_same_with_and_without_quotes(http: HttpCaller) -> None:
    keys = ("a\\b", '"a\\\\b"', '"ab"', '"ab";p=1', '"ab"; q;r="x;,y"')
    assert [http.call("count", key, name="quotes").json for key in keys] == [1, 1, 2, 2, 2]


def test_a_rejection_is_409_with_its_name_and_fields(http: HttpCaller) -> None:
    http.call("open", account={"owner": "Ann", "cents": 5})
    reply = http.call("withdraw", cents=7)
    assert reply.problem == (409, "rejected")
    assert (reply.json["name"], reply.json["detail"]) == ("Overdrawn", "the balance is too low")
    assert reply.json["fields"] == {"account": {"owner": "Ann", "cents": 5, "tier": "basic"}, "missing": 7}


def test_an_exception_is_500_and_changes_nothing(http: HttpCaller) -> None:
    assert http.call("fail").problem == (500, "method-failed")
    assert "failed" not in http.call("all_counts").json


def test_a_result_or_row_may_be_larger_than_a_query(http: HttpCaller) -> None:
    texts = [str(number) * 100_000 for number in range(15)]
    assert http.call("grow", pieces=15).json == texts
    with http.watch("texts") as events:
        assert next(events)["data"]["changes"] == [{"key": True, "is_deleted": False, "value": texts}]


BAD_BODIES = {
    "truncated": ("open", b'{"account": {', 400, "JSON"),
    "not an object": ("open", b"[1]", 400, "object"),
    "not UTF-8": ("count", b'{"name": "\xff"}', 400, "JSON"),
    "half a surrogate": ("count", rb'{"name": "\ud800"}', 400, "name"),
    "repeated key": ("count", b'{"name": "a", "name": "b"}', 400, "name"),
    "NaN": ("withdraw", b'{"cents": NaN}', 400, "NaN"),
    "endless number": ("withdraw", b'{"cents": %s}' % (b"9" * 100_000), 400, "digits"),
    "missing": ("withdraw", b"{}", 400, "cents"),
    "unknown": ("withdraw", b'{"cents": 1, "euros": 1}', 400, "euros"),
    "wrong type": ("open", b'{"account": {"owner": 1}}', 400, "account.owner"),
    "constraint": ("count", b'{"name": "%s"}' % (b"x" * 51), 400, "50"),
    "no chunks": ("count", [], 400, "empty"),
    "deep": ("same", b'{"value": %s%s}' % (b"[" * 200, b"]" * 200), 400, "100"),
    "very deep": ("same", b'{"value": %s' % (b"[" * 500_000), 400, "100"),
    "many values": ("total", json.dumps({"numbers": [0] * BODY_VALUES_MAX}).encode(), 413, "50,000"),
    "large": ("count", b'{"name": "%s"}' % (b"x" * BODY_BYTES_MAX), 413, "921,600"),
    "large in chunks": ("count", [b" " * 65536] * 15, 413, "921,600"),
    "misspelled": ("withdrew", b"{}", 404, "withdraw"),
    "underscore": ("_reset", b"{}", 404, "_reset"),
    "built-in query": ("%3Fmethods", b"{}", 404, "?methods"),
}


@pytest.mark.parametrize(("method", "body", "status", "named"), BAD_BODIES.values(), ids=BAD_BODIES)
def test_bad_input_names_its_cause_and_never_enters_the_log(
    http: HttpCaller, monkeypatch: pytest.MonkeyPatch, method: str, body: Any, status: int, named: str
) -> None:
    monkeypatch.setattr("replog.client.Client.submit", None)  # an attempt to submit would answer 502
    reply = http.post(method, body)
    assert reply.problem[0] == status
    assert named in reply.json["detail"]


def test_the_largest_body_is_accepted(http: HttpCaller) -> None:
    text = "y" * (BODY_BYTES_MAX - len('{"value": ""}'))
    assert http.call("same", value=text)[::2] == (200, text)


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"content-type": "text/plain"}, 415),
        ({"content-type": "text/plain; application/json"}, 415),
        ({"content-type": "application/json; charset=latin-1"}, 415),
        ({"content-encoding": "gzip"}, 415),
        ({"content-type": 'Application/JSON; charset="UTF-8"'}, 200),
        ({"host": "evil.example"}, 421),
        ({"host": "127.0.0.1.evil.example"}, 421),
        ({"host": "localhost:1234"}, 200),
        ({"host": "[::1]:1234"}, 200),
        ({"origin": "http://evil.example"}, 403),
        ({"origin": "null"}, 403),
        ({"host": "localhost:1", "origin": "http://localhost:2"}, 403),
        ({"host": "localhost:1", "origin": "http://localhost:1"}, 200),
        ({"host": "localhost", "origin": "https://localhost:2"}, 200),
        ({"host": "localhost", "origin": "https://localhost:2", "sec-fetch-site": "same-site"}, 403),
        ({"origin": "https://api.example", "sec-fetch-site": "same-origin"}, 200),
        ({"origin": "https://api.example", "sec-fetch-site": "cross-site"}, 403),
        ({"idempotency-key": '"a";p=1, "b"'}, 400),
        ({"idempotency-key": '""'}, 400),
        ({"idempotency-key": "k" * 256}, 400),
        ({"idempotency-key": '"a", "b"'}, 400),
    ],
    ids=str,
)
def test_headers_are_checked(http: HttpCaller, headers: dict[str, str], status: int) -> None:
    reply = http.post("account", b"{}", headers)
    assert reply.status == status
    assert not [name for name in reply.headers if name.lower().startswith("access-control")]


def test_unknown_paths_and_http_methods_are_problems(http: HttpCaller) -> None:
    assert http.request("GET", "/calls").problem == (404, "not-found")
    reply = http.request("GET", "/call/count")
    assert (reply.problem, reply.headers["allow"]) == ((405, "method-not-allowed"), "POST")


def test_allowed_hosts_and_origins_get_cors_headers(start_gateway: Start) -> None:
    url = start_gateway(hosts=["API.example"], origins=["https://app.example:443/"], authenticate=lambda _: None)
    http = HttpCaller(url, {"host": "api.example", "origin": "https://app.example"})
    preflight, refusal = http.request("OPTIONS", "/call/count"), http.call("count")
    assert (preflight.status, refusal.status) == (204, 401)
    assert "idempotency-key" in preflight.headers["access-control-allow-headers"]
    assert "replog-version" in preflight.headers["access-control-allow-headers"]
    assert {reply.headers["access-control-allow-origin"] for reply in (preflight, refusal)} == {"https://app.example"}
    assert http.request("OPTIONS", "/call/count", None, {"origin": "https://app.example.evil"}).status == 403


def test_a_proxy_may_replace_the_gateways_name_with_its_address(start_gateway: Start) -> None:
    http = HttpCaller(start_gateway(hosts=["api.example", "other.example", "127.0.0.1"]))
    requests = [
        {"origin": "http://api.example:8000"},
        {"origin": "http://127.0.0.1:1"},
        {"origin": "http://api.example", "host": "other.example"},
        {"origin": "http://api.example:8000", "host": "api.example:9000"},
    ]
    assert [http.post("account", b"", headers).status for headers in requests] == [200, 403, 403, 403]


@pytest.mark.parametrize("allow_credentials", [False, True])
def test_an_allowed_origin_may_send_any_header_and_cookies_by_an_option(
    start_gateway: Start, allow_credentials: bool
) -> None:
    url = start_gateway(origins=["https://app.example"], allow_credentials=allow_credentials)
    http = HttpCaller(url, {"origin": "https://app.example"})
    preflight = http.request("OPTIONS", "/call/count", None, {"access-control-request-headers": "Baggage,sentry-trace"})
    assert {"baggage", "sentry-trace"} <= set(preflight.headers["access-control-allow-headers"].split(", "))
    for reply in (preflight, http.call("account"), http.call("nothing")):
        assert reply.headers["access-control-allow-credentials"] == ("true" if allow_credentials else None)
    with pytest.raises(ValueError, match="origin"):
        start_gateway(allow_credentials=True)


def test_a_parameter_in_the_url_is_never_ignored_by_mistake(start_gateway: Start) -> None:
    http = HttpCaller(start_gateway(authenticate=lambda request: Caller(request.query_params.get("tenant", "ann"))))
    before = http.call("count", name="url").json
    for query in ("name=other", "dry_run=true", "dryRun", "_=1&idempotency_key=k"):
        assert http.call(f"count?{query}", name="url").problem == (400, "malformed-request")
    assert http.call("count?_=1&access_token=x&tenant=bob&fbclid=y", name="url").json == before + 1
    assert [http.call(f"sign_out?{query}").status for query in ("token=x", "access_token=x")] == [400, 200]
    by_token = HttpCaller(start_gateway(authenticate=lambda request: Caller(request.query_params["token"])))
    assert by_token.call("sign_out?token=x").status == 200


@pytest.mark.slow
def test_readiness_follows_the_cluster(
    start_gateway: Start, portal: BlockingPortal, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The second cluster replaces the first, and only probes reach the gateway."""
    port = base_port()
    url = start_gateway(endpoints=[f"127.0.0.1:{port}"], authenticate=lambda _: None)
    http = HttpCaller(url, {"host": "unknown.example"})
    for _ in range(2):
        with held(port), monkeypatch.context() as patch:
            patch.setattr("replog.gateway.connection.READY_WITHIN_S", 0.05)
            assert [http.request("GET", path).status for path in ("/readyz", "/healthz")] == [503, 200]
        starting = replog.local_cluster(replicas=1, state_machine="tests.unit.gateway.bank:Bank", base_port=port)
        with portal.wrap_async_context_manager(starting):
            wait_until(lambda: http.request("GET", "/readyz").status == 200)


def test_an_unreachable_cluster_is_503(start_gateway: Start) -> None:
    with held(port := base_port()):
        url = start_gateway(endpoints=[f"127.0.0.1:{port}"], options=ClientOptions(timeout_s=0.05))
        reply = HttpCaller(url).call("count")
        for headers in ({"last-event-id": "start"}, EVENT_SOURCE):
            with HttpCaller(url).watch("counts", headers) as events:
                assert [(event["event"], event["data"]["status"]) for event in events] == [("problem", 503)]
        assert HttpCaller(url).post("count", b"", EVENT_SOURCE).status == 503
    assert (reply.problem, reply.headers["retry-after"]) == ((503, "unavailable"), "1")


@pytest.mark.slow
def test_the_gateway_goes_on_with_a_cluster_that_replaced_its_own(start_gateway: Start, portal: BlockingPortal) -> None:
    port, statuses = base_port(), []
    http = HttpCaller(start_gateway(endpoints=[f"127.0.0.1:{port}"]))
    for _ in range(2):
        starting = replog.local_cluster(replicas=1, state_machine="tests.unit.gateway.bank:Bank", base_port=port)
        with portal.wrap_async_context_manager(starting):
            statuses += [http.call("count").status for _ in range(2)]
    assert statuses == [200, 200, 503, 200]


@pytest.mark.slow
def test_a_stream_that_resumes_gets_a_snapshot_of_a_new_cluster(start_gateway: Start, portal: BlockingPortal) -> None:
    """Every answer is a stream, because a browser does not reconnect after another status."""
    port, headers, seen = base_port(), {}, []
    http = HttpCaller(start_gateway(endpoints=[f"127.0.0.1:{port}"]))
    for connections in (1, 2):
        starting = replog.local_cluster(replicas=1, state_machine="tests.unit.gateway.bank:Bank", base_port=port)
        with portal.wrap_async_context_manager(starting):
            assert headers or http.call("count").status == 200  # an empty log has no history that could differ
            for _ in range(connections):
                with http.watch("counts", headers) as events:
                    event = next(events)
                headers = headers or {"last-event-id": event["id"]}
                seen.append(event["data"].get("status") or event["data"]["reset"])
    assert seen == [True, 503, True]


def test_a_health_check_needs_no_host_and_no_token(start_gateway: Start) -> None:
    http = HttpCaller(start_gateway(authenticate=lambda _: None))
    assert exchange(http, b"GET /healthz HTTP/1.0\r\n\r\n").startswith(b"HTTP/1.1 200")


def test_a_request_that_offers_http_2_keeps_its_body(http: HttpCaller) -> None:
    head = (
        b"POST /call/total HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade, HTTP2-Settings, close\r\n"
        b"Upgrade: h2c\r\nContent-Type: application/json\r\nContent-Length: 18\r\n\r\n"
    )
    assert exchange(http, head + b'{"numbers":', b" [3,4]}").endswith(b"\r\n\r\n7")


def test_a_header_without_an_end_is_refused(http: HttpCaller) -> None:
    assert exchange(http, b"GET / HTTP/1.1\r\nx: " + b"x" * 32_760).startswith(b"HTTP/1.1 431")


def call_head(method: str, length: int, more: bytes = b"") -> bytes:
    head = b"POST /call/%s HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: %d\r\n"
    return head % (method.encode(), length) + more + b"\r\n"


@pytest.mark.parametrize(
    ("header", "status"),
    [(b"Connection: close", 413), (b"Connection: close\r\nOrigin: null", 403), (b"X: " + b"x" * 40_000, 431)],
    ids=["body", "origin", "headers"],
)
def test_a_client_that_is_still_sending_gets_its_refusal(http: HttpCaller, header: bytes, status: int) -> None:
    answer = exchange(http, call_head("count", 20_000_000, header + b"\r\n"), bytes(20_000_000))
    assert answer.startswith(b"HTTP/1.1 %d" % status)
    assert b"connection: close" in answer


@pytest.mark.parametrize("count", [1, 3])
def test_a_client_that_half_closes_gets_its_answers(http: HttpCaller, count: int) -> None:
    request = call_head("count", 2) + b"{}"
    assert exchange(http, request * count, half_closes=True).count(b"HTTP/1.1 200") == count
    assert exchange(http, request[:-1], half_closes=True) == b""


def test_the_openapi_document_has_what_is_reachable(http: HttpCaller) -> None:
    document = http.request("GET", "/openapi.json").json
    assert document["openapi"] == "3.1.0"
    assert (
        document["paths"]["/call/open"]["post"]["description"] == "Open an account.\n\nIt replaces the one that exists."
    )
    assert document["servers"] == [{"url": "."}]
    assert "/watch/accounts" in document["paths"]
    assert not [path for path in document["paths"] if "/_" in path]
    assert document["components"]["schemas"]["Account"]["description"] == "A customer's account."


# --- watches ---


def test_a_watch_resumes_after_the_last_event(http: HttpCaller) -> None:
    http.call("open", account={"owner": "Ann\n\ndata: x", "cents": 0})
    with http.watch("accounts") as events:
        snapshot = next(events)
    assert (snapshot["data"]["reset"], snapshot["data"]["is_complete"]) == (True, True)
    assert [change["value"]["owner"] for change in snapshot["data"]["changes"]] == ["Ann\n\ndata: x"]
    http.call("close")
    for path, headers in (("accounts", {"last-event-id": snapshot["id"]}), (f"accounts?after={snapshot['id']}", {})):
        with http.watch(path, headers) as events:
            missed = next(events)["data"]
        assert (missed["reset"], missed["changes"]) == (False, [{"key": True, "is_deleted": True}])
    assert http.request("GET", "/watch/counts", None, {"last-event-id": snapshot["id"]}).status == 400


@pytest.mark.parametrize(
    ("query", "keys"), [("key=tea", ["tea"]), ("prefix=tea&_=1&gclid=x", ["tea", "teapot"]), ("key=te", [])]
)
def test_a_watch_takes_a_key_or_a_prefix(http: HttpCaller, query: str, keys: list[str]) -> None:
    for name in ("tea", "teapot", "toast"):
        http.call("count", name=name)
    with http.watch(f"counts?{query}") as events:
        assert [change["key"] for change in next(events)["data"]["changes"]] == keys
        for name in ("toast", *keys[:1]):
            http.call("count", name=name)
        assert not keys or [change["key"] for change in next(events)["data"]["changes"]] == ["tea"]


@pytest.mark.parametrize(
    "path",
    [
        *("counts?name=tea", "counts?limit=1", "counts?key=a&key=b", "counts?key=a&prefix=a"),
        *("accounts?key=tea", "accounts?prefix=true", "counts?key=" + "x" * 600),
    ],
    ids=lambda path: path[:30],
)
def test_a_filter_that_does_not_fit_is_refused(http: HttpCaller, path: str) -> None:
    assert http.request("GET", f"/watch/{path}", None, EVENT_SOURCE).problem == (400, "malformed-request")


@pytest.mark.parametrize("table", ["acounts", "_secrets", "_secrets?key=a", "_secrets?prefix="])
def test_an_unknown_or_hidden_table_is_404(http: HttpCaller, table: str) -> None:
    assert http.request("GET", f"/watch/{table}").problem == (404, "not-found")


def test_streams_are_limited_and_a_closed_one_frees_its_place(
    start_gateway: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("replog.gateway.streams.CALLER_STREAMS_MAX", 1)
    monkeypatch.setattr("replog.gateway.streams.STREAMS_MAX", 2)
    url = start_gateway(authenticate=lambda request: Caller(request.headers["name"]))
    ann, bob, cy = (HttpCaller(url, {"name": name}) for name in ("ann", "bob", "cy"))
    with ann.watch("counts"):
        assert ann.request("GET", "/watch/counts").problem == (429, "too-many-streams")
        with ann.watch("counts", EVENT_SOURCE) as events:
            assert [event["data"]["status"] for event in events] == [429]
        with bob.watch("counts"):
            assert cy.request("GET", "/watch/counts").status == 429
    wait_until(lambda: ann.request("HEAD", "/watch/counts").status == 200)


def test_a_stream_that_is_not_read_is_ended(start_gateway: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("replog.gateway.streams.CALLER_STREAMS_MAX", 1)
    monkeypatch.setattr("replog.gateway.streams.READ_WITHIN_S", 0.05)
    monkeypatch.setattr("replog.gateway.streams.HEARTBEAT_INTERVAL_S", 0.05)
    http = HttpCaller(start_gateway())
    with http.watch("texts"):
        wait_until(lambda: http.call("grow", pieces=8) and http.request("HEAD", "/watch/texts").status == 200)


def test_slow_readers_share_a_budget(start_gateway: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("replog.gateway.responses.UNSENT_RESPONSE_BYTES_MAX", 20_100_000)
    monkeypatch.setattr("replog.gateway.responses.UNSENT_RESULT_BYTES_MAX", 20_300_000)
    for module in ("responses", "limited_protocol"):
        monkeypatch.setattr(f"replog.gateway.{module}.READ_WITHIN_S", 10 * DEADLINE_S)
    http = HttpCaller(start_gateway())
    with socket.create_connection(("127.0.0.1", int(http.address.partition(":")[2])), DEADLINE_S) as slow:
        slow.sendall(call_head("report", 18) + b'{"size": 20000000}')
        assert slow.recv(12) == b"HTTP/1.1 200"
        assert [http.call("report", size=size).status for size in (10, 90_000, 200_000)] == [200, 200, 503]
        assert http.call("grow", pieces=2).status == 200
        assert http.call("grow", pieces=4).problem == (502, "result-unavailable")
        assert http.call("complain", size=200_000).problem == (503, "unavailable")
        with http.watch("texts") as events:
            assert [event["data"]["status"] for event in events] == [503]
    wait_until(lambda: http.call("report", size=3_000_000).json == "x" * 3_000_000)


# --- authentication ---

TOKENS = """
[writer]
token = "writer-0123456789"
roles = ["write"]

[reader]
token = ["reader-0123456789", "reader-9876543210"]
roles = ["read"]
"""


def test_tokens_grant_roles_until_they_are_removed(
    start_gateway: Start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("replog.gateway.tokens.RELOAD_INTERVAL_S", 0)
    monkeypatch.setattr("replog.gateway.streams.HEARTBEAT_INTERVAL_S", 0.05)
    (path := tmp_path / "tokens.toml").write_text(TOKENS)
    url = start_gateway(authenticate=TokenFile(path))
    writer = HttpCaller(url, {"authorization": "Bearer writer-0123456789"})
    reader = HttpCaller(url, {"authorization": f"Basic {base64.b64encode(b'x:reader-9876543210').decode()}"})
    for stranger in (HttpCaller(url), HttpCaller(url, {"authorization": "Bearer writer-012345678"})):
        replies = [
            stranger.call("count"),
            stranger.request("GET", "/openapi.json"),
            stranger.request("GET", "/watch/x"),
        ]
        assert {reply.problem for reply in replies} == {(401, "unauthenticated")}
        assert replies[0].headers["www-authenticate"].startswith("Bearer")
    assert (
        HttpCaller(url).request("GET", "/watch/x", None, EVENT_SOURCE).headers["www-authenticate"].startswith("Basic")
    )
    assert [writer.call(name).status for name in ("count", "count", "account")] == [200, 200, 403]
    assert [reader.call(name).status for name in ("count", "account")] == [403, 200]
    assert writer.request("GET", "/watch/counts").problem == (403, "forbidden")
    assert reader.request("GET", "/openapi.json").json["security"] == [{"token": []}]
    with reader.watch("counts") as events:
        path.write_text(TOKENS.partition("[reader]")[0])
        assert list(events)[-1]["data"]["status"] == 401
    assert (reader.call("account").status, writer.call("count").status) == (401, 200)
    path.write_text("[writer")
    assert writer.call("count").status == 401


def test_a_stream_ends_when_its_caller_loses_the_role(start_gateway: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("replog.gateway.streams.HEARTBEAT_INTERVAL_S", 0.05)
    roles = ["read", "write"]
    http = HttpCaller(start_gateway(authenticate=lambda _: Caller("ann", tuple(roles))))
    with http.watch("accounts") as events:
        roles.remove("read")
        assert all("id" in event for event in events)
    assert http.request("GET", "/watch/accounts").status == 403


def test_the_gateway_can_be_mounted_behind_other_authentication(cluster: LocalCluster) -> None:
    async def authenticate(request: Request) -> Caller | None:
        if request.headers.get("user") == "banned":
            raise HTTPException(403, "banned")
        return Caller(request.headers["user"]) if "user" in request.headers else None

    gateway = Gateway(cluster.endpoints, authenticate=authenticate, options=ClientOptions(timeout_s=DEADLINE_S))
    outer = uvicorn.Server(uvicorn.Config(Starlette(routes=[Mount("/api", gateway)]), ws="none", log_config=None))
    with ExitStack() as stack:
        listener = stack.enter_context(server.listening_socket(("127.0.0.1", 0)))
        url = f"{server.url_of(listener)}/api"
        (thread := threading.Thread(target=outer.run, args=([listener],))).start()
        stack.callback(thread.join)
        stack.callback(setattr, outer, "should_exit", True)
        ann = HttpCaller(url, {"user": "ann"})
        assert ann.call("count", name="mounted").json == 1
        assert ann.call("withdraw", cents=-1).problem == (409, "rejected")
        assert ann.request("GET", "/nothing").problem == (404, "not-found")
        assert ann.request("GET", "/openapi.json").json["servers"] == [{"url": "/api"}]
        assert [HttpCaller(url, headers).call("count").status for headers in ({}, {"user": "banned"})] == [401, 403]


@pytest.mark.slow
def test_a_call_that_a_shutdown_cancels_is_not_reported_as_undone(
    cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    gateway = Gateway(cluster.endpoints, authenticate=lambda _: Caller("ann"))
    outer = uvicorn.Server(uvicorn.Config(gateway, ws="none", log_config=None, timeout_graceful_shutdown=0))

    async def unanswered(*_: object) -> None:
        outer.should_exit = True
        await asyncio.Event().wait()

    monkeypatch.setattr(gateway._calls, "call", unanswered)
    with server.listening_socket(("127.0.0.1", 0)) as listener:
        http = HttpCaller(server.url_of(listener))
        (thread := threading.Thread(target=outer.run, args=([listener],))).start()
        reply = http.call("count")
        thread.join()
    assert reply.status == 502
