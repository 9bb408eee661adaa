"""An etcd watch: replog's watch announces each new revision, and the local replica supplies the events."""

import math
from collections.abc import AsyncGenerator

import anyio

import replog

from .messages import Header, WatchCreateRequest, WatchResponse
from .store import Store

PROGRESS_INTERVAL_S = 600.0
"""How long a watch with ``progress_notify`` stays silent. This is etcd's default."""


async def watch(replica: replog.Client, request: WatchCreateRequest) -> AsyncGenerator[WatchResponse]:
    """Yield the confirmation of a watch, and then its events. Once created, a watch waits out any loss of quorum."""
    header = Header((await replica.call(Store.keys.head)).revision)
    if request.stop is not None and request.key >= request.stop:
        yield WatchResponse(header, -1, created=True, canceled=True, cancel_reason="mvcc: watcher range is empty")
        return
    yield WatchResponse(header, request.watch_id, created=True)

    start = request.start_revision if request.start_revision > 0 else header.revision + 1
    interval_s = PROGRESS_INTERVAL_S if request.progress_notify else math.inf
    progress_due_s = anyio.current_time() + interval_s
    async with replica.watch(Store.keys.heads, timeout=math.inf) as heads:
        while True:
            with anyio.CancelScope(deadline=progress_due_s) as silence:
                batch = await anext(heads)
            if silence.cancelled_caught:
                yield WatchResponse(header, request.watch_id)
                progress_due_s = anyio.current_time() + interval_s
                continue
            newest = max((change.value.revision for change in batch.changes if change.value), default=0)
            while start <= newest:
                page = await replica.with_options(timeout=math.inf).call(Store.keys.events, request, start)
                if page.events or page.canceled:
                    yield page
                    progress_due_s = anyio.current_time() + interval_s
                if page.canceled:
                    return
                header = page.header
                start = page.header.revision + 1
