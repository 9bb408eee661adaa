"""The form in which a recorded log keeps the replies of a slot."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from replog.apply.outcomes import Replies


def replies_in(outcomes: Iterable[tuple[Any, ...]]) -> list[str | None]:
    """Return the replies to clients in hex. A failed command has None, because its text may differ between replicas."""
    return [
        None if position in message.failed else reply.hex()
        for _, message, _ in outcomes
        if isinstance(message, Replies) and message.session
        for position, reply in enumerate(message.replies)
    ]
