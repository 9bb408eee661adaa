"""A closed connection is freed at once. A node collects garbage so rarely that reference cycles look like a leak."""

import gc
import weakref

from replog.net.link import Link
from replog.net.rpc import ask
from replog.wire.client_messages import Status, StatusRequest
from tests.polling import DEADLINE_S, eventually
from tests.unit.node.in_process_cluster import running_cluster


async def test_a_closed_connection_needs_no_garbage_collection(tmp_path, monkeypatch):
    links, serve = [], Link.serve
    monkeypatch.setattr(Link, "serve", lambda link, take: links.append(weakref.ref(link)) or serve(link, take))
    async with running_cluster(tmp_path, count=1) as cluster:
        gc.disable()
        try:
            for _ in range(3):
                assert (await ask(cluster[1].address, StatusRequest(1), Status, timeout_s=DEADLINE_S)).reply
            await eventually(lambda: links[0]() is None)
        finally:
            gc.enable()
