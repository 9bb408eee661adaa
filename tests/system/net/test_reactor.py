"""``Link.serve`` and the reactor behave alike under trio and asyncio, with and without a pollable selector.

These tests start processes. The others are in ``tests/unit/net/test_reactor.py``.
"""

import os

import trio
import trio.testing

from replog.net.reactor import trio_reactor
from tests.unit.net.test_reactor import link_and_socket, ping
from tests.unit.node.in_process_cluster import DEADLINE_S


async def test_a_forked_child_does_not_unregister_the_links_of_its_parent() -> None:
    async with link_and_socket() as (link, far):
        descriptor = link._sock.fileno()
        kept = os.dup(descriptor)
        with trio.fail_after(DEADLINE_S):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(link.serve, lambda _frames: link.pause())
                await trio.testing.wait_all_tasks_blocked()
                if not (child := os.fork()):
                    try:
                        os.dup2(kept, descriptor)
                        trio_reactor().remove_reader(descriptor)
                    finally:
                        os._exit(0)
                assert await trio.to_thread.run_sync(os.waitpid, child, 0) == (child, 0)
                os.close(kept)
                far.send(ping(1))
