"""Read established connections, with a timeout for stalled frames and backpressure for clients.

Frames normally reach the node from the reactor's callback. A connection's own task runs only to wait for capacity, and
when the connection ends.
"""

import math
from collections.abc import Callable
from typing import Protocol

import trio

from replog.net.link import Frames, Link
from replog.wire.client_messages import ClientMessage
from replog.wire.codec import Kind, decode_payload

_PROGRESS_INTERVAL_S = 0.05
"""The interval between progress reports while a large frame is arriving."""


async def read_frames(
    link: Link, on_frames: Callable[[Frames], None], patience_s: float, on_arriving: Callable[[], None] = lambda: None
) -> None:
    """Pass complete frames to ``on_frames`` until it pauses the link.

    Args:
        patience_s: The longest allowed silence inside a frame. The total time is unlimited, because a large frame on a
            slow link would otherwise be resent forever. The memory budget limits its size.
        on_arriving: Called periodically while a frame is arriving.

    Raises:
        trio.TooSlowError: A frame stalled.
        LinkClosed, FrameError: See ``Link.serve``.
    """
    report_at_s = math.inf  # finite while a frame is incomplete

    def on_read(frames: Frames) -> None:
        nonlocal report_at_s
        if link.is_inside_frame:
            now_s = trio.current_time()
            timeout.deadline = now_s + patience_s
            if frames or report_at_s == math.inf:
                report_at_s = now_s + _PROGRESS_INTERVAL_S
            elif now_s >= report_at_s:
                report_at_s = now_s + _PROGRESS_INTERVAL_S
                on_arriving()
        elif report_at_s != math.inf:
            timeout.deadline = report_at_s = math.inf
        if frames:
            on_frames(frames)

    with trio.fail_after(math.inf) as timeout:
        on_read(())  # the previous read may have ended inside a frame
        await link.serve(on_read)


class ClientHandler(Protocol):
    """The callbacks through which ``ClientReader`` reports to the node."""

    def on_client_messages(self, link: Link, messages: list[ClientMessage]) -> None: ...

    def has_capacity(self, link: Link) -> bool:
        """Return whether the node can accept more requests from this client."""

    async def wait_for_capacity(self, link: Link) -> None:
        """Wait until ``has_capacity`` is true."""


class ClientReader:
    """Reads a client's requests. It pauses while the node is overloaded or the client has unsent replies.

    Args:
        first: The frames that arrived together with the handshake.
        patience_s: See ``read_frames``.
    """

    def __init__(self, link: Link, first: Frames, handler: ClientHandler, patience_s: float) -> None:
        self._link = link
        self._handler = handler
        self._patience_s = patience_s
        self._held = first
        """Frames that wait for capacity. They stay encoded, because a decoded frame takes far more memory."""

    async def run(self) -> None:
        """Read until the connection ends, and raise the reason as ``read_frames`` does."""
        link = self._link
        while True:
            if self._held:
                await self._handler.wait_for_capacity(link)
                self._deliver(self._held)
                self._held = ()
            if link.unsent_bytes:
                await link.wait_drained()
            await read_frames(link, self._on_frames, self._patience_s)

    def _on_frames(self, frames: Frames) -> None:
        link = self._link
        if self._handler.has_capacity(link):
            self._deliver(frames)
        else:
            self._held = frames
        if self._held or link.unsent_bytes:
            link.pause()

    def _deliver(self, frames: Frames) -> None:
        for _, payload in frames:
            self._handler.on_client_messages(self._link, decode_payload(Kind.CLIENT, payload, list))
