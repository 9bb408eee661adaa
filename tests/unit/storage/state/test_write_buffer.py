"""The write buffer merges unflushed changes with the stored rows in key order."""

from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from replog.storage.state import write_buffer
from replog.storage.state.write_buffer import EmptyRanges, Generation


class Key(bytes):
    """A key whose next ``failures`` comparisons raise ``RecursionError``."""

    failures = comparisons = 0

    def __lt__(self, other: bytes) -> bool:
        Key.comparisons += 1
        if Key.failures:
            Key.failures -= 1
            raise RecursionError
        return bytes.__lt__(self, other)


@pytest.mark.parametrize("old_count", [0, 5, 2000])
def test_keys_stay_sorted_after_an_error_during_sorting(old_count: int) -> None:
    """A command may catch a ``RecursionError`` raised during sorting, and the next scan must still see sorted keys."""
    generation = Generation()
    for is_new in (False, True):
        for number in range(4 if is_new else old_count):
            generation.pairs[Key(b"%04d" % (number * 2 + is_new))] = b""
        Key.failures = is_new
        for _ in range(2):
            try:
                keys = list(generation.between(b"", None, 9999, False)[0])
            except RecursionError:
                assert is_new
        assert keys == sorted(map(bytes, generation.pairs))


@pytest.mark.parametrize("seed", range(5))
def test_ranges_match_a_sorted_dict_across_merges_and_rollbacks(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(write_buffer, "_RUN_KEYS", 4)
    random, generation, model = Random(seed), Generation(), {}
    for step in range(200):
        changes = {random.randbytes(2): b"%d" % step for _ in range(random.choice((0, 1, 2, 12)))}
        generation.update(changes)
        model |= changes
        for _ in range(min(len(model), random.choice((0, 0, 0, 1, 9)))):
            assert generation.pop_newest() == model.popitem()[0]
        start, stop = random.randbytes(random.randrange(2)), random.choice((None, random.randbytes(1), *changes))
        count, is_reverse = random.choice((1, 8, 999)), random.random() < 0.5
        rows = sorted((row for row in model.items() if start <= row[0] < (stop or b"\xff" * 3)), reverse=is_reverse)
        found, bound = generation.between(start, stop, count, is_reverse)
        assert (list(found.items()), bound) == (rows[:count], rows[count - 1][0] if len(rows) >= count else None)


@pytest.mark.slow
def test_scans_between_writes_cost_nearly_linear_time() -> None:
    def comparisons(rounds: int) -> int:
        generation, Key.comparisons = Generation(), 0
        for first in range(0, 500 * rounds, 500):
            generation.update({Key(b"%c%06d" % (kind, first + n)): b"" for kind in b"ou" for n in range(500)})
            generation.between(b"u", None, 8, False)
        return Key.comparisons

    assert comparisons(100) < 20 * comparisons(10)


@pytest.mark.slow
@settings(max_examples=300, deadline=None)
@given(steps=st.lists(st.tuples(st.booleans(), st.integers(0, 30), st.integers(1, 9))))
def test_a_scan_skips_known_empty_ranges_but_no_rows(steps: list[tuple[bool, int, int]]) -> None:
    """A scan in either direction skips known empty ranges but never a row, however the ranges merge and split."""
    emptied, empty = EmptyRanges(), set[int]()
    for is_put, first, count in steps:
        if is_put:
            emptied.put(b"%02d" % first)
            empty.discard(first)
        else:
            emptied.add(b"%02d" % first, b"%02d" % (first + count))
            empty |= set(range(first, first + count))
    for number in range(45):
        start, _ = emptied.beyond(b"%02d" % number, None, is_reverse=False)
        assert start == b"%02d" % next(n for n in range(number, 99) if n not in empty)
        _, stop = emptied.beyond(b"", b"%02d" % (number + 1), is_reverse=True)
        last = next((n for n in range(number, -1, -1) if n not in empty), -1)
        assert (stop or b"").rstrip(b"\0") in {b"%02d" % (last + 1), b"%02d" % last}


def test_empty_ranges_are_cleared_when_inserts_fragment_them() -> None:
    """``EmptyRanges`` clears itself when inserts fragment it, so that it never costs more time than it saves."""
    emptied = EmptyRanges()
    emptied.add(b"", None)
    lengths = []
    for number in range(60_000):
        emptied.put(b"%05d" % (number * 7919 % 60_000))
        lengths.append(len(emptied.edges))
    assert max(lengths) <= 2_002
    assert lengths[-1] == 0
