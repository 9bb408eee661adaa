"""The submission layout of the first release (log format 3), which a migrated log still holds.

That release had no session keys. Its commands and its request to close a session have one field fewer than today's,
so the first two bytes tell the layouts apart. Its request to open a session has today's layout.
"""

from typing import Annotated, Final

import msgspec

from replog.apply.submission_format import (
    NULL_KEY,
    CloseSession,
    Commands,
    LoggedSubmission,
    MalformedSubmission,
    decode_submission,
)


class _Commands(msgspec.Struct, array_like=True, tag=0):
    session: int
    first_sequence: Annotated[int, msgspec.Meta(ge=1)]
    acknowledged_below: int
    payloads: Annotated[list[bytes], msgspec.Meta(min_length=1)]


class _CloseSession(msgspec.Struct, array_like=True, tag=2):
    session: int


_STARTS: Final = frozenset({b"\x95\x00", b"\x92\x02"})
_decoder: msgspec.msgpack.Decoder[_Commands | _CloseSession] = msgspec.msgpack.Decoder(_Commands | _CloseSession)


def decode_first_release(data: bytes) -> Commands | CloseSession | None:
    """Decode a submission of the first release into today's type, with ``NULL_KEY``; None if it is not one."""
    if data[:2] not in _STARTS:
        return None
    try:
        old = _decoder.decode(data)
    except msgspec.DecodeError, UnicodeDecodeError:
        return None
    if isinstance(old, _CloseSession):
        return CloseSession(old.session, NULL_KEY)
    return Commands(old.session, old.first_sequence, old.acknowledged_below, old.payloads, NULL_KEY)


def decode_logged_submission(data: bytes) -> LoggedSubmission:
    """Decode a submission of any release, for a reader of the log.

    Raises:
        MalformedSubmission: No release wrote such a submission.
    """
    try:
        return decode_submission(data)
    except MalformedSubmission:
        old = decode_first_release(data)
        if old is None:
            raise
        return old
