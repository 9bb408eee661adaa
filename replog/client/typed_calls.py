"""``call`` and ``with_options``: typed calls of a service's methods, built on ``submit`` and ``query``."""

from collections.abc import Callable
from functools import partial
from typing import Any, Concatenate, Literal, overload

from replog.service.calls.method_lookup import method_of
lazy from replog.service.service import Service

from .arguments import consistency_checked, min_slot_checked, timeout_checked
from .keyed_submits import key_checked, submit_once, submit_once_blocking
from .request_steps import run_steps, run_steps_blocking


class AsyncCalls:
    """Adds ``call`` to a class that has async ``submit``, ``query`` and ``read`` methods."""

    _has_idempotency_keys = False

    @overload
    async def call[**P, R](self, method: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R: ...
    @overload
    async def call[S: Service, **P, R](
        self, method: Callable[Concatenate[S, P], R], /, *args: P.args, **kwargs: P.kwargs
    ) -> R: ...
    async def call(self: Any, method: Any, /, *args: Any, **kwargs: Any) -> Any:
        """Run a command or query of a ``Service``, and return its result.

        A command takes effect once, as with ``submit``. A query is linearizable. Use ``with_options`` for another
        timeout or consistency, or for an idempotency key, which makes it safe to repeat the call.

        Args:
            method: The method, as in ``Flags.set``, or ``App.locks.release`` for a method of a part.
            args: Its positional arguments.
            kwargs: Its keyword arguments.

        Raises:
            TypeError: The method is not a command or query, or the arguments do not fit it. Nothing was sent.
            Rejected: The method raised this exception. A command's writes were rolled back.
            CommandFailed: The method raised another exception, or the cluster does not have it.
            ReplogError: See ``Client.submit`` and ``Client.query``.
        """
        codec = method_of(method)
        if codec.converting_call:
            return (await self.call_with_slot(method, *args, **kwargs))[0]
        request = codec.encode_call(args, kwargs)
        return codec.decode_reply((await self.submit(request)).reply if codec.is_command else await self.query(request))

    @overload
    async def call_with_slot[**P, R](
        self, method: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs
    ) -> tuple[R, int]: ...
    @overload
    async def call_with_slot[S: Service, **P, R](
        self, method: Callable[Concatenate[S, P], R], /, *args: P.args, **kwargs: P.kwargs
    ) -> tuple[R, int]: ...
    async def call_with_slot(self: Any, method: Any, /, *args: Any, **kwargs: Any) -> Any:
        """Run a command or query like ``call``, and return its result together with a slot.

        The slot is the one that ran the command, or the last one that the query saw. A stale query with that
        ``min_slot`` sees at least the same state, on any node.

        Args:
            method: The method, as for ``call``.
            args: Its positional arguments.
            kwargs: Its keyword arguments.
        """
        codec = method_of(method)
        if codec.converting_call:
            steps = codec.converting_call(_last_seen_versions(self), args, kwargs)
            result, last = await run_steps(steps, self.submit if codec.is_command else self.read)
            return result, last.slot if codec.is_command else last.applied_through
        request = codec.encode_call(args, kwargs)
        if codec.is_command:
            receipt = await self.submit(request)
            return codec.decode_reply(receipt.reply), receipt.slot
        answer = await self.read(request)
        return codec.decode_reply(answer.reply), answer.applied_through

    def with_options(
        self,
        *,
        timeout: float | None = None,
        consistency: Literal["linearizable", "stale"] | None = None,
        min_slot: int | None = None,
        idempotency_key: str | None = None,
    ) -> ClientView:
        """Return a view of this client whose ``call`` uses these options. A view is cheap and needs no closing.

        Args:
            timeout: Seconds to wait for each call.
            consistency: ``"linearizable"`` or ``"stale"``, for queries. See ``Client.query``.
            min_slot: A query waits until the answering node has applied this slot.
            idempotency_key: Names one operation, in 1 to 255 characters. A command with the key runs once. For 24 hours
                of log time, a repeat from any client returns the first result or raises the first rejection. Another
                call with the key raises ``IdempotencyConflict``. Queries ignore the key.
        """
        return ClientView(self, timeout, consistency, min_slot, idempotency_key)


class BlockingCalls:
    """Adds ``call`` to a class that has blocking ``submit``, ``query`` and ``read`` methods."""

    _has_idempotency_keys = False

    @overload
    def call[**P, R](self, method: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R: ...
    @overload
    def call[S: Service, **P, R](
        self, method: Callable[Concatenate[S, P], R], /, *args: P.args, **kwargs: P.kwargs
    ) -> R: ...
    def call(self: Any, method: Any, /, *args: Any, **kwargs: Any) -> Any:
        """Run a command or query of a ``Service``, and return its result. See ``replog.Client.call``."""
        codec = method_of(method)
        if codec.converting_call:
            return self.call_with_slot(method, *args, **kwargs)[0]
        request = codec.encode_call(args, kwargs)
        return codec.decode_reply(self.submit(request).reply if codec.is_command else self.query(request))

    @overload
    def call_with_slot[**P, R](self, method: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> tuple[R, int]: ...
    @overload
    def call_with_slot[S: Service, **P, R](
        self, method: Callable[Concatenate[S, P], R], /, *args: P.args, **kwargs: P.kwargs
    ) -> tuple[R, int]: ...
    def call_with_slot(self: Any, method: Any, /, *args: Any, **kwargs: Any) -> Any:
        """Return the result of ``call`` together with its slot. See ``replog.Client.call_with_slot``."""
        codec = method_of(method)
        if codec.converting_call:
            steps = codec.converting_call(_last_seen_versions(self), args, kwargs)
            result, last = run_steps_blocking(steps, self.submit if codec.is_command else self.read)
            return result, last.slot if codec.is_command else last.applied_through
        request = codec.encode_call(args, kwargs)
        if codec.is_command:
            receipt = self.submit(request)
            return codec.decode_reply(receipt.reply), receipt.slot
        answer = self.read(request)
        return codec.decode_reply(answer.reply), answer.applied_through

    def with_options(
        self,
        *,
        timeout: float | None = None,
        consistency: Literal["linearizable", "stale"] | None = None,
        min_slot: int | None = None,
        idempotency_key: str | None = None,
    ) -> BlockingClientView:
        """Return a view of this client whose ``call`` uses these options. See ``replog.Client.with_options``."""
        return BlockingClientView(self, timeout, consistency, min_slot, idempotency_key)


def _last_seen_versions(caller: object) -> Any:
    """Return what ``ConvertingCaller`` remembers about a client's cluster. The client's views share it."""
    return vars(caller._client if isinstance(caller, _View) else caller).setdefault("_last_seen_versions", {})


class _View:
    """The ``submit``, ``query`` and ``read`` of a client or of another view, with options filled in."""

    _submit_once: Callable[..., Any]
    submit: partial[Any]

    def __init__(
        self, client: Any, timeout: float | None, consistency: str | None, min_slot: int | None, key: str | None = None
    ) -> None:
        common = {} if timeout is None else {"timeout": timeout_checked(timeout)}
        reading: dict[str, Any] = dict(common)
        if consistency is not None:
            reading["consistency"] = consistency_checked(consistency)
        if min_slot is not None:
            reading["min_slot"] = min_slot_checked(min_slot)
        self.query = partial(client.query, **reading)
        self.read = partial(client.read, **reading)

        self._client: Any = client
        inherited: dict[str, Any] = {}
        if isinstance(client, _View):
            outer: Any = client
            self._client = outer._client
            inherited = outer.submit.keywords
        if key is None:
            self.submit = partial(client.submit, **common)
        else:  # the key replaces that of an outer view, whose other options stay
            options = {**inherited, **common, "key": key_checked(key)}
            self.submit = partial(self._submit_once, self._client, **options)


class ClientView(_View, AsyncCalls):
    """An async client with its own options for ``call``. ``Client.with_options`` creates it."""

    _submit_once = staticmethod(submit_once)


class BlockingClientView(_View, BlockingCalls):
    """A blocking client with its own options for ``call``. ``blocking.Client.with_options`` creates it."""

    _submit_once = staticmethod(submit_once_blocking)
