"""An ``Overlay`` reads like a store with all its batches, whenever the store below takes the earlier ones."""

import random
from collections import deque

import pytest

from replog.apply.ahead.overlay import Overlay
from replog.apply.execution.state_access import Reader
from replog.storage.state.lmdb_store import LmdbStateStore
from replog.storage.state.write_buffer import scan_by_windows

KEYS = [b"%c%02d" % (letter, number) for letter in b"ab" for number in range(40)]


@pytest.mark.parametrize("seed", range(10))
def test_an_overlay_agrees_with_a_dict(seed, tmp_path):
    draw = random.Random(seed)
    store = LmdbStateStore.open(tmp_path / "state")
    overlay, model, unchosen, stored_through = Overlay(store), {}, deque(), 0
    chosen = {}
    for slot in range(1, 60):
        overlay.begin_batch(slot, stored_through)
        batch = {}
        for _ in range(draw.randrange(6)):
            first = draw.randrange(len(KEYS))
            value = draw.choice((None, b"%d" % slot))
            changes = dict.fromkeys(KEYS[first : first + draw.choice((1, 30))], value)
            overlay.write(changes)
            overlay.write_records(changes)
            batch |= changes
            model |= changes
            while unchosen and draw.random() < 0.3:
                stored_through, oldest = unchosen.popleft()
                chosen |= oldest
                store.write(oldest)
                store.write_records(oldest)
            if draw.random() < 0.03 and store.begin_flush(stored_through):
                store.flush()
                store.end_flush()
            rows = sorted(row for row in model.items() if row[1] is not None)
            start, prefix = draw.choice((b"", *KEYS)), draw.choice((b"a", b"b"))
            assert list(scan_by_windows(overlay.window, start, None, is_reverse=False)) == [
                row for row in rows if row[0] >= start
            ]
            assert list(scan_by_windows(overlay.window, b"", None, is_reverse=True)) == rows[::-1]
            assert Reader(overlay).count(b"") == len(rows)
            assert list(store.scan(b"", None)) == sorted(row for row in chosen.items() if row[1] is not None)
            assert list(overlay.scan_records(prefix, start)) == [
                row for row in rows if row[0] >= start and row[0].startswith(prefix)
            ]
            assert overlay.get_all(KEYS) == list(map(overlay.get_record, KEYS)) == list(map(model.get, KEYS))
        unchosen.append((slot, batch))
    store.close()
