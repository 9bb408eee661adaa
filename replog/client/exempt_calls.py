"""The async form of ``never_shed``. It is outside ``core``, which has no coroutines."""

from collections.abc import Awaitable
from typing import TypeVar

from .core.shed_exemptions import never_shed

_T = TypeVar("_T")


async def without_shedding(calls: Awaitable[_T]) -> _T:
    """Await a coroutine, and admit every call that it makes."""
    with never_shed():
        return await calls
