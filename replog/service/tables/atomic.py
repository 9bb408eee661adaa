"""``self.atomic()``: a savepoint within a command."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from replog.service.context import current_frame


@contextmanager
def savepoint() -> Iterator[None]:
    """Undo the block's writes and timers if an exception leaves it. A query has nothing to undo."""
    frame = current_frame("self.atomic()")
    if frame.time_ms is None:
        yield
        return
    point = frame.staged.savepoint()
    lent_count = len(frame.lent_keys)
    try:
        yield
    except Exception:
        # The block may have changed its rows in place. Those changes are meant to be lost.
        for stored_key in (*frame.staged.roll_back(point), *frame.lent_keys[lent_count:]):
            frame.loans.pop(stored_key, None)
        raise


class Fallback:
    """A method that is used only if no other class in the hierarchy defines its name.

    ``Service.atomic`` is one, so that it does not hide an application's own ``atomic`` in a mixin that is listed later.
    """

    def __init__(self, function: Callable[..., Any]) -> None:
        self.__wrapped__ = function
        self.__doc__ = function.__doc__

    def __set_name__(self, owner: type, name: str) -> None:
        self._owner = owner
        self._name = name

    def __get__(self, instance: object, cls: type) -> Any:
        own = self.__wrapped__.__get__(instance, cls)
        return getattr(super(self._owner, cls if instance is None else instance), self._name, own)
