"""Runs the commands of a submission exactly once: retries get their cached replies, and the rest is applied."""

from collections.abc import Generator

from replog.apply.execution.command_loop import CommandLoop, SlotRun
from replog.apply.execution.time_slice import TimeSlice
from replog.apply.submission_format import Commands

from .session_handler import SessionHandler
from .session_table import SessionTable


class SubmissionRunner:
    """Passes a submission through the session rules, and its new commands through the command loop."""

    def __init__(
        self, handler: SessionHandler, sessions: SessionTable, loop: CommandLoop, time_slice: TimeSlice
    ) -> None:
        self._handler = handler
        self._sessions = sessions
        self._loop = loop
        self._time_slice = time_slice

    def run(self, submission: Commands, run: SlotRun, time_ms: int) -> Generator[bool, None, int]:
        """Apply a submission, and add its outcomes to ``run``. The client must resend what a limit leaves out.

        This generator yields True when the time slice has ended, and False when the next command needs a fresh
        interpreter context. It returns how many commands a cut has left for the next batch.
        """
        handler = self._handler
        loop = self._loop
        time_slice = self._time_slice
        session = handler.resolve_session(submission, run)
        if session is None:
            return 0
        if submission.first_sequence <= session.last_sequence:
            for _ in handler.answer_duplicates(submission, session, run):
                if time_slice.should_yield():
                    yield True
                time_slice.left -= 1
        payloads = handler.new_payloads(submission, session, run)
        if payloads is None:
            return 0
        is_cut = False
        while payloads:
            step = time_slice.left if time_slice.left > 0 else 1
            ran = loop.run(session, payloads[:step], run, time_ms)
            payloads = payloads[ran:]
            time_slice.left -= ran
            if payloads and time_slice.should_yield():
                yield True
            elif loop.needs_cleanup:
                yield False
            if ran and payloads and ((is_cut := run.is_cut) or not loop.has_capacity(session, run)):
                break
        loop.finish(session, run)
        left_count = submission.first_sequence + len(submission.payloads) - session.last_sequence - 1
        if left_count > 0 and not is_cut:
            handler.report_gap(submission, session, run)
        self._sessions.touch(session, run.slot, time_ms)
        return left_count if is_cut else 0
