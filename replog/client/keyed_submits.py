"""Submit an encoded call with an idempotency key, and turn the cluster's refusals into exceptions.

Before its first such call, a client asks whether the cluster version in force has idempotency keys. That version never
decreases, so the client asks no more after a yes. The role ``write`` is enough to ask.
"""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from replog.apply.idempotency_table import (
    CONFLICT_REPLY,
    FULL_REPLY,
    NOT_FOUNDED,
    OTHER_VERSION_REPLY,
    SUPPORT_QUERY,
    SUPPORTED,
    encode_keyed,
)
from replog.apply.limits import IDEMPOTENCY_BYTES_MAX, IDEMPOTENCY_KEYS_MAX
from replog.client.arguments import require_str
from replog.errors import CommandFailed, IdempotencyConflict, Overloaded, Refused

from .core.shed_exemptions import never_shed
from .pending_submits import Receipt

KEY_CHARACTERS_MAX: Final = 255
_SHORTEST_TIMEOUT_S: Final = 0.001
_UNSUPPORTED: Final = "the call was not sent, because idempotency keys need a replog.Service as the state machine."


class FirstResultUnreadable(IdempotencyConflict):
    """The same call has been applied with the key, but its result has the types of another version."""


def key_checked(key: str) -> str:
    """Return an idempotency key. Raise ``TypeError`` or ``ValueError`` if it is invalid."""
    require_str(key, "idempotency_key must be a str")
    if not 0 < len(key) <= KEY_CHARACTERS_MAX:
        raise ValueError(f"idempotency_key must have 1 to {KEY_CHARACTERS_MAX} characters, not {len(key):,}")
    try:
        return key.encode().decode()
    except UnicodeEncodeError:
        raise ValueError(f"idempotency_key {key!r:.100} cannot be encoded as UTF-8") from None


async def submit_once(
    client: Any,
    request: bytes,
    key: str,
    *,
    scope: str = "",
    timeout: float | None = None,  # noqa: ASYNC109
) -> Receipt:
    """Submit a service's encoded command, which runs only if no command has used ``key`` in ``scope``.

    Raises:
        IdempotencyConflict: Another call has used the key.
        Overloaded: The cluster has reached its limit on idempotency keys.
        Refused: The cluster does not support idempotency keys.
        ReplogError: See ``Client.submit``.
    """
    if not client._has_idempotency_keys:
        began_s = time.monotonic()
        with _asking():
            _note_answer(client, await client.query(SUPPORT_QUERY, timeout=timeout))
        timeout = _remaining(timeout, began_s)
    return _accepted(await client.submit(encode_keyed(request, key, scope), timeout=timeout), key)


def submit_once_blocking(client: Any, request: bytes, key: str, *, timeout: float | None = None) -> Receipt:
    """Run ``submit_once`` with a blocking client."""
    if not client._has_idempotency_keys:
        began_s = time.monotonic()
        with _asking():
            _note_answer(client, client.query(SUPPORT_QUERY, timeout=timeout))
        timeout = _remaining(timeout, began_s)
    return _accepted(client.submit(encode_keyed(request, key, ""), timeout=timeout), key)


@contextmanager
def _asking() -> Iterator[None]:
    """Handle the errors of ``SUPPORT_QUERY``. It is never shed, because its command may be exempt."""
    try:
        with never_shed():
            yield
    except CommandFailed as error:  # a plain state machine may not know the query
        raise Refused(_UNSUPPORTED) from error


def _note_answer(client: Any, answer: bytes) -> None:
    if answer not in (SUPPORTED, NOT_FOUNDED):  # a new cluster holds commands back until it has set its version
        raise Refused(_UNSUPPORTED)
    client._has_idempotency_keys = answer == SUPPORTED


def _remaining(timeout: float | None, began_s: float) -> float | None:
    return None if timeout is None else max(timeout - (time.monotonic() - began_s), _SHORTEST_TIMEOUT_S)


def _accepted(receipt: Receipt, key: str) -> Receipt:
    if receipt.reply == CONFLICT_REPLY:
        raise IdempotencyConflict(
            f"the idempotency key {key!r} was already used with another method or other arguments. This call was not "
            "applied. Repeat the first call exactly, or use a new key for a new operation."
        )
    if receipt.reply == OTHER_VERSION_REPLY:
        raise FirstResultUnreadable(
            f"a call with the idempotency key {key!r} has already been applied, but under a version of the service "
            "whose types may differ from this caller's. It was not applied again. Read its outcome with a query."
        )
    if receipt.reply == FULL_REPLY:
        raise Overloaded(
            f"the limit on idempotency keys is reached: the cluster keeps at most {IDEMPOTENCY_KEYS_MAX:,} keys and "
            f"{IDEMPOTENCY_BYTES_MAX:,} bytes of their results. The call was not applied. Retry when older keys have "
            "expired."
        )
    return receipt
