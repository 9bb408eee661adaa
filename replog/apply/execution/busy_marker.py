"""``BusyMarker`` tells a node's watchdog thread that the applier blocks the event loop (S1)."""

from threading import get_ident

from .running_call import RunningCall


class BusyMarker:
    """A context manager for work that may be long, and that touches no connection. The blocks must not be nested.

    A running call counts as such a block too. While another thread holds ``call.lock``, no block ends. That thread may
    then use the event loop's connections.
    """

    def __init__(self, call: RunningCall | None = None) -> None:
        self.call = call or RunningCall()
        self.thread = 0
        """The id of the thread that is inside a block, or 0."""

    def __enter__(self) -> None:
        self.thread = get_ident()

    def __exit__(self, *_: object) -> None:
        with self.call.lock:
            self.thread = 0
