"""The admin listener's routes. They accept only GET and HEAD, and the status page loads nothing from other hosts."""

import functools
import ipaddress
import time
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from typing import Final, Protocol
from urllib.parse import parse_qs, urlsplit

import attrs
import h11
lazy import trio

FOLDER: Final = Path(__file__).parent / "page"
FILES: Final = {
    "/": ("page.html", "text/html; charset=utf-8"),
    "/page.css": ("page.css", "text/css; charset=utf-8"),
    "/page.js": ("page.js", "text/javascript; charset=utf-8"),
    "/charts.js": ("charts.js", "text/javascript; charset=utf-8"),
    "/icon.svg": ("icon.svg", "image/svg+xml"),
}
HEADERS: Final = (
    ("Cache-Control", "no-store"),
    ("Content-Security-Policy", "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src "
     "'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"),
    ("Referrer-Policy", "no-referrer"),
    ("X-Content-Type-Options", "nosniff"),
)  # fmt: skip
METRICS_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"
_TEXT: Final = "text/plain; charset=utf-8"
_JSON: Final = "application/json"
CACHE_S: Final = 0.9
"""How long a response that queries the whole cluster is cached."""


class Check(Protocol):
    """One named check of a liveness or readiness probe."""

    @property
    def name(self) -> str: ...

    @property
    def problem(self) -> str:
        """Why the check failed, or "" if it passed."""


class Source(Protocol):
    """The data that the routes read from the node."""

    def metrics(self) -> str:
        """Return the metrics in the Prometheus text format."""

    def is_alive(self) -> Iterable[Check]:
        """Return the liveness checks. If one fails, the node should be restarted."""

    def is_ready(self, *, is_strict: bool) -> Iterable[Check]:
        """Return the readiness checks. If one fails, clients should use another node."""

    async def status(self) -> bytes:
        """Return the status of all nodes and the cluster's health verdict, as JSON."""

    async def history(self) -> bytes:
        """Return the nodes' activity over the last minutes, as JSON."""


@attrs.frozen
class Reply:
    """A complete HTTP response."""

    status: int
    kind: str
    body: bytes
    more: tuple[tuple[str, str], ...] = ()

    @classmethod
    def text(cls, status: int, text: str, *more: tuple[str, str]) -> Reply:
        """Create a plain-text response with optional extra headers."""
        return cls(status, _TEXT, text.encode(), more)

    @property
    def headers(self) -> list[tuple[str, str]]:
        return [("Content-Type", self.kind), ("Content-Length", str(len(self.body))), *HEADERS, *self.more]


class CachedResponse:
    """Caches a response that queries other nodes for ``CACHE_S``. Concurrent requests share one query."""

    def __init__(self, ask: Callable[[], Awaitable[bytes]]) -> None:
        self._ask = ask
        self._lock = trio.Lock()
        self._body = b""
        self._at_s = -CACHE_S

    async def reply(self) -> Reply:
        """Return the cached JSON response, refreshing it if it is too old."""
        async with self._lock:
            if time.monotonic() >= self._at_s + CACHE_S:
                self._body = await self._ask()
                self._at_s = time.monotonic()
            return Reply(200, _JSON, self._body)


class Routes:
    """Maps HTTP requests to responses.

    Args:
        source: The node's data.
        is_local: Whether the listener is bound to loopback. If so, other ``Host`` headers are refused, which prevents
            DNS rebinding attacks.
    """

    def __init__(self, source: Source, *, is_local: bool) -> None:
        self._source = source
        self._is_local = is_local
        self._status = CachedResponse(source.status)
        self._history = CachedResponse(source.history)

    def find(self, request: h11.Request) -> Reply | Awaitable[Reply]:
        """Return the response to ``request``, or an awaitable that computes it."""
        if request.method not in (b"GET", b"HEAD"):
            return Reply.text(405, "this listener is read-only: use GET or HEAD\n", ("Allow", "GET, HEAD"))
        host = dict(request.headers).get(b"host", b"").decode("latin-1")  # h11 refuses a second Host header
        if self._is_local and not is_name_of_this_machine(host):
            return Reply.text(403, "this listener is on loopback: use the host name localhost or 127.0.0.1\n")
        try:
            url = urlsplit(request.target.decode("latin-1"))
        except ValueError as error:
            return Reply.text(400, f"invalid URL: {error}\n")
        asked = parse_qs(url.query, keep_blank_values=True)
        match url.path:
            case "/metrics":
                return Reply(200, METRICS_TYPE, self._source.metrics().encode())
            case "/livez":
                return probed(self._source.is_alive(), is_verbose="verbose" in asked)
            case "/readyz":
                return probed(self._source.is_ready(is_strict="strict" in asked), is_verbose="verbose" in asked)
            case "/status.json":
                return self._status.reply()
            case "/history.json":
                return self._history.reply()
            case path if path in FILES:
                return _file(path)
        there = "  ".join(["/", "/status.json", "/history.json", "/metrics", "/livez", "/readyz?strict&verbose"])
        return Reply.text(404, f"not found; the paths are {there}\n")


@functools.cache
def _file(path: str) -> Reply:
    name, kind = FILES[path]
    return Reply(200, kind, (FOLDER / name).read_bytes())


def probed(checks: Iterable[Check], *, is_verbose: bool) -> Reply:
    """Return a probe's response: 200 if all checks pass, or else 503 with the problems."""
    found = list(checks)
    problems = [check.problem for check in found if check.problem]
    if is_verbose:
        lines = [f"{'no' if check.problem else 'ok'}  {check.name}: {check.problem or 'ok'}" for check in found]
    else:
        lines = ["; ".join(problems) or "ok"]
    return Reply.text(503 if problems else 200, "\n".join([*lines, ""]))


def is_name_of_this_machine(host: str) -> bool:
    """Return whether a ``Host`` header names loopback. An empty one passes, because browsers always send the header."""
    name = host.rpartition(":")[0] if host.rpartition(":")[2].isdecimal() else host
    if name in ("", "localhost"):
        return True
    try:
        return ipaddress.ip_address(name.strip("[]")).is_loopback
    except ValueError:
        return False
