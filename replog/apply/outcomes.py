"""The possible outcomes of a submission. Each is sent to the client unchanged, as a wire message."""

import msgspec

from replog.paxos.ballot import Slot


class Replies(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=40):
    """Replies to consecutive commands of one session that were applied in one slot.

    Attributes:
        slot, first_offset: The log position of the command ``first_sequence``. The other commands follow it.
        failed: The indexes in ``replies`` of commands that raised in ``apply``. Their reply is the error text, which
            may differ between replicas and is meant only for people.
    """

    session: int
    first_sequence: int
    slot: Slot
    first_offset: int
    replies: list[bytes]
    failed: list[int] = []


class SessionOpened(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=41):
    key: bytes
    session: int


class SessionGone(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=42):
    """No session has this id and key: it expired, was closed or never existed. None of its commands will run."""

    session: int


class SequenceGap(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=43):
    """The commands from sequence number ``expected`` on did not run, and the client must resend them.

    The submission skipped that number, or the session has too many unacknowledged replies, or the slot was full.
    ``acknowledged_below`` is copied from the submission, so that the client can ignore a gap reported for a submission
    older than its last resend.
    """

    session: int
    expected: int
    acknowledged_below: int


class SubmissionRefused(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=44):
    """A submission was refused and will not run.

    Attributes:
        session: The session id from the Submit.
        first_sequence: The submission's first sequence number, or 0 if it has none.
        code: ``overloaded``, ``too_large`` or ``storage_full``; or ``malformed``, ``not_yours`` or ``not_allowed``,
            which every node would also return.
        reason: A human-readable sentence.
    """

    session: int
    first_sequence: int
    code: str
    reason: str
