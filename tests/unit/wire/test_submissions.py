"""Submissions are validated identically everywhere, raise one error type, and never reveal the session secret."""

import sys
from collections.abc import Callable

import msgspec
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from rich.pretty import pretty_repr

from replog.apply.limits import NUMBER_MAX, SUBMISSION_COMMANDS_MAX
from replog.apply.outcomes import SubmissionRefused
from replog.apply.submission_format import (
    Commands,
    MalformedSubmission,
    OpenSession,
    SessionSettings,
    Submission,
    decode_submission,
    session_key,
)
from replog.paxos.values import Batch, MalformedValue, decode_membership, decode_value, encode_value
from replog.wire.client_messages import Submit, admit

from .samples import SUBMISSIONS

KEY = bytes(16)
DEEP = b"\x91" * 100_000 + b"\xc0"
GOOD = [msgspec.msgpack.encode(submission) for submission in SUBMISSIONS]


def verdict(data: bytes) -> Submission | None:
    """Decode a submission, or return None if it is malformed."""
    try:
        return decode_submission(data)
    except MalformedSubmission:
        return None


def at_depth(depth: int, work: Callable[[], object]) -> object:
    """Call ``work`` with ``depth`` additional frames on the stack."""
    return work() if depth <= 0 else at_depth(depth - 1, work)


def stack_left() -> int:
    """Return the number of stack frames left before the recursion limit, less a margin for the work itself."""
    frame, used = sys._getframe(), 0
    while frame.f_back is not None:
        frame, used = frame.f_back, used + 1
    return sys.getrecursionlimit() - used - 20


def longer(data: bytes, extra: bytes) -> bytes:
    """Append the field ``extra`` to an encoded msgpack array."""
    return bytes([data[0] + 1]) + data[1:] + extra


POISON = {
    "a deep field more": longer(GOOD[0], DEEP),
    "a deep field more of an opening": longer(GOOD[1], DEEP),
    "a field more": longer(GOOD[0], b"\xc0"),
    "a field less": b"\x95" + GOOD[0][1:-18],
    "deep payloads": b"\x96\x00\x01\x01\x01" + DEEP + GOOD[0][-18:],
    "deep in an unknown kind": b"\x92\x09" + DEEP,
    "a long array of nothing": b"\x96\x00\x01\x01\x01\xdd\xff\xff\xff\xff",
    "many payloads announced": b"\x96\x00\x01\x01\x01\xdd\x00\x00\xff\xff",
    "more behind it": GOOD[1] + b"\xc0",
    "text for bytes": msgspec.msgpack.encode([0, 1, 1, 1, ["text"], KEY]),
    "text that is none": b"\x96\x00\x01\x01\x01\x91\xa2\xff\xff" + GOOD[0][-18:],
    "no payloads": msgspec.msgpack.encode([0, 1, 1, 1, [], KEY]),
    "too many payloads": msgspec.msgpack.encode([0, 1, 1, 1, [b""] * (SUBMISSION_COMMANDS_MAX + 1), KEY]),
    "number 0": msgspec.msgpack.encode([0, 1, 0, 1, [b"a"], KEY]),
    "a number too high": msgspec.msgpack.encode([0, 1, NUMBER_MAX + 1, 1, [b"a"], KEY]),
    "a session too high": msgspec.msgpack.encode([0, 2**64 - 1, 1, 1, [b"a"], KEY]),
    "a session below 0": msgspec.msgpack.encode([0, -1, 1, 1, [b"a"], KEY]),
    "acknowledged too high": msgspec.msgpack.encode([0, 1, 1, 2**63, [b"a"], KEY]),
    "a short key": msgspec.msgpack.encode([0, 1, 1, 1, [b"a"], KEY[1:]]),
    "a key of 900 kB": msgspec.msgpack.encode([1, bytes(900_000)]),
    "nothing": b"",
}


