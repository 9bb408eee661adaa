"""Sends responses within a memory budget, so that slow readers cannot exhaust the gateway's memory.

The size of a response is known only when the cluster has answered. So a large response that does not fit in the budget
is dropped and refused (load shedding). A small one is always sent, so slow readers do not delay other callers.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import anyio
from starlette.types import Message, Send

from .limited_protocol import READ_BYTES_MIN, READ_WITHIN_S
from .problems import Kind, Problem

SMALL_BYTES_MAX: Final = 64 * 1024
UNSENT_RESPONSE_BYTES_MAX: Final = 128 * 2**20
"""The most bytes of large responses and events that wait for their readers."""
UNSENT_RESULT_BYTES_MAX: Final = 2 * UNSENT_RESPONSE_BYTES_MAX
"""The same limit for the result of a command that was applied. It is higher, because a repeat may not be safe."""
SENDER_KEY: Final = "replog.sender"
_HEADERS: Final = [(b"cache-control", b"no-store"), (b"x-content-type-options", b"nosniff")]


class ResponseBudget:
    """Counts the bytes of the large responses that one gateway is sending."""

    def __init__(self) -> None:
        self._unsent_bytes = 0

    @contextmanager
    def reserved(self, size_bytes: int, *, is_applied: bool) -> Iterator[None]:
        """Count a response while it is sent. Raise a ``Problem`` if it does not fit."""
        if self._unsent_bytes and self._unsent_bytes + size_bytes > (
            UNSENT_RESULT_BYTES_MAX if is_applied else UNSENT_RESPONSE_BYTES_MAX
        ):
            cause = f"the gateway cannot buffer {size_bytes:,} bytes until other callers have read their responses"
            if is_applied:
                advice = "Repeat the request only if it has an Idempotency-Key"
                raise Problem(Kind.RESULT_UNAVAILABLE, f"the command was applied, but {cause}. {advice}")
            raise Problem(Kind.UNAVAILABLE, f"{cause}; try again")
        self._unsent_bytes += size_bytes
        try:
            yield
        finally:
            self._unsent_bytes -= size_bytes


class ResponseSender:
    """The ASGI ``send`` of one request. It raises a ``Problem`` for a body that does not fit in the budget.

    It holds back the status until the first body, so that the problem can still replace the response.

    Attributes:
        headers: Further headers of the response.
        is_started: Whether the status has been sent.
    """

    def __init__(self, send: Send, budget: ResponseBudget) -> None:
        self._send = send
        self._budget = budget
        self._start: Message = {}
        """The ASGI message with the status and the headers. It is held back until the body begins."""
        self._is_applied = self._is_cut_off = False
        """Whether the request's command was applied, and whether a body was sent only in part."""
        self.headers = list(_HEADERS)
        self.is_started = False

    def on_applied(self) -> None:
        """Note that the request's command has been applied, so a refusal must not deny that."""
        self._is_applied = True

    async def __call__(self, message: Message) -> None:
        if message["type"] == "http.response.start":
            self._start = message
        elif self._is_cut_off:
            return  # the server closes an incomplete response, so the reader does not take half an event for a whole
        elif (size_bytes := len(message.get("body", b""))) <= SMALL_BYTES_MAX:
            await self._send_start()
            await self._send(message)
        else:
            with self._budget.reserved(size_bytes, is_applied=self._is_applied):
                await self._send_start()
                await self._send_in_pieces(message)

    async def _send_start(self) -> None:
        if not self.is_started:
            self.is_started = True
            await self._send({**self._start, "headers": [*self._start["headers"], *self.headers]})

    async def _send_in_pieces(self, message: Message) -> None:
        """Send a large body, and return when the reader has taken it.

        A server accepts a piece once it has written the previous one. So the last piece is empty.
        """
        body = message["body"]
        self._is_cut_off = True
        for start in range(0, len(body), READ_BYTES_MIN):
            with anyio.fail_after(READ_WITHIN_S):
                await self._send({**message, "body": body[start : start + READ_BYTES_MIN], "more_body": True})
        self._is_cut_off = False
        with anyio.fail_after(READ_WITHIN_S):
            await self._send({**message, "body": b""})
