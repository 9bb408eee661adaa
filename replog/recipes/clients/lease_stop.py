"""``Stop``: a flag that ends a wait or all steps of a lease. A signal handler or another thread can set it."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager


class Stop:
    """A flag with callbacks. It takes no lock, because a signal handler may interrupt the thread that holds one."""

    def __init__(self) -> None:
        self.is_set = False
        self._callbacks: dict[Callable[[], object], None] = {}

    def set(self) -> None:
        """Set the flag, and call the registered callbacks."""
        self.is_set = True
        for callback in self._callbacks.copy():
            callback()

    @contextmanager
    def calling(self, callback: Callable[[], object]) -> Iterator[None]:
        """Call ``callback`` if the flag is set before or during the block.

        It must be safe to call from a signal handler, more than once, and shortly after the block.
        """
        try:
            self._callbacks[callback] = None
            if self.is_set:
                callback()
            yield
        finally:
            self._callbacks.pop(callback, None)
