"""What stands around a submission's commands in a slot: sessions that open and close, repeats that are answered, gaps
that are told.

A session of the life before (``restoring``) runs nothing any more: what it asks for now may have been done in that life
after the state was saved, so it must not be done a second time in this one.
"""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from replog.paxos.ballot import Slot
from replog.storage.state.interface import StateStore

from .executor import SlotRun
from .limits import OFFSET_BITS, REPLIES_KEPT_BYTES_MAX, SLOT_COMMANDS_MAX
from .metadata import Restored, are_settings_told, write_settings
from .outcomes import SequenceGap, SessionGone, SessionOpened, SubmissionRefused
from .sessions import Session, Sessions
from .submissions import CloseSession, Commands, OpenSession, SessionSettings


class SessionHandler:
    """The door of one Applier's sessions.

    Parameters
    ----------
    wanted: the settings that this node is started with.
    restored: from what the state was restored, if it was.
    store: of the state, where the settings are kept.
    """

    def __init__(
        self, sessions: Sessions, wanted: SessionSettings, restored: Restored | None, store: StateStore
    ) -> None:
        self._sessions = sessions
        self._store = store
        self._wanted = wanted
        self._first_number = 0 if restored is None else Slot(restored.position + 1) << OFFSET_BITS
        """Of this life."""
        self.commands_repeated = 0
        self._are_settings_told = are_settings_told(store, self.settings)
        """Whether the log says which are in force, or they are the usual ones."""

    @property
    def settings(self) -> SessionSettings:
        """In force."""
        return SessionSettings.of(self._sessions.options)

    def settings_to_tell(self) -> bytes:
        """See ``Applier``."""
        is_known = self._are_settings_told and self.settings == self._wanted
        return b"" if is_known else msgspec.msgpack.encode(self._wanted)

    def write_settings(self) -> None:
        """For the next flush; a state without them is one whose log has to be told."""
        if self._are_settings_told:
            write_settings(self._store, self.settings)

    def apply(self, submission: OpenSession | CloseSession | SessionSettings, run: SlotRun, time_ms: int) -> None:
        """Open or close a session, or follow what the log says of all of them."""
        match submission:
            case OpenSession(key):
                self._open(key, run, time_ms)
            case CloseSession(number, key):
                if self._sessions.find(number, key) is not None:
                    self._sessions.close(number)
                run.tell(key, SessionGone(number))
            case SessionSettings():
                self._sessions.options = submission.over(self._sessions.options)
                self._are_settings_told = True

    def _open(self, key: bytes, run: SlotRun, time_ms: int) -> None:
        """A session's id is its place, so without a place there is none."""
        if not run.room:
            run.tell(key, SubmissionRefused(0, 0, "overloaded", "the slot has no room for another session; ask again"))
            return
        session = self._sessions.open(key, run.slot, run.offset, time_ms)
        run.tell(key, SessionOpened(key, session.number))
        run.offset += 1

    def _is_over(self, session: Session) -> bool:
        """Whether it is of the life before."""
        return session.number < self._first_number

    def entered(self, submission: Commands, run: SlotRun) -> Session | None:
        """The session that a submission is of; None if nothing comes of it, which is then told."""
        session = self._sessions.find(submission.session, submission.key)
        if session is None:
            run.tell(submission.key, SessionGone(submission.session))
            return None
        first, expected = submission.first_sequence, session.last_sequence + 1
        is_ahead = first > expected and not self._is_over(session)
        if is_ahead or run.offset + len(submission.payloads) > SLOT_COMMANDS_MAX or run.is_full:
            run.tell(session.key, SequenceGap(session.number, min(first, expected), submission.acknowledged_below))
            return None
        return session

    def answer_again(self, submission: Commands, session: Session, run: SlotRun) -> Iterator[None]:
        """Answer what ran before, piece by piece: there may be as many of them as commands."""
        first = submission.first_sequence
        repeated = min(session.last_sequence + 1 - first, len(submission.payloads))
        if repeated > 0:
            self.commands_repeated += repeated
            for replies, weight in session.replies(first, first + repeated - 1):
                yield
                run.tell(session.key, replies, weight)

    def admitted(self, submission: Commands, session: Session, run: SlotRun) -> list[bytes] | None:
        """What comes behind that; None if nothing may be run of it."""
        expected = session.last_sequence + 1
        repeated, acknowledged_below = expected - submission.first_sequence, submission.acknowledged_below
        payloads = submission.payloads[repeated:] if repeated > 0 else submission.payloads
        if self._is_over(session):
            if payloads:
                run.tell(session.key, SessionGone(session.number))
            return None
        session.forget_below(acknowledged_below if acknowledged_below < expected else expected)
        kept_max = self._sessions.options.replies_kept_max
        if session.kept_count + len(payloads) > kept_max or session.kept_bytes >= REPLIES_KEPT_BYTES_MAX:
            payloads = payloads[: max(0, session.room(kept_max))]
        return payloads

    def tell_gap(self, submission: Commands, session: Session, run: SlotRun) -> None:
        """From where on the client has to send again."""
        run.tell(session.key, SequenceGap(session.number, session.last_sequence + 1, submission.acknowledged_below))
