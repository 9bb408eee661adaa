"""``AsyncSandboxClient``: the async client whose commands and queries run in a sandbox."""

from collections.abc import Sequence
from typing import Any, NoReturn, Self

from anyio.lowlevel import checkpoint

from replog.client import Answer, Client, Receipt
from replog.errors import Refused


class NoCluster(Refused, AttributeError):
    """A refusal that a property may raise. ``hasattr``, ``inspect`` and ``unittest.mock`` then skip that property."""


def refuse_cluster_method() -> NoReturn:
    """Raise the error for a method of a client that only a cluster can answer."""
    raise NoCluster("a sandbox is no cluster, so it lacks this method; test with replog.local_cluster instead")


class AsyncSandboxClient(Client):
    """Each call lets other tasks run first, and then runs to its end. ``async with`` does nothing."""

    def __init__(self, sandbox: Any) -> None:
        self._replog_sandbox = sandbox

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        pass

    async def submit(self, payload: bytes, *, timeout: float | None = None) -> Receipt:  # noqa: ASYNC109
        await checkpoint()
        return self._replog_sandbox.submit(payload)  # type: ignore[no-any-return]

    async def submit_many(self, payloads: Sequence[bytes], *, timeout: float | None = None) -> list[Receipt]:  # noqa: ASYNC109
        await checkpoint()
        return self._replog_sandbox.submit_many(payloads)  # type: ignore[no-any-return]

    async def read(self, request: bytes, **options: Any) -> Answer:
        await checkpoint()
        return self._replog_sandbox.read(request)  # type: ignore[no-any-return]

    def watch(self, prefix: Any = b"", *, after: str | None = None, timeout: float | None = None) -> Any:
        return self._replog_sandbox._watch(prefix, after)

    @property
    def reconnects(self) -> int:
        return 0

    def _check_usable(self) -> None:
        refuse_cluster_method()
