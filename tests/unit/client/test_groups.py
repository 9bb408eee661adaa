"""How the client batches concurrent calls into submissions and frames."""

import trio
import trio.testing

import replog
from replog.client.io_loop import GROUP_CALLS, in_frames
from replog.wire.client_messages import ClientMessage, Query
from replog.wire.codec import HEADER_BYTES, Kind, decode_payload, encode_frame

from .scripted_nodes import leads, scripted_nodes


async def test_many_concurrent_calls_are_split_into_batches() -> None:
    count = 3 * GROUP_CALLS
    async with scripted_nodes(leads) as (node,), replog.connect([node.address]) as client:
        await client.submit_many([b"a", b"b"])  # Opens the session.
        async with trio.open_nursery() as callers:
            for number in range(count):
                callers.start_soon(client.submit, b"%d" % number)
        sizes = [len(commands.payloads) for commands in node.commands[1:]]
        assert sum(sizes) == count
        assert sizes[:3] == [GROUP_CALLS] * 3


async def test_a_few_concurrent_calls_are_sent_in_one_batch() -> None:
    async with scripted_nodes(leads) as (node,), replog.connect([node.address]) as client:
        await client.submit_many([b"first", b"second"])
        async with trio.open_nursery() as callers:
            for number in range(9):
                callers.start_soon(client.submit, b"%d" % number)
        assert [len(commands.payloads) for commands in node.commands[1:]] == [9]


def test_frames_stay_within_the_read_count_limit() -> None:
    """Frames are limited by the number of reads, however small the reads are.

    A node closes the connection on a frame with too many reads, and the client would resend that frame forever.
    """
    messages: list[ClientMessage] = [Query(1 + 30_000 * number, True, [b"x"] * 30_000) for number in range(7)]
    frames = list(in_frames(messages, 2**20))
    assert [len(frame) for frame in frames] == [2, 2, 2, 1]
    sent = [encode_frame(Kind.CLIENT, frame)[HEADER_BYTES:] for frame in frames]
    assert [message for payload in sent for message in decode_payload(Kind.CLIENT, payload, list)] == messages