@pytest.mark.parametrize("name", POISON)
def test_a_malformed_submission_is_rejected_at_any_stack_depth(name: str) -> None:
    """Whether a submission is malformed depends only on its bytes, and not on the remaining stack depth."""
    for depth in (0, stack_left() // 2, stack_left()):
        assert at_depth(depth, lambda: verdict(POISON[name])) is None


@pytest.mark.parametrize("number", range(len(GOOD)))
def test_a_valid_submission_decodes_at_any_stack_depth(number: int) -> None:
    """A valid submission decodes even when the stack is nearly exhausted."""
    for depth in (0, stack_left()):
        assert at_depth(depth, lambda: verdict(GOOD[number])) == SUBMISSIONS[number]


@pytest.mark.slow
@given(st.binary(max_size=60), st.sampled_from([b"", *(good[:2] for good in GOOD)]))
@example(b"\x01" + DEEP, b"\x96\x00")
def test_decoding_any_bytes_raises_only_malformed_submission(data: bytes, start: bytes) -> None:
    """Decoding raises no exception other than ``MalformedSubmission``."""
    found = verdict(start + data)
    assert found is None or isinstance(found, Submission)


@pytest.mark.slow
@given(st.sampled_from(GOOD), st.data())
@settings(max_examples=300)
def test_a_mutated_submission_decodes_the_same_near_the_recursion_limit(good: bytes, data: st.DataObject) -> None:
    """A submission with one byte removed or replaced decodes the same way near the recursion limit."""
    position = data.draw(st.integers(0, len(good) - 1))
    bent = good[:position] + data.draw(st.binary(max_size=4) | st.just(DEEP)) + good[position + 1 :]
    assert at_depth(stack_left(), lambda: verdict(bent)) == verdict(bent)


@pytest.mark.slow
@given(st.integers(0, NUMBER_MAX), st.integers(1, NUMBER_MAX), st.integers(0, NUMBER_MAX), st.binary(max_size=9))
def test_a_submission_with_numbers_in_range_round_trips(
    session: int, first: int, acknowledged: int, payload: bytes
) -> None:
    """Every ``Commands`` submission with numbers in range survives a round trip."""
    submission = Commands(session, first, acknowledged, [payload], KEY)
    assert decode_submission(msgspec.msgpack.encode(submission)) == submission


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\x92\x00" + DEEP,
        b"\x94\x01\x00\x90" + DEEP,
        b"\x94\x02\x00\x91\x01\x90",
        b"\x95\x02\x01\x91\x01\x90" + DEEP,
    ],
)
def test_a_malformed_value_is_rejected_at_any_stack_depth(data: bytes) -> None:
    """A malformed slot value is rejected at any stack depth, and ``decode_membership`` finds no membership in it."""

    def is_malformed() -> bool:
        with pytest.raises(MalformedValue):
            decode_value(data)
        return decode_membership(data) is None

    assert is_malformed()
    assert at_depth(stack_left() - 40, is_malformed)


def test_a_batch_with_an_out_of_range_timestamp_is_malformed() -> None:
    """Log time is limited to a range, so that values derived from it cannot overflow."""
    for time_ms in (-1, 2**63):
        with pytest.raises(MalformedValue):
            decode_value(encode_value(Batch(time_ms, [])))


# --- admission ---


def test_admission_requires_the_session_secret() -> None:
    """Admission needs the session secret. The session key is not enough, because it is visible in the log."""
    secret = b"s" * 16
    data = msgspec.msgpack.encode(OpenSession(session_key(secret)))
    assert admit(Submit(0, data, secret)) == OpenSession(session_key(secret))
    for stranger in (b"", b"t" * 16, session_key(secret)):
        refused = admit(Submit(7, data, stranger))
        assert isinstance(refused, SubmissionRefused)
        assert (refused.session, refused.code) == (7, "not_yours")
    refused = admit(Submit(7, b"\xc1", secret))
    assert isinstance(refused, SubmissionRefused)
    assert refused.code == "malformed"


def test_a_client_cannot_submit_session_settings() -> None:
    """A client cannot submit ``SessionSettings``, even with its own key, because that could end all other sessions."""
    secret = b"s" * 16
    for name in ("", "client/shop"):
        told = SessionSettings(1, 1, 1, session_key(secret, name))
        refused = admit(Submit(0, msgspec.msgpack.encode(told), secret), name)
        assert isinstance(refused, SubmissionRefused)
        assert refused.code == "not_yours"


def test_a_secret_is_never_printed() -> None:
    """The secret appears neither in ``repr``, nor in rich's output, nor in a refusal."""
    secret = b"sixteen secrets!"
    message = Submit(7, GOOD[0], secret)
    for text in (repr(message), str(message), f"{[message]!r}", pretty_repr(message), repr(admit(message))):
        assert "secrets" not in text
