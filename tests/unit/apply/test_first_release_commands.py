"""Commands of a migrated log run by the first release's rules, but a node's own failure still stops the node."""

from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from replog.apply.old_slots.first_release_submissions import decode_logged_submission
from replog.apply.outcomes import Replies
from replog.apply.submission_format import NULL_KEY, CloseSession, Commands, MalformedSubmission
from replog.errors import StorageError
from replog.paxos.ballot import BEFORE_LOG, Slot
from replog.paxos.values import Batch, encode_value
from replog.state_machine import KEY_BYTES_MAX
from replog.storage.state.interface import FIRST_RELEASE_KEY, REPLAYING

from .harness import BadSectorStore, Run

LONG_KEY = bytes(KEY_BYTES_MAX + 1)


def replayed(act: Callable[[Any], Any]) -> tuple[Run, list[bytes]]:
    """Replay one old command that writes a row and returns the result of ``act``. Return the error texts too."""

    def apply(state: Any, _command: object) -> Any:
        state.put(b"row", b"1")
        return act(state)

    store = BadSectorStore()
    store.put_record(FIRST_RELEASE_KEY, REPLAYING)
    run = Run(apply, store)
    run.open()
    told = run.slot(msgspec.msgpack.encode((0, run.session, 1, 0, [b"old"])))
    return run, [text for message in told if isinstance(message, Replies) for text in message.replies]


def rows(run: Run) -> list[tuple[bytes, bytes]]:
    return list(run.store.scan(b"", None))


@pytest.mark.parametrize("key", [b"", LONG_KEY], ids=["empty", "long"])
def test_an_invalid_key_is_absent_and_can_be_deleted(key: bytes) -> None:
    run, errors = replayed(lambda state: state.delete(key) or state.get(key, b""))
    assert (errors, rows(run)) == ([], [(b"row", b"1")])


@pytest.mark.parametrize(
    ("act", "kind"),
    [(lambda state: state.put(LONG_KEY, b"") or b"", b"ValueError"), (lambda _state: "text", b"TypeError")],
    ids=["a write to an invalid key", "a reply that is not bytes"],
)
def test_an_old_command_that_fails_writes_nothing(act: Callable[[Any], Any], kind: bytes) -> None:
    run, errors = replayed(act)
    assert ([text.partition(b":")[0] for text in errors], rows(run)) == ([kind], [])


def read_and_ignore_errors(state: Any) -> bytes:
    try:
        return bytes(state.get(b"unreadable", b""))
    except StorageError:
        return b""


@pytest.mark.parametrize("act", [lambda state: state.get(b"unreadable", b""), read_and_ignore_errors])
def test_a_disk_error_stops_the_replay_even_if_the_command_catches_it(act: Callable[[Any], Any]) -> None:
    with pytest.raises(StorageError, match="the disk failed"):
        replayed(act)


def test_the_switch_to_the_current_digest_can_be_interrupted_between_rows() -> None:
    """The switch hashes the whole state, during which the node must go on answering heartbeats."""
    whole, interrupted = (
        replayed(lambda state: [state.put(b"%d" % number, b"") for number in range(100)] and b"")[0].applier
        for _ in range(2)
    )
    slot, switch = Slot(whole.applied_through + 1), encode_value(Batch(1, [whole.settings_to_propose()]))
    whole.apply(slot, switch)
    interrupted.begin(slot, switch)
    interruptions = 0
    while interrupted.run(lambda: True) is None:
        interruptions += 1
    assert interruptions > 50
    assert interrupted.digest == whole.digest != b""


def test_replicas_have_no_digest_to_compare_until_the_switch() -> None:
    run, _ = replayed(lambda _state: b"")
    applier = run.applier
    assert applier.summary().checkpoint == (BEFORE_LOG, b"")
    run.slot(applier.settings_to_propose())
    assert applier.summary().checkpoint == (applier.applied_through, applier.digest)


def test_a_reader_of_the_log_decodes_old_submissions_and_refuses_unknown_ones() -> None:
    encode = msgspec.msgpack.encode
    assert decode_logged_submission(encode((0, 7, 1, 0, [b"old"]))) == Commands(7, 1, 0, [b"old"], NULL_KEY)
    assert decode_logged_submission(encode((2, 7))) == CloseSession(7, NULL_KEY)
    with pytest.raises(MalformedSubmission):
        decode_logged_submission(encode((2, "seven")))
