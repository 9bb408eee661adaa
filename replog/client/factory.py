"""``connect``, the context manager that creates, runs and closes a ``Client``."""

import os
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from types import TracebackType
from typing import TYPE_CHECKING

from replog.errors import Unavailable
from replog.net.tls.credentials import TlsChoice
from replog.support.error_prefix import value_errors_about
from replog.wire.addresses import check_address

from .arguments import LEFT
from .client import Client
from .options import ClientOptions


def connect(
    endpoints: Sequence[str] | None = None,
    *,
    name: str = "",
    options: ClientOptions | None = None,
    tls: TlsChoice = None,
) -> AbstractAsyncContextManager[Client]:
    """Return an async context manager for a client of the cluster at ``endpoints``. Works with trio and asyncio.

    The client connects on first use and reconnects automatically. Exiting the block fails every call that is still
    waiting: with ``OutcomeUnknown`` if its command was sent, else with ``Unavailable``. An exception from the block
    propagates unchanged, not wrapped in an exception group.

    Args:
        endpoints: ``host:port`` of at least one node. The other members are discovered. Defaults to the
            comma-separated list in the environment variable ``REPLOG_ENDPOINTS``.
        name: A client name for the nodes' logs, at most 200 bytes.
        options: Timeouts, limits and retry delays. Defaults to ``ClientOptions()``.
        tls: A directory created by ``replog cert client``, or ``TlsOptions`` with the certificate, key and CA files.
            The files are reloaded when they change. Defaults to the directory in the environment variable
            ``REPLOG_TLS``, or to no TLS if that is unset.

    Raises:
        ConfigError: The TLS files are missing or invalid.
        TypeError: An argument has the wrong type.
        ValueError: There is no endpoint, an endpoint is invalid, or ``name`` is invalid.
        ImportError: ``options.tracing`` is set but OpenTelemetry is not installed.
    """
    return ClientContext(lambda: client_class(options)(given_endpoints(endpoints), name=name, options=options, tls=tls))


def given_endpoints(endpoints: Sequence[str] | None) -> Sequence[str]:
    """Return ``endpoints``, or for None those in ``REPLOG_ENDPOINTS``. Raises ``ValueError`` if that is unusable."""
    if endpoints is not None:
        return endpoints
    listed = [part.strip() for part in os.environ.get("REPLOG_ENDPOINTS", "").split(",") if part.strip()]
    if not listed:
        raise ValueError("no endpoints: pass a list of host:port, or set REPLOG_ENDPOINTS to host:port,host:port")
    with value_errors_about("REPLOG_ENDPOINTS"):
        return [check_address(address) for address in listed]


class Unentered:
    """A base of context managers that explains a client's method being used without ``async with``."""

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> object:
            raise AttributeError(f"this context manager has no attribute {name!r}; use `async with ... as client:`")


class ClientContext(Unentered, AbstractAsyncContextManager[Client]):
    """The context manager that ``connect`` returns.

    It is a class because asyncio closes all remaining async generators concurrently at shutdown. A generator of the
    program that holds a generator-based context manager would find it already closing.
    """

    def __init__(self, make: Callable[[], Client]) -> None:
        self._make = make

    async def __aenter__(self) -> Client:
        self._client = self._make()
        loop = self._client._enter()
        self._background = loop.beside(self._client._run, self._client._leave)
        await self._background.__aenter__()
        return self._client

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        try:
            await self._background.__aexit__(kind, error, traceback)
        finally:
            self._client._refusal = Unavailable(LEFT)
        if error is None and self._client._failure is not None:
            raise self._client._failure


def client_class(options: ClientOptions | None) -> type[Client]:
    """Return the client class for ``options``: the traced one if they ask for tracing."""
    if not isinstance(options, ClientOptions) or not options.tracing:
        return Client
    try:
        from .tracing import TracedClient
    except ModuleNotFoundError as error:
        raise ImportError(f"{error.name} is not installed; tracing requires it: pip install 'replog[otel]'") from None
    return TracedClient
