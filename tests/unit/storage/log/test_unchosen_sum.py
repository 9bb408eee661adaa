"""The incrementally maintained sum of unchosen slots equals the sum over a plain table."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from replog.paxos.ballot import Slot
from replog.storage.log.lmdb_store import UnchosenSum

slots = st.integers(1, 8).map(Slot)
checksums = st.integers(0, 2**32 - 1)
stores = st.dictionaries(slots, checksums, max_size=4).map(lambda some: dict(sorted(some.items())))


@pytest.mark.slow
@given(st.lists(st.tuples(stores, slots | st.none())))
def test_the_unchosen_count_and_sum_match_the_model(
    steps: list[tuple[dict[Slot, int], Slot | None]],
) -> None:
    """The count and sum match the model when slots are stored in any batches, overwritten, and released."""
    unchosen = UnchosenSum()
    model: dict[Slot, int] = {}
    for stored, through in steps:
        unchosen.store(list(stored), list(stored.values()))
        model |= stored
        if through is not None:
            unchosen.release(through)
            model = {slot: checksum for slot, checksum in model.items() if slot > through}
        assert (unchosen.count, unchosen.sum) == (len(model), sum(model.values()))
