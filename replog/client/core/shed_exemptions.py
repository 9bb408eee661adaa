"""The calls that load shedding always admits, because refusing them would waste work that is already done."""

from __future__ import annotations

from collections.abc import Awaitable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Final, TypeVar

import msgspec

_T = TypeVar("_T")

is_exempt: Final = ContextVar("replog_never_shed", default=False)


@contextmanager
def never_shed() -> Iterator[None]:
    """Admit every call that this block or decorated function makes, also in the tasks that it starts."""
    token = is_exempt.set(True)
    try:
        yield
    finally:
        with suppress(ValueError):  # the garbage collector closes an abandoned coroutine in another context
            is_exempt.reset(token)


async def without_shedding(calls: Awaitable[_T]) -> _T:
    """Await a coroutine under ``never_shed``."""
    with never_shed():
        return await calls


def is_from_lease_holder(command: bytes) -> bool:
    """Return whether a command renews or ends the lease of a job or a lock.

    Programs and HTTP workers may call these methods of ``Queue`` and ``Locks`` directly. The gateway lacks the
    service's code, so the names decide. A part's method with the same names is exempt too.
    """
    with suppress(msgspec.DecodeError, ValueError, TypeError, OverflowError, RecursionError):
        match msgspec.msgpack.decode(command):
            case [[_, _], bytes(keyed)]:
                return is_from_lease_holder(keyed)
            case [str(method), {"id": _, "attempt": _} | {"name": _, "token": _} | {"name": _, "owner": _}, *_]:
                return method.endswith((".extend", ".ack", ".complete", ".fail", ".renew", ".release"))
    return False
