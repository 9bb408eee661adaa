"""Track abandoned sessions whose commands may still be applied.

After a timeout, a caller may read the state to see whether its command ran. A negative result is reliable only if the
command can no longer run, and a closed session runs nothing. So the client keeps requesting that each abandoned session
be closed, and linearizable reads wait until the log confirms it.

A refusal is not such a confirmation: an earlier leader may have accepted the command that the current one refuses.
"""

import math

import msgspec

from replog.apply.outcomes import SubmissionRefused
from replog.wire.client_messages import Submit

from .queues import CommandPosition
from .retry import Retry
from .session_identity import Identity


class AbandonedSessions:
    """The sessions that the client has stopped using but whose commands may still run, with the requests to close them.

    The sessions are kept oldest first.

    Args:
        retry: A backoff separate from that of commands, so that a session that cannot be closed delays no command.
    """

    __slots__ = ("_close_requests", "_first_commands", "_foreign", "_is_sent", "_retry")

    def __init__(self, retry: Retry) -> None:
        self._retry = retry
        self._close_requests: dict[int, Submit] = {}
        """The request that closes each abandoned session, by session id, oldest first."""
        self._first_commands: dict[int, CommandPosition] = {}
        """Each session's first command that may still run. It has the same keys as ``_close_requests``."""
        self._is_sent = False
        """Whether all close requests were sent to the connected node and none was refused."""
        self._foreign: set[int] = set()
        """Sessions that the node refuses to close, because they were opened under this client's previous identity."""

    @property
    def first(self) -> CommandPosition | None:
        """The position (session, sequence number) of the oldest abandoned command that may still run, or None."""
        return next(iter(self._first_commands.values()), None)

    @property
    def is_blocked(self) -> bool:
        """Whether the client is unable to close its oldest abandoned session.

        Only the identity that opened a session may close it, and the client now authenticates under a different one.
        """
        return bool(self._foreign) and next(iter(self._first_commands), 0) in self._foreign

    @property
    def deadline_s(self) -> float:
        """When ``take`` must be called next if no event arrives; infinity if no retry is scheduled."""
        return self._retry.at_s if self._close_requests else math.inf

    def add(self, identity: Identity, first: CommandPosition) -> None:
        """Track a session that the client has stopped using until the log closes it. Its commands from ``first`` on may
        still run.
        """
        closing = identity.closing()  # Set the session id on the message, so that a refusal identifies the session.
        self._close_requests[identity.number] = msgspec.structs.replace(closing, session=identity.number)
        self._first_commands[identity.number] = first
        self._is_sent = False

    def take(self, now_s: float) -> list[Submit]:
        """Return the close requests to send now."""
        if self._is_sent or not self._close_requests or not self._retry.may_send(now_s):
            return []
        self._is_sent = True
        return list(self._close_requests.values())

    def on_connected(self) -> None:
        """Schedule all close requests for immediate sending on a new connection."""
        self._is_sent = False
        self._retry.at_s = math.inf
        self._foreign.clear()

    def on_refused(self, now_s: float, refusal: SubmissionRefused | None = None) -> None:
        """Back off and resend the close requests, because the node refused one or is not the leader."""
        if refusal is not None and refusal.code == "not_yours":
            self._foreign.add(refusal.session)
        if self._close_requests:
            self._is_sent = False
            self._retry.pause(now_s)

    def on_gone(self, number: int) -> None:
        """Stop tracking a session that the log has closed. Its remaining commands can never run."""
        if self._close_requests.pop(number, None) is not None:
            del self._first_commands[number]
            self._retry.succeed()
