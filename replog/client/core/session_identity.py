"""The id and secret of one client session, and the encoding of its submissions."""

import msgspec

from replog.apply.submission_format import CloseSession, Commands, OpenSession, Submission, session_key
from replog.errors import OutcomeUnknown, ReplogError, SessionExpired
from replog.wire.client_messages import Submit

PIECE_COMMANDS_MAX = 4_096
"""The maximum commands per submission, so that one submission cannot stall a replica's event loop."""
COMMAND_ENVELOPE_BYTES = 80
"""The maximum encoding overhead of a submission that holds one command."""
_PAYLOAD_OVERHEAD_BYTES = 5
_ENVELOPE_BYTES = 60

_encoder = msgspec.msgpack.Encoder()


class Identity:
    """A session's id and secret. The id is 0 until the log assigns one.

    The secret proves ownership of the session, together with the client identity if the nodes authenticate clients
    (``replog.apply.submission_format``).

    Args:
        secret: Random bytes, new for each session.
        name: The client identity that the nodes report; empty if there is none.
        is_timed: Whether to request the latency breakdown of each command from the leader.
    """

    __slots__ = ("_is_timed", "is_opening", "key", "kind", "name", "number", "retired", "secret")

    def __init__(self, secret: bytes, name: str = "", *, is_timed: bool = False) -> None:
        self.number = 0
        self.secret = secret
        self.name = name
        self.key = session_key(secret, name)
        self.is_opening = False
        """Whether an ``OpenSession`` request is in flight."""
        self.retired = ""
        """Why the session can run no more commands (the cluster was replaced); empty otherwise."""
        self._is_timed = is_timed
        self.kind = Commands
        """The class of the submissions that hold the session's commands."""

    def set_name(self, name: str) -> None:
        """Store the authenticated name under which the nodes know this client.

        If the session is not open yet, also recompute the key that proves who owns the session, which is derived from
        the session's secret and this name.
        """
        if name != self.name:
            self.name = name
            if not self.number:
                self.key = session_key(self.secret, name)

    def lost(self) -> ReplogError:
        """Return the error for a call whose session no longer exists in the log."""
        if self.retired:
            return OutcomeUnknown.of_command(f"the command was sent, and its outcome is unknown: {self.retired}.")
        return SessionExpired(
            f"session {self.number} has expired: it was idle for too long, or too many other sessions were opened. "
            "Its unanswered commands may have been applied; query the state before resubmitting them"
        )

    def opening(self) -> Submit:
        """Return the request that opens the session. Repeating it is harmless."""
        self.is_opening = True
        return self._submit(OpenSession(self.key))

    def closing(self) -> Submit:
        """Return the request that closes the session and frees its state on the replicas."""
        return self._submit(CloseSession(self.number, self.key))

    def _submit(self, submission: Submission) -> Submit:
        return Submit(0, _encoder.encode(submission), self.secret)

    def submissions(self, first: int, payloads: list[bytes], acknowledged_below: int, bytes_max: float) -> list[Submit]:
        """Encode consecutive commands, numbered from ``first``, as submissions of at most ``bytes_max`` bytes each."""
        limit = bytes_max - _ENVELOPE_BYTES
        if len(payloads) <= PIECE_COMMANDS_MAX and (
            sum(map(len, payloads)) + _PAYLOAD_OVERHEAD_BYTES * len(payloads) <= limit
        ):
            return [self.commands(first, payloads, acknowledged_below)] if payloads else []
        chunks: list[Submit] = []
        start = size = 0
        for end, payload in enumerate(payloads):
            weight = len(payload) + _PAYLOAD_OVERHEAD_BYTES
            is_full = size + weight > limit or end - start >= PIECE_COMMANDS_MAX
            if is_full and end > start:
                chunks.append(self.commands(first + start, payloads[start:end], acknowledged_below))
                start = end
                size = 0
            size += weight
        chunks.append(self.commands(first + start, payloads[start:], acknowledged_below))
        return chunks

    def commands(self, first: int, payloads: list[bytes], acknowledged_below: int) -> Submit:
        """Encode consecutive commands, numbered from ``first``, as one submission."""
        submission: Submission = self.kind(self.number, first, acknowledged_below, payloads, self.key)
        return Submit(self.number, _encoder.encode(submission), self.secret, self._is_timed)
