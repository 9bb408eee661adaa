"""How a program comes to a client: ``connect``."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from types import TracebackType

from replog.errors import Unavailable
from replog.net.tls.credentials import TlsChoice

from .arguments import LEFT
from .client import Client
from .options import ClientOptions


def connect(
    endpoints: Sequence[str], *, name: str = "", options: ClientOptions | None = None, tls: TlsChoice = None
) -> AbstractAsyncContextManager[Client]:
    """A client of the cluster behind ``endpoints``; it connects when it is first used, and again as often as needed.

    Leaving the block ends every call that is still waiting: ``OutcomeUnknown`` if it was sent, else ``Unavailable``.
    What the block raises comes out as it is.

    Parameters
    ----------
    endpoints: ``host:port`` of some of the nodes; the others are learned from them.
    name: for the nodes' logs.
    options: deadlines, limits and pauses; every one has a default.
    tls: the folder that ``replog cert client`` made, or ``TlsOptions`` with the three files; read again for each
        connection. Left out: the folder that the variable ``REPLOG_TLS`` names, and no TLS if there is none.

    Raises
    ------
    ConfigError: the files of ``tls`` can't be used.
    TypeError, ValueError: no endpoint is given, or one is no ``host:port``; another argument can't be meant.
    ImportError: ``options.tracing`` needs OpenTelemetry.
    """
    return _Block(lambda: _kind_of(options)(endpoints, name=name, options=options, tls=tls))


class _Block(AbstractAsyncContextManager[Client]):
    """The life of a client. No generator: asyncio closes all that are left at its end at once, and one of the
    program's own that holds this one would find it closing."""

    def __init__(self, make: Callable[[], Client]) -> None:
        self._make = make

    async def __aenter__(self) -> Client:
        self._client = self._make()
        loop = self._client._enter()
        self._beside = loop.beside(self._client._run, self._client._leave)
        await self._beside.__aenter__()
        return self._client

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        try:
            await self._beside.__aexit__(kind, error, traceback)
        finally:
            self._client._refusal = Unavailable(LEFT)
        if error is None and self._client._failure is not None:
            raise self._client._failure


def _kind_of(options: ClientOptions | None) -> type[Client]:
    if not isinstance(options, ClientOptions) or not options.tracing:
        return Client
    try:
        from .tracing import TracedClient
    except ModuleNotFoundError as error:
        raise ImportError(
            f"{error.name} is not installed; pip install 'replog[otel]' brings what tracing needs"
        ) from None
    return TracedClient
