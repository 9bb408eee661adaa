"""The admin listener answers valid requests, and contains the effects of invalid ones."""

import socket
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any

import attrs
import pytest
import trio
import trio.testing

from replog.node.admin_http import listener as listener_module
from replog.node.admin_http.listener import LINKS_MAX, AdminListener
from replog.node.admin_http.routes import FILES, Routes, is_name_of_this_machine

DEADLINE_S = 20.0


@attrs.frozen
class Question:
    name: str
    problem: str = ""


@attrs.define
class Node:
    """A fake node for the listener, with answers that a test sets."""

    problem: str = ""
    asked: int = 0
    failure: Exception | None = None
    events: list[str] = attrs.field(factory=list)

    def metrics(self) -> str:
        if self.failure:
            raise self.failure
        return "replog_is_leader 1\n"

    def is_alive(self) -> Iterable[Question]:
        return [Question("disk")]

    def is_ready(self, *, is_strict: bool) -> Iterable[Question]:
        return [Question("leader"), Question("applied", self.problem), *([Question("quorum")] * is_strict)]

    async def status(self) -> bytes:
        self.asked += 1
        await trio.testing.wait_all_tasks_blocked()  # so that concurrent requests overlap
        return b"{}"

    async def history(self) -> bytes:
        if self.failure:
            raise self.failure
        return b"[]"

    def info(self, event: str, **facts: Any) -> None:
        self.events.append(event)

    warning = info


@asynccontextmanager
async def listening(node: Node) -> AsyncIterator[str]:
    """Run a listener during the block, and yield its address."""
    addresses: list[str] = []
    there = trio.Event()

    def on_listening(address: str) -> None:
        addresses.append(address)
        there.set()

    with trio.fail_after(DEADLINE_S):
        async with trio.open_nursery() as nursery:
            made = AdminListener(Routes(node, is_local=True), node)
            nursery.start_soon(made.run, "127.0.0.1", 0, on_listening)
            await there.wait()
            yield addresses[0]
            nursery.cancel_scope.cancel()


async def http_request(address: str, *lines: str, method: str = "GET") -> tuple[int, dict[str, str], bytes]:
    """Request one path on a new connection, and return the status, the headers and the body."""
    path, *headers = lines
    host, port = address.split(":")
    stream = await trio.open_tcp_stream(host, int(port))
    async with stream:
        told = [f"{method} {path} HTTP/1.1", f"Host: {address}", *headers, "Connection: close", "", ""]
        await stream.send_all("\r\n".join(told).encode())
        data = b"".join([part async for part in stream])
    head, _, body = data.partition(b"\r\n\r\n")
    first, *rest = head.decode().split("\r\n")
    return int(first.split()[1]), dict(line.lower().split(": ", 1) for line in rest), body


@pytest.mark.slow
async def test_known_routes_are_served_and_others_are_rejected() -> None:
    """The listener serves metrics, probes and the status page's files, and rejects other paths and methods."""
    node = Node()
    async with listening(node) as address:
        assert (await http_request(address, "/metrics"))[2] == b"replog_is_leader 1\n"
        assert (await http_request(address, "/livez"))[::2] == (200, b"ok\n")
        assert (await http_request(address, "/readyz?strict&verbose"))[2].decode().count("ok  ") == 3
        node.problem = "what is chosen waits here for 9 s"
        assert (await http_request(address, "/readyz"))[::2] == (503, b"what is chosen waits here for 9 s\n")
        for path in FILES:
            status, headers, body = await http_request(address, path)
            assert status == 200 and body, path  # noqa: PT018
            assert "default-src 'none'" in headers["content-security-policy"]
        assert (await http_request(address, "/etc/passwd"))[0] == 404
        assert (await http_request(address, "/metrics", method="POST"))[0] == 405


async def test_the_listener_replies_without_reading_the_request_body() -> None:
    """The listener replies and closes the connection without reading a request body, because no route takes one."""
    async with listening(Node()) as address:
        host, port = address.split(":")
        async with await trio.open_tcp_stream(host, int(port)) as stream:
            await stream.send_all(b"POST /livez HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\nbody")
            assert b"".join([part async for part in stream]).startswith(b"HTTP/1.1 405 ")


async def test_head_has_no_body() -> None:
    """A HEAD response has no body, but has the ``Content-Length`` of the GET response."""
    async with listening(Node()) as address:
        status, headers, body = await http_request(address, "/metrics", method="HEAD")
        assert (status, headers["content-length"], body) == (200, "19", b"")


@pytest.mark.slow
async def test_concurrent_status_requests_share_one_query(monkeypatch: pytest.MonkeyPatch) -> None:
    """Concurrent requests for ``/status.json`` share one status query."""
    monkeypatch.setattr("replog.node.admin_http.routes.time", SimpleNamespace(monotonic=trio.current_time))
    node = Node()
    async with listening(node) as address, trio.open_nursery() as nursery:
        for _ in range(5):
            nursery.start_soon(http_request, address, "/status.json")
    assert node.asked == 1


async def test_a_loopback_listener_rejects_a_foreign_host_header() -> None:
    """A loopback listener rejects a foreign ``Host`` header, which prevents DNS rebinding."""
    async with listening(Node()) as address:
        host, port = address.split(":")
        async with await trio.open_tcp_stream(host, int(port)) as stream:
            await stream.send_all(b"GET /status.json HTTP/1.1\r\nHost: evil.example\r\n\r\n")
            assert b" 403 " in await stream.receive_some()


