"""An embedding program's linearizable reads at twice the capacity of a modelled node, in virtual time."""

from collections import deque
from types import SimpleNamespace
from unittest import mock

import pytest
import trio

from replog.client.core.reads import Read
from replog.client.waiters import TrioLoop
from replog.embedding.local_reads import LocalReads
from replog.wire.client_messages import Query, QueryAnswers
from replog.wire.codec import Kind, encode_frame

CAPACITY_PER_S = 25


@pytest.mark.parametrize("cancel_s", [60, pytest.param(0.8, marks=pytest.mark.slow)])
async def test_the_node_stays_busy_with_reads_that_are_still_awaited(autojump_clock, nursery, cancel_s) -> None:
    at_node, answered = deque[int](), list[bool]()

    def to_node(_receive, messages) -> bool:
        for query in messages if isinstance(messages, list) else ():
            if isinstance(query, Query):
                at_node.extend(range(query.first_id, query.first_id + len(query.requests)))
        return True

    node = mock.Mock(**{"driver.clients.reads.long.has.return_value": False})
    bridge = SimpleNamespace(node=node, to_node=to_node, to_program=trio.lowlevel.current_trio_token().run_sync_soon)
    reads = LocalReads(bridge, TrioLoop())

    async def read() -> None:
        with trio.move_on_after(cancel_s):
            answered.append(await reads.read(Read(b"", trio.current_time() + 10, is_stale=False)))

    async def share_of_capacity(seconds: int, *, is_answering: bool = True) -> float:
        answered.clear()
        for _ in range(seconds * CAPACITY_PER_S):
            nursery.start_soon(read)
            nursery.start_soon(read)
            await trio.sleep(1 / CAPACITY_PER_S)
            if not is_answering:
                at_node.clear()
            elif at_node:
                reads.on_frame(encode_frame(Kind.NODE, [QueryAnswers(at_node.popleft(), 1, [b""])]))
        return sum(answered) / seconds / CAPACITY_PER_S

    if cancel_s < 10:
        await share_of_capacity(10)  # the shedder learns when the callers cancel
        assert await share_of_capacity(10) > 0.9
        return
    assert await share_of_capacity(10) > 0.9
    await share_of_capacity(6, is_answering=False)
    assert await share_of_capacity(3) > 0.9, "the reads avoid a node that has recovered"
