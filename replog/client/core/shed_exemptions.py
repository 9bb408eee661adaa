"""The calls that load shedding always admits, because refusing them would waste work that is already done."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Final

import msgspec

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


def is_lease_call(method: str, arguments: object) -> bool:
    """Return whether a call renews or ends the lease of a job or a lock.

    Programs and HTTP workers may call these methods of ``Queue`` and ``Locks`` directly. The gateway lacks the
    service's code, so the names decide. A part's method with the same names is exempt too.
    """
    match arguments:
        case {"id": _, "attempt": _} | {"name": _, "token": _} | {"name": _, "owner": _}:
            return method.endswith((".extend", ".ack", ".complete", ".fail", ".renew", ".release"))
    return False


def is_from_lease_holder(command: bytes) -> bool:
    """Apply ``is_lease_call`` to an encoded command, which may have an idempotency key."""
    with suppress(msgspec.DecodeError, ValueError, TypeError, OverflowError, RecursionError):
        match msgspec.msgpack.decode(command):
            case [[_, _], bytes(keyed)]:
                return is_from_lease_holder(keyed)
            case [str(method), arguments, *_]:
                return is_lease_call(method, arguments)
    return False