@pytest.mark.parametrize(
    ("host", "is_own"),
    [("localhost:7180", True), ("127.0.0.1", True), ("[::1]:7180", True), ("", True), ("a.example:80", False)],
)
def test_local_host_names_are_recognized_with_or_without_a_port(host: str, is_own: bool) -> None:
    """Local host names are recognized with or without a port."""
    assert is_name_of_this_machine(host) is is_own


@pytest.mark.slow
@pytest.mark.parametrize(
    "garbage",
    [
        b"\x16\x03\x01\x00\xa5\x01\x00\x00\xa1\x03\x03" * 40,
        b"GET /" + b"a" * 20_000,
        b"GET / HTTP/1.1\r\n" + b"X: y\r\n" * 5_000 + b"\r\n",
        b"GET / HTTP/1.1\r\nHost: a\r\nContent-Length: -1\r\n\r\n",
        b"POST /metrics HTTP/1.1\r\nHost: localhost\r\nContent-Length: 99999999\r\n\r\n" + b"a" * 9_000,
        b"\0" * 10_000,
        b"",
    ],
    ids=["tls", "a long line", "many headers", "a length below 0", "a body", "zeros", "nothing"],
)
async def test_a_malformed_request_affects_only_its_own_connection(garbage: bytes) -> None:
    """A malformed request gets a 4xx response or none, and the listener serves the next connection."""
    async with listening(Node()) as address:
        host, port = address.split(":")
        stream = await trio.open_tcp_stream(host, int(port))
        async with stream:
            try:
                await stream.send_all(garbage)
                await stream.send_eof()
                told = await stream.receive_some()
            except trio.BrokenResourceError, trio.ClosedResourceError:
                told = b""
        assert told[:10] in (b"", b"HTTP/1.1 4")
        assert (await http_request(address, "/livez"))[0] == 200


@pytest.mark.slow
async def test_idle_connections_do_not_lock_out_a_new_client() -> None:
    """Idle connections that fill the connection limit do not lock out a new client."""
    async with listening(Node()) as address:
        host, port = address.split(":")
        silent = [await trio.open_tcp_stream(host, int(port)) for _ in range(2 * LINKS_MAX)]
        assert (await http_request(address, "/livez"))[0] == 200
        for stream in silent:
            await stream.aclose()


@pytest.mark.parametrize("failure", [RuntimeError("on purpose"), FileNotFoundError("/proc/self/statm")], ids=repr)
async def test_a_handler_exception_gives_500_and_the_listener_continues(failure: Exception) -> None:
    """An exception in a handler gives a 500 response and a log event, and the listener serves the next request."""
    node = Node(failure=failure)
    async with listening(node) as address:
        for path in ("/metrics", "/history.json"):
            assert (await http_request(address, path))[0] == 500
        assert node.events.count("admin_failed") == 1
        assert (await http_request(address, "/livez"))[0] == 200


@pytest.mark.slow
async def test_handler_failure_logging_is_rate_limited() -> None:
    """Handler failures are logged at most once a minute, and a malformed URL is not logged as a failure."""
    node = Node(failure=RuntimeError("on purpose"))
    async with listening(node) as address:
        for _ in range(5):
            assert (await http_request(address, "//["))[0] == 400
        assert "admin_failed" not in node.events
        for _ in range(5):
            assert (await http_request(address, "/metrics"))[0] == 500
        assert node.events.count("admin_failed") == 1


async def test_the_listener_listens_again_after_its_socket_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    """A listener whose socket is closed logs the failure and listens again at the same address."""
    monkeypatch.setattr(listener_module, "AGAIN_AFTER_S", 0.01)
    node = Node()
    made = AdminListener(Routes(node, is_local=True), node)
    addresses: list[str] = []
    with trio.fail_after(DEADLINE_S):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(made.run, "127.0.0.1", 0, addresses.append)
            while not addresses:  # noqa: ASYNC110
                await trio.sleep(0.001)
            made._listeners[0].socket.close()
            while len(addresses) < 2:  # noqa: ASYNC110
                await trio.sleep(0.001)
            assert (await http_request(addresses[1], "/livez"))[0] == 200
            nursery.cancel_scope.cancel()
    assert addresses[0] == addresses[1]
    assert "admin_failed" in node.events


async def test_a_port_in_use_is_logged_once_and_retried(monkeypatch: pytest.MonkeyPatch) -> None:
    """If its port is in use, the listener logs that once and retries until the port is free, without raising."""
    monkeypatch.setattr(listener_module, "AGAIN_AFTER_S", 0.01)
    node = Node()
    addresses: list[str] = []
    with socket.socket() as taken, trio.fail_after(DEADLINE_S):
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        async with trio.open_nursery() as nursery:
            made = AdminListener(Routes(node, is_local=True), node)
            nursery.start_soon(made.run, "127.0.0.1", taken.getsockname()[1], addresses.append)
            while "admin_failed" not in node.events:  # noqa: ASYNC110
                await trio.sleep(0.001)
            taken.close()
            while not addresses:  # noqa: ASYNC110
                await trio.sleep(0.001)
            nursery.cancel_scope.cancel()
    assert node.events.count("admin_failed") == 1
