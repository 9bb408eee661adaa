"""Wait for a condition that another task, thread or process makes true, when there is no event to wait for."""

import inspect
import time
from collections.abc import Callable
from contextlib import suppress

import anyio

DEADLINE_S = 60.0


def wait_until[T](
    holds: Callable[[], T | None],
    what: str = "",
    *,
    deadline_s: float = DEADLINE_S,
    interval_s: float = 0.002,
    ignoring: tuple[type[Exception], ...] = (),
) -> T:
    """Block until ``holds`` returns a true value, and return it. An exception in ``ignoring`` counts as false."""
    end_s = time.monotonic() + deadline_s
    while True:
        with suppress(*ignoring):
            if found := holds():
                return found
        assert time.monotonic() < end_s, f"not within {deadline_s:.0f} s: {what or holds}"
        time.sleep(interval_s)


async def eventually(
    holds: Callable[[], object], what: str = "", *, deadline_s: float = 30.0, interval_s: float = 0.005
) -> None:
    """Poll until ``holds``, which may be async, returns a true value. The deadline is on the event loop's clock."""
    with anyio.move_on_after(deadline_s):
        while not (await found if inspect.isawaitable(found := holds()) else found):  # noqa: ASYNC110
            await anyio.sleep(interval_s)
        return
    raise AssertionError(f"not within {deadline_s:.0f} s: {what or holds}")
