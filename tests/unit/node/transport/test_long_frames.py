"""Frames that arrive slowly."""

import socket

import pytest
import trio
import trio.testing

from replog.net.link import Frames, Link
from replog.node.transport.readers import read_frames
from replog.wire.codec import Kind, encode_frame
from tests.unit.net.test_reactor import link_and_socket
from tests.unit.paxos.build import accept, ballot

FRAME = encode_frame(Kind.PEER, [accept(1, ballot(1), bytes(4000))])
PATIENCE_S = 10.0


async def _receive(pauses_s: list[float], told: list[float]) -> int:
    """Send a frame in parts, each after its pause, and return the number of frames received."""
    near, far = socket.socketpair()
    link = Link(near, frozenset({Kind.PEER}))
    size = len(FRAME) // len(pauses_s) + 1

    async def send() -> None:
        for number, pause_s in enumerate(pauses_s):
            await trio.sleep(pause_s)
            far.send(FRAME[number * size : (number + 1) * size])

    received: list[Frames] = []

    def on_frames(frames: Frames) -> None:
        received.append(frames)
        link.pause()

    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(send)
            await read_frames(link, on_frames, PATIENCE_S, lambda: told.append(trio.current_time()))
        return len(received[0])
    finally:
        link.close()
        far.close()


def run(pauses_s: list[float], told: list[float]) -> int:
    return trio.run(_receive, pauses_s, told, clock=trio.testing.MockClock(autojump_threshold=0.02))


@pytest.mark.slow
def test_a_slow_peer_frame_does_not_time_out_while_it_makes_progress() -> None:
    """The timeout limits the pauses within a frame and not its total time, which can be long on a slow link.

    The reader reports progress while the frame arrives.
    """
    told: list[float] = []
    assert run([6.0] * 5, told) == 1
    assert len(told) == 3  # every part but the first and the last


@pytest.mark.slow
def test_a_fast_frame_causes_no_progress_reports() -> None:
    """A frame that arrives quickly causes no progress reports, so they cost nothing on a fast network."""
    told: list[float] = []
    assert run([0.001] * 20, told) == 1
    assert told == []


def test_a_stalled_frame_times_out() -> None:
    """A pause within a frame that exceeds the timeout raises ``trio.TooSlowError``."""
    with pytest.raises(BaseExceptionGroup) as found:
        run([1.0, 11.0], [])
    assert found.group_contains(trio.TooSlowError)


def test_idle_time_between_frames_is_not_limited() -> None:
    async def test() -> None:
        async with link_and_socket() as (link, far), trio.open_nursery() as nursery:
            received: list[Frames] = []
            nursery.start_soon(read_frames, link, received.append, PATIENCE_S)
            for part in (FRAME[:100], FRAME[100:]):
                far.send(part)
                await trio.sleep(1.0)
            await trio.sleep(10 * PATIENCE_S)
            assert len(received) == 1
            nursery.cancel_scope.cancel()

    trio.run(test, clock=trio.testing.MockClock(autojump_threshold=0.02))
