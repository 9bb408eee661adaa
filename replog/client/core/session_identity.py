"""One session of a client, as the log knows it, and what is submitted in its name."""

from __future__ import annotations

import msgspec

from replog.apply.submissions import CloseSession, Commands, OpenSession, Submission, session_key
from replog.errors import OutcomeUnknown, ReplogError, SessionExpired
from replog.wire.client_messages import Submit

PIECE_COMMANDS_MAX = 4_096
"""One submission never makes a turn of a replica long."""
COMMAND_ENVELOPE_BYTES = 80
"""What a submission of one command may add to its payload."""
_PAYLOAD_OVERHEAD_BYTES = 5
_ENVELOPE_BYTES = 60

_encoder = msgspec.msgpack.Encoder()


class Identity:
    """A session's id, 0 until the log has given one, and the secret that makes it this client's.

    ``is_timed``: the leader is to say where the time of its commands goes.

    Whose it is says the secret, and the client's name where nodes know it (``apply.submissions``), so each session has
    a new secret.
    """

    __slots__ = ("_is_timed", "is_opening", "key", "name", "number", "retired", "secret")

    def __init__(self, secret: bytes, name: str = "", *, is_timed: bool = False) -> None:
        self.number = 0
        self.secret = secret
        self.name = name
        self.key = session_key(secret, name)
        self.is_opening = False
        """Asked for, and not answered."""
        self.retired = ""
        """Why no command of it will be run any more, if that is so."""
        self._is_timed = is_timed

    def be_called(self, name: str) -> None:
        """A node knows this client by this name, and opens sessions for nobody else under it."""
        if name != self.name:
            self.name = name
            if not self.number:
                self.key = session_key(self.secret, name)

    def lost(self) -> ReplogError:
        """The log knows nothing of the session: what to tell whoever waits for an answer."""
        if self.retired:
            return OutcomeUnknown(f"sent, and whether it was done can't be told: {self.retired}.")
        return SessionExpired(
            f"session {self.number} is gone: it was idle for too long, or too many others were opened. Whether its "
            "unanswered commands were done can't be told"
        )

    def opening(self) -> Submit:
        """Asks for the session; harmless when it is repeated."""
        self.is_opening = True
        return self._submit(OpenSession(self.key))

    def closing(self) -> Submit:
        """Ends the session, so that the log need not remember it."""
        return self._submit(CloseSession(self.number, self.key))

    def _submit(self, submission: Submission) -> Submit:
        return Submit(0, _encoder.encode(submission), self.secret)

    def submissions(self, first: int, payloads: list[bytes], acknowledged_below: int, bytes_max: float) -> list[Submit]:
        """Consecutive commands, of which ``first`` is the first one's number, cut into what a leader takes."""
        limit = bytes_max - _ENVELOPE_BYTES
        if len(payloads) <= PIECE_COMMANDS_MAX and (
            sum(map(len, payloads)) + _PAYLOAD_OVERHEAD_BYTES * len(payloads) <= limit
        ):
            return [self._commands(first, payloads, acknowledged_below)] if payloads else []
        pieces: list[Submit] = []
        start = size = 0
        for end, payload in enumerate(payloads):
            weight = len(payload) + _PAYLOAD_OVERHEAD_BYTES
            if end > start and (size + weight > limit or end - start >= PIECE_COMMANDS_MAX):
                pieces.append(self._commands(first + start, payloads[start:end], acknowledged_below))
                start, size = end, 0
            size += weight
        pieces.append(self._commands(first + start, payloads[start:], acknowledged_below))
        return pieces

    def _commands(self, first: int, payloads: list[bytes], acknowledged_below: int) -> Submit:
        submission: Submission = Commands(self.number, first, acknowledged_below, payloads, self.key)
        return Submit(self.number, _encoder.encode(submission), self.secret, self._is_timed)
