"""The window of bulk transfers, against a model of a link with a delay, a bandwidth and a queue."""

import random

import anyio
import pytest
import trio

from replog.client.window import Window
from replog.wire.flow_control import BULK_BYTES_MAX

PIECE = 2**18


class Path:
    def __init__(self, round_trip_s, mbit):
        self.round_trip_s, self.piece_s = round_trip_s, PIECE * 8e-6 / mbit
        self.free_at_s = self.in_flight = self.most = self.longest_s = 0

    async def fetch(self, item):
        self.in_flight += 1
        self.free_at_s = max(self.free_at_s, trio.current_time()) + self.piece_s
        self.most = max(self.most, self.in_flight)
        self.longest_s = max(self.longest_s, self.free_at_s - trio.current_time())
        await trio.sleep_until(self.free_at_s + self.round_trip_s)
        self.in_flight -= 1
        return item

    async def transfer(self, count):
        window, taken = Window(PIECE), []
        await window.measure(anyio.sleep(self.round_trip_s))
        await window.run(self.fetch, range(count), taken.append)
        assert taken == list(range(count))
        return window


@pytest.mark.parametrize(("round_trip_s", "mbit"), [(0, 1e9), (0.001, 10_000), (0.02, 10), (0.15, 1), (0.6, 0.3)])
async def test_a_near_or_slow_link_gets_one_piece_at_a_time(autojump_clock, round_trip_s, mbit):
    await (path := Path(round_trip_s, mbit)).transfer(20)
    assert path.most == 1


@pytest.mark.parametrize(("round_trip_s", "mbit"), [(0.02, 1000), (0.07, 50), (0.15, 200), (0.3, 20), (0.3, 100)])
async def test_a_far_link_is_kept_full_with_a_short_queue(autojump_clock, round_trip_s, mbit):
    window = await (path := Path(round_trip_s, mbit)).transfer(100)
    assert trio.current_time() <= 100 * path.piece_s + 6 * round_trip_s
    assert path.longest_s <= 3 * round_trip_s
    assert (window.width - 1) * path.piece_s <= 3 * round_trip_s


async def test_the_window_is_bounded_in_bytes_and_shrinks_with_the_link(autojump_clock):
    window = await (path := Path(0.2, 100_000)).transfer(100)
    assert path.most * PIECE == BULK_BYTES_MAX
    await window.run(Path(0.2, 2).fetch, range(40), int)
    assert window.width == 1


async def test_without_a_round_trip_slow_pieces_still_go_one_at_a_time(autojump_clock):
    await Window(PIECE).run((path := Path(0.01, 0.5)).fetch, range(9), int)
    assert path.most == 1


@pytest.mark.parametrize("backend", ["trio", "asyncio"])
@pytest.mark.parametrize("seed", range(5))
def test_results_and_the_first_error_come_in_order(backend, seed):
    rng, taken, running, window = random.Random(seed), [], set(), Window(PIECE)
    failing = rng.sample(range(30), 4)
    window.on_answered = lambda *_: setattr(window, "width", rng.randint(1, 9))

    async def call(item):
        running.add(item)
        try:
            for _ in range(rng.randrange(20)):
                await anyio.lowlevel.checkpoint()
            if item in failing:
                raise KeyError(item)
            return item
        finally:
            running.remove(item)

    with pytest.raises(KeyError) as raised:
        anyio.run(window.run, call, range(30), taken.append, backend=backend)
    assert [*taken, *raised.value.args] == list(range(min(failing) + 1))
    assert not running


def test_a_burst_that_is_slightly_late_does_not_close_the_window():
    (window := Window(PIECE, 0.15)).width = 8
    for pieces in range(1, window.width + 1):
        window.on_answered(pieces, 0.5)
    assert window.width == 7


@pytest.mark.parametrize(("took_s", "width"), [(1, 8), (3, 1)])
def test_small_pieces_keep_their_first_window_unless_the_link_is_very_slow(took_s, width):
    (window := Window(PIECE, 0.15)).widen_for(PIECE // 16)
    window.on_answered(8, took_s)
    assert window.width == width
