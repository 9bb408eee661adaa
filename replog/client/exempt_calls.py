"""The async form of ``never_shed``. It is outside ``core``, which has no coroutines."""

from collections.abc import Awaitable

from .core.shed_exemptions import never_shed


async def without_shedding[T](calls: Awaitable[T]) -> T:
    """Await a coroutine, and admit every call that it makes."""
    with never_shed():
        return await calls
