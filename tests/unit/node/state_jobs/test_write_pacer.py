"""The pace during one flush, after an earlier flush of a full buffer took 10 s."""

import pytest

from replog.node.state_jobs.write_pacer import WritePacer


@pytest.fixture
def pacer() -> WritePacer:
    pacer = WritePacer()
    pacer.on_frozen(1.0, -10.0)
    pacer.on_flushed(0.0)
    pacer.on_frozen(1.0, 0.0)
    pacer.resume_at_s(0.0, 0.0)
    return pacer


def test_a_short_burst_does_not_wait(pacer: WritePacer) -> None:
    assert pacer.resume_at_s(0.2, 0.0) <= 0.0
    assert not pacer.has_paced


@pytest.mark.parametrize("took_s", [10.0, 15.0])
def test_the_buffer_outlasts_the_flush_and_is_mostly_used(pacer: WritePacer, took_s: float) -> None:
    now_s = size = 0.0
    while now_s < took_s and (size := size + 0.001) < 0.999:
        now_s = max(now_s, pacer.resume_at_s(size, now_s))
    assert 0.7 < size < 0.99


def test_one_large_slot_does_not_stop_the_other_writers(pacer: WritePacer) -> None:
    assert pacer.resume_at_s(0.8, 0.0) <= 0.0


def test_a_follower_owes_no_wait_once_it_leads(pacer: WritePacer) -> None:
    pacer.resume_at_s(0.8, 1.0)
    assert pacer.resume_at_s(0.9, 1.0) > 1.0
    pacer.forgive(1.0)
    assert pacer.resume_at_s(0.9, 1.0) == 1.0


@pytest.mark.parametrize(("flushed", "is_paced"), [(0.0, False), (0.06, False), (0.1, True)])
def test_a_flush_of_a_nearly_empty_buffer_paces_nobody(pacer: WritePacer, flushed: float, is_paced: bool) -> None:
    pacer.on_flushed(10.0)
    pacer.on_frozen(flushed, 10.0)
    assert any(pacer.resume_at_s(percent / 100, 10.0) > 10.0 for percent in range(99)) == is_paced
    assert pacer.slow_from_s == 10.0, "the node must still report its slow disk"
