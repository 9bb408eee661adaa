"""Wake the readers of the shop's events with ``Client.watch``.

A watch may skip changes after a reset, so it serves only as a signal. The readers take the events from their durable
rows, and therefore miss none.
"""

from collections.abc import Awaitable, Callable

import anyio

from replog import Client
from replog.errors import ReplogError
from shop_sm.model import keys

EVENT_POLL_INTERVAL_S = 0.25
WAKEUP_PAUSE_S = 0.02
"""The least time between two wake-ups, so that a busy shop's events are read in pages."""

type WaitForEvents = Callable[[], Awaitable[None]]
"""Returns when there may be new events. It is safe to cancel."""


async def poll() -> None:
    """Sleep for the polling interval of the shop's change feed. This is the fallback if the feed cannot be watched."""
    await anyio.sleep(EVENT_POLL_INTERVAL_S)


def watch_events(log: Client) -> WaitForEvents:
    """Return an async function that waits until the shop may have new events, by watching the event counter's key.

    The watch ends when the client ``log`` is closed.
    """
    watch = log.watch(keys.MOMENT)

    async def wait() -> None:
        await anyio.sleep(WAKEUP_PAUSE_S)
        try:
            await anext(watch)
        except ReplogError:  # there is no leader, or it serves no watch; the next step tries again
            await poll()

    return wait
