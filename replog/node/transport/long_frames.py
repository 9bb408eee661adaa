"""Frames that take longer than a moment to come: how long they may, and who hears of it meanwhile."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import trio

from replog.net.link import Link
from replog.wire.codec import Kind

_TOLD_EACH_S = 0.05
"""Of a frame that takes less nobody hears before it is whole."""


def to_nobody() -> None:
    """A client is not missed."""


async def rest_of_frame(link: Link, patience_s: float, on_arriving: Callable[[], None]) -> Sequence[tuple[Kind, bytes]]:
    """A link may be silent for long between two frames, but not within one. Raises ``trio.TooSlowError``.

    Parameters
    ----------
    patience_s: by then something more has to come. How long a whole one takes is not limited: it may be many commands,
        and would come again over the same slow way, for ever; what is kept of it has its budget.
    on_arriving: called now and then while parts of it come.
    """
    told_at_s = trio.current_time()
    while True:
        with trio.fail_after(patience_s):
            frames = await link.receive_some()
        if frames:
            return frames
        if trio.current_time() >= told_at_s + _TOLD_EACH_S:
            told_at_s = trio.current_time()
            on_arriving()
