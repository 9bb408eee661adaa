"""``ThreadWaiter``, on which a thread waits for the client's event loop."""

import threading


class ThreadWaiter:
    """Takes the place of the asyncio future in ``Parked.waiter``, so that a thread's call needs no task.

    ``concurrent.futures.Future`` and ``threading.Event`` are unsuitable because both threads take their lock. A signal
    handler that raises could leave that lock held and deadlock the event loop.
    """

    __slots__ = ("_ended", "_is_done", "is_queued")

    def __init__(self) -> None:
        self._ended = threading.Lock()
        self._ended.acquire()
        self._is_done = False
        self.is_queued = False
        """Whether the client's protocol has the request. Only the event loop sets it."""

    def done(self) -> bool:
        return self._is_done

    def set_result(self, _result: None = None) -> None:
        """Wake the thread. Call this once, on the event loop."""
        self._is_done = True
        self._ended.release()

    def wait(self) -> None:
        self._ended.acquire()
