"""The change feed offers watches only what it can deliver whole."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from replog.apply import change_feed
from replog.apply.change_feed import DIGEST_BYTES, FeedPage, Position
from replog.state_machine import Command, State

from .harness import Run


def put(state: State, command: Command) -> bytes:
    state.put(command.payload[:1], command.payload)
    return b""


def position(run: Run) -> Position:
    return Position(run.applier.applied_through, run.applier.digest[:DIGEST_BYTES])


@pytest.mark.parametrize("value_bytes", [2000, 4 * 2**20])
def test_the_history_starts_again_after_a_slot_that_is_too_large_for_a_frame(
    monkeypatch: pytest.MonkeyPatch, value_bytes: int
) -> None:
    """A watch from before that slot must take a snapshot, because the history would skip the slot's writes."""
    monkeypatch.setattr(change_feed, "SLOT_BYTES_MAX", 1000)
    run = Run(put)
    run(b"a")
    feed, before = run.applier.feed, position(run)
    feed.retain(2**20, before.slot, is_inside_slot=False)
    run(b"b" * value_bytes)
    after = position(run)
    run(b"c")
    assert feed.changes(before, run.applier.applied_through, [b""]) is None
    changes = feed.changes(after, run.applier.applied_through, [b""])
    assert changes is not None
    assert (changes.by_prefix, changes.position) == ({0: [(b"c", b"c")]}, position(run))


def test_no_snapshot_is_opened_while_the_store_cannot_provide_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """The watch asks again under the same number, and then gets the rows."""
    run = Run(put)
    run(b"a")
    feed, slot = run.applier.feed, run.applier.applied_through
    with monkeypatch.context() as patch:
        patch.setattr(run.store, "open_range", lambda _start, _stop: None)
        assert not feed.open_snapshot(1, b"", slot)
    assert feed.open_snapshot(1, b"", slot)
    assert feed.next_page(1, 2**20) == FeedPage(position(run), [(b"a", b"a")], is_last=True)


KEYS = st.lists(st.sampled_from(b"\0ab\xff"), max_size=4).map(bytes)


@pytest.mark.slow
@given(st.lists(KEYS), st.sets(KEYS).map(sorted))
def test_each_prefix_gets_exactly_its_writes_in_log_order(keys: list[bytes], prefixes: list[bytes]) -> None:
    writes = [(key, b"%d" % number) for number, key in enumerate(keys)]
    expected = [[write for write in writes if write[0].startswith(prefix)] for prefix in prefixes]
    assert change_feed._select(writes, prefixes) == {at: own for at, own in enumerate(expected) if own}
