"""Which inputs change the running digest, and which do not."""

import msgspec
import pytest
import xxhash

from replog.apply.digest import DIGEST_VERSION, RunningDigest
from replog.apply.outcomes import Replies, SequenceGap, SessionGone, SessionOpened, SubmissionRefused
from replog.paxos.ballot import Slot

KEY = b"k" * 16
REPLIES = Replies(1, 5, Slot(7), 3, [b"a", b"text of an error"], [1])


def test_the_digest_layout_matches_the_golden_bytes() -> None:
    """This is a golden test: any change to these bytes requires raising ``DIGEST_VERSION``."""
    digest = RunningDigest(b"before")
    digest.writes += [(b"k", b"v"), (b"gone", None)]
    digest.add_outcome(KEY, REPLIES)
    digest.add_outcome(KEY, SessionOpened(KEY, 9))
    digest.add_outcome(KEY, SessionGone(9))
    digest.add_outcome(KEY, SequenceGap(9, 4, 2))
    digest.add_outcome(KEY, SubmissionRefused(0, 0, "overloaded", "a sentence"))
    told = [(0, 1, 5, 3, [b"a", b""], [1]), (1, KEY, 9), (2, 9), (3, 9, 4), (4,)]
    layout = (DIGEST_VERSION, 7, [(b"k", b"v"), (b"gone", None)], told)
    assert digest.close(Slot(7)) == xxhash.xxh3_128_digest(b"before" + msgspec.msgpack.encode(layout))
    assert digest.value.hex() == "fc5cbb285604cbf7bdfaec600f8f59b8"


@pytest.mark.parametrize(
    "other",
    [
        Replies(2, 5, Slot(7), 3, [b"a", b"b"], [1]),
        Replies(1, 6, Slot(7), 3, [b"a", b"b"], [1]),
        Replies(1, 5, Slot(7), 4, [b"a", b"b"], [1]),
        Replies(1, 5, Slot(7), 3, [b"c", b"b"], [1]),
        Replies(1, 5, Slot(7), 3, [b"a", b""], []),
    ],
)
def test_the_digest_covers_every_part_of_a_reply_except_error_text(other: Replies) -> None:
    """The digest covers every part of a reply except an error's text, which can vary with addresses and libraries."""
    digests = [RunningDigest(b"") for _ in range(3)]
    digests[0].add_outcome(KEY, REPLIES)
    digests[1].add_outcome(KEY, msgspec.structs.replace(REPLIES, replies=[b"a", b"another text"]))
    digests[2].add_outcome(KEY, other)
    same, again, differs = (digest.close(Slot(7)) for digest in digests)
    assert same == again != differs
    assert REPLIES.replies == [b"a", b"text of an error"]


def test_fold_hashes_and_frees_pending_writes() -> None:
    """``fold`` hashes the pending writes and frees them, because a slot may write more than fits in memory."""
    folded, other = RunningDigest(b"before"), RunningDigest(b"before")
    for digest, value in ((folded, b"v"), (other, b"w")):
        digest.writes += [(b"k", value)]
        written = msgspec.msgpack.encode((DIGEST_VERSION, [(b"k", value)]))
        assert digest.fold() == len(written)
        assert (digest.writes, digest.value) == ([], b"before")
    assert folded.close(Slot(7)) != other.close(Slot(7))


def test_an_empty_slot_changes_the_digest() -> None:
    """An empty slot changes the digest, so a replica that skipped one differs from then on."""
    one, other = RunningDigest(b""), RunningDigest(b"")
    one.close(Slot(1))
    assert one.close(Slot(2)) != other.close(Slot(2))
