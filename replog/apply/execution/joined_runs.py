"""Joined runs: the fast path for consecutive submissions of different clients that hold one command each.

A run stores the writes of its commands before their sessions learn of them. So it takes only submissions for which the
session rules have nothing to decide, and only while no limit can be reached between two of them. Afterwards each
submission passes through the same session code as any other, with the reply that the run has computed.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Final

from replog.apply.limits import REPLIES_PIECE_BYTES, SLOT_REPLIES_BYTES_MAX
from replog.apply.sessions.session_handler import SessionHandler
from replog.apply.sessions.session_table import Session, SessionTable
from replog.apply.submission_format import Commands, MalformedSubmission, decode_submission

from .command_loop import CommandLoop, SlotRun
from .fast_path import RUN_COST, FastPath

JOINED_MAX: Final = 64
"""The most submissions in one run. They are decoded and answered without a check of the clock."""


class JoinedRuns:
    """Applies the single commands of several clients as one run.

    Args:
        fast_path: Applies the runs. It must not be shared, or its backoff would delay the runs within a submission.
    """

    def __init__(self, fast_path: FastPath, loop: CommandLoop, handler: SessionHandler, sessions: SessionTable) -> None:
        self.fast_path = fast_path
        self._loop = loop
        self._handler = handler
        self._sessions = sessions
        self.runs_applied = 0
        """The number of runs that have spanned at least two submissions."""
        self._lookahead = JOINED_MAX
        """The most submissions in the next run. It shrinks after a short run, whose leftovers are decoded again."""

    def is_due(self, submissions_left: int) -> bool:
        """Count a step of single commands towards the backoff, and return whether to try a run before it."""
        return submissions_left >= self.fast_path.commands_min and self.fast_path.is_due()

    def apply(self, batch: list[bytes], first: int, run: SlotRun, time_ms: int) -> Generator[bool, None, int]:
        """Apply the submissions that qualify, from position ``first`` on, and return their number.

        This generator yields True when a time slice has ended.
        """
        # The replies of a run are smaller than one piece. If one piece fits, they fill no slot and evict no session.
        if run.replies_bytes + REPLIES_PIECE_BYTES > SLOT_REPLIES_BYTES_MAX:
            return 0
        if not self._sessions.has_room(REPLIES_PIECE_BYTES):
            return 0
        joined = self._leading(batch[first : first + max(0, min(self._lookahead, run.capacity))])
        if len(joined) < self.fast_path.commands_min:
            self.fast_path.count_miss()
            return 0
        yield from self.fast_path.apply([submission.payloads[0] for submission in joined.values()], run, time_ms)
        replies = run.replies
        run.replies = []
        run.weight = 0
        for submission, reply in zip(joined.values(), replies, strict=False):
            session = self._handler.resolve_session(submission, run)
            if session is None or not self._handler.new_payloads(submission, session, run):
                raise AssertionError(f"the session rules refuse a command of slot {run.slot} that has already run")
            run.replies = [reply]
            run.weight = len(reply)
            self._loop.finish(session, run)
            self._sessions.touch(session, run.slot, time_ms)
        self.runs_applied += len(replies) > 1
        self._lookahead = min(2 * len(replies) + RUN_COST, JOINED_MAX)
        return len(replies)

    def _leading(self, submissions: list[bytes]) -> dict[Session, Commands]:
        """Decode the submissions up to the first one that needs a decision, or whose session has one before it."""
        joined: dict[Session, Commands] = {}
        for data in submissions:
            try:
                submission = decode_submission(data)
            except MalformedSubmission:
                break
            if type(submission) is not Commands:
                break
            session = self._handler.session_sure_to_run(submission)
            if session is None or session in joined:
                break
            joined[session] = submission
        return joined
