"""Leadership events for an embedding program: one ``Term`` each time its replica becomes the leader."""

from collections.abc import AsyncIterator, Callable
from types import TracebackType

import anyio
import trio

from .bridge import Bridge
from .cancellation import TaskScope, cancel_scope


class Terms:
    """Tracks the periods in which the embedded replica is the leader, on the embedding program's event loop.

    Args:
        check_usable: Raises if the caller is on another event loop, or the replica is closed.
    """

    def __init__(self, bridge: Bridge, check_usable: Callable[[], None]) -> None:
        self._bridge = bridge
        self.check_usable = check_usable
        self._changed = anyio.Event()
        self.scopes: dict[trio.CancelScope | TaskScope, int] = {}
        """The cancel scope of each running ``async with term`` block, with the term's fencing token."""
        self.is_closed = False
        bridge.on_fence_changed = self._on_changed

    @property
    def fence(self) -> int:
        """The fencing token of the current term, or 0."""
        return 0 if self.is_closed else self._bridge.fence

    async def wait_until(self, holds: Callable[[], bool]) -> None:
        """Wait until ``holds`` returns true, or the replica is closed."""
        await anyio.lowlevel.checkpoint()
        while not (self.is_closed or holds()):
            self.check_usable()
            await self._changed.wait()

    def close(self) -> None:
        """End the current term and all iterations, because the replica is closing."""
        self.is_closed = True
        self._on_changed()

    def _on_changed(self) -> None:
        for scope, fence in self.scopes.items():
            if fence != self.fence:
                scope.cancel()
        changed, self._changed = self._changed, anyio.Event()
        changed.set()


class Term:
    """One period in which an embedded replica is the leader. ``EmbeddedReplica.leadership`` yields it.

    ``async with term:`` runs a block until the term ends. The block is then cancelled, and execution continues after
    it without an exception. If the term has already ended, the block is cancelled at its first ``await``.

    A paused or partitioned leader learns late that it was replaced, so the blocks of two nodes can overlap briefly.
    Pass ``fence`` to any external system that must accept only the newest leader.
    """

    def __init__(self, terms: Terms, fence: int) -> None:
        self._terms = terms
        self._fence = fence
        self._scope: trio.CancelScope | TaskScope | None = None

    def __repr__(self) -> str:
        return f"Term(fence={self._fence})"

    @property
    def fence(self) -> int:
        """The fencing token. It is larger than that of every earlier term of any node in the cluster."""
        return self._fence

    @property
    def is_active(self) -> bool:
        """Whether the replica still leads in this term, as far as it knows. Any thread may read this."""
        return self._terms.fence == self._fence

    async def wait(self) -> None:
        """Wait until the term has ended."""
        await self._terms.wait_until(lambda: not self.is_active)

    async def __aenter__(self) -> Term:
        if self._scope is not None:
            raise RuntimeError(
                "this leadership term is already in use in an `async with` block; call leadership() in each task"
            )
        if self.is_active:
            self._terms.check_usable()
        scope = self._scope = cancel_scope()
        scope.__enter__()
        self._terms.scopes[scope] = self._fence
        if not self.is_active:
            scope.cancel()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool:
        scope, self._scope = self._scope, None
        assert scope is not None
        del self._terms.scopes[scope]
        return scope.__exit__(kind, error, traceback)


class TermIterator(AsyncIterator[Term]):
    """Yields each term once, starting with the current one. It holds no resources, so it need not be closed."""

    def __init__(self, terms: Terms) -> None:
        self._terms = terms
        self._last_fence = 0

    async def __anext__(self) -> Term:
        terms = self._terms
        while not terms.is_closed:
            await terms.wait_until(lambda: terms.fence > self._last_fence)
            if (fence := terms.fence) > self._last_fence:  # The node's thread may have ended the term again.
                self._last_fence = fence
                return Term(terms, fence)
        raise StopAsyncIteration
