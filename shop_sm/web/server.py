"""The HTTP server of a web process: uvicorn, with added limits on header size, slow requests and connections."""

import asyncio
import socket
import sys
from contextlib import suppress
lazy import resource

import uvicorn

from replog.cli.kit import disable_core_dumps, tune_gc
from replog.errors import ConfigError
from replog.gateway import LimitedProtocol as BaseProtocol

from .api.dispatch import encode
from .app import Shopfront, WebOptions
from .problems import Problem
from .services.authentication import HAS_LEFT

KEEP_ALIVE_S = 30
CONNECTIONS_MAX = 2_000
_CODES = {400: "NoRequest", 408: "TooSlow", 431: "HeadersTooLarge"}


class _EarlyFirstByte:
    """A transport that sends the first byte of a response, the H of ``HTTP/1.1``, before the response exists."""

    def __init__(self, transport: asyncio.Transport) -> None:
        transport.write(b"H")
        self._transport = transport
        self._bytes_ahead = 1

    def __getattr__(self, name: str) -> object:
        return getattr(self._transport, name)

    def write(self, data: bytes) -> None:
        self._transport.write(data[self._bytes_ahead :])
        self._bytes_ahead = 0


class LimitedProtocol(BaseProtocol):
    """An HTTP protocol that rejects oversized headers and slow requests with the shop's problem documents.

    It also lets the application ask whether a request's client has disconnected.
    """

    _has_eof = False

    def on_message_begin(self) -> None:
        super().on_message_begin()
        self.scope[HAS_LEFT] = self._has_left  # type: ignore[literal-required]

    def eof_received(self) -> bool:  # type: ignore[override]
        self._has_eof = True
        return super().eof_received()

    def _has_left(self) -> bool:
        """Return whether the client is known to have disconnected. Call this only before the response begins.

        A client that has closed its socket looks like one that has only finished sending (half-close) and still waits.
        Sending a byte tells them apart: a closed socket answers with a reset, which this call or a later one sees.
        """
        if self._has_eof and not (self.pipeline or self.transport.is_closing()):
            if not isinstance(self.cycle.transport, _EarlyFirstByte):
                self.cycle.transport = _EarlyFirstByte(self.cycle.transport)  # type: ignore[assignment]
            if self.transport.get_extra_info("socket").getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                self.transport.abort()
        return self.transport.is_closing()

    def _problem_body(self, status: int, detail: str) -> bytes:
        return encode(Problem(status, _CODES[status], detail).document())


def listening(host: str, port: int, *, is_shared: bool = False) -> socket.socket:
    """Create and bind the server socket. Raises ``ConfigError`` if the address cannot be bound.

    ``is_shared`` sets SO_REUSEPORT, so that the kernel distributes connections among all processes that set it.
    """
    if not host:
        raise ConfigError("--host is empty; to listen on every address of this machine, pass 0.0.0.0")
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    # Without IPPROTO_TCP, asyncio leaves Nagle's algorithm on, which delays the second half of each response by 40 ms.
    found = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    found.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    if is_shared:
        found.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
    try:
        found.bind((host, port))
    except (OSError, OverflowError) as error:
        found.close()
        problem = str(error).rstrip(".")
        raise ConfigError(f"cannot listen on {host}:{port} ({problem}); choose another --host or --port") from None
    return found


def raise_open_files_limit(wanted: int) -> None:
    """Raise the soft limit of open files. At the usual 1,024, idle browsers would take them all before any eviction."""
    if sys.platform != "win32":
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        with suppress(OSError, ValueError):  # a sandbox may refuse
            resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(wanted, hard)), hard))


def serve_forever(options: WebOptions, listener: socket.socket) -> None:
    """Serve until a signal arrives, then finish the requests in flight."""
    disable_core_dumps()
    raise_open_files_limit(2 * CONNECTIONS_MAX)
    config = uvicorn.Config(
        Shopfront(options),
        http=LimitedProtocol,
        ws="none",
        lifespan="on",
        log_level="warning",
        access_log=False,
        server_header=False,
        proxy_headers=False,  # the application handles them on the routes that need them
        timeout_keep_alive=KEEP_ALIVE_S,
        limit_concurrency=CONNECTIONS_MAX,
        timeout_graceful_shutdown=5,
    )
    tune_gc()
    uvicorn.Server(config).run(sockets=[listener])
