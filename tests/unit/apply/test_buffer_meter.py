"""After a flush has begun, the meter measures the new write buffer as early as it measured the first one."""

from types import SimpleNamespace

from replog.apply.buffer_meter import BufferMeter
from replog.storage.state.write_buffer import buffer_bytes_max

LIMIT = buffer_bytes_max(0)


def after_a_large_flush(written_bytes, stored_bytes):
    """Return a meter whose earlier buffer was full, and had a higher limit because of its many keys."""
    earlier_bytes = buffer_bytes_max(1_000_000)
    assert earlier_bytes > LIMIT
    store = SimpleNamespace(unflushed_keys=1_000_000, measure_unflushed=lambda: earlier_bytes)
    loop = SimpleNamespace(unflushed_bytes=earlier_bytes)
    meter = BufferMeter(store, loop, has_new_slots=lambda: True)
    meter.on_slot_ended()
    assert meter.is_full
    meter.on_flush_begun()
    store.unflushed_keys = 1
    store.measure_unflushed = lambda: stored_bytes
    loop.unflushed_bytes += written_bytes
    return meter


def test_a_rewritten_key_counts_once_in_the_share():
    assert after_a_large_flush(written_bytes=LIMIT // 2, stored_bytes=100).share() < 0.01


def test_the_limit_of_the_earlier_buffer_does_not_apply():
    meter = after_a_large_flush(written_bytes=LIMIT, stored_bytes=LIMIT)
    meter.on_slot_ended()
    assert meter.is_full
