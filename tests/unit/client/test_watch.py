"""The ``Watch`` iterator: its argument, decoded changes, and its timeout between steps."""

from __future__ import annotations

import json
from typing import Any

import replog
from replog.wire.watch_messages import WatchChanges

DIGEST = b"d" * 8


class JsonRows:
    """A ``Watchable`` whose rows can be None."""

    watch_prefix = b""

    def decode_change(self, key: bytes, value: bytes | None) -> tuple[str, Any]:
        return key.decode(), None if value is None else json.loads(value)


async def test_a_stored_none_is_not_a_deletion() -> None:
    message = WatchChanges(1, [(b"none", b"null"), (b"gone", None), (b"zero", b"0")], 5, DIGEST)
    async with replog.connect(["127.0.0.1:1"]) as client:
        typed, raw = client.watch(JsonRows())._batch(message).changes, client.watch()._batch(message).changes
    for changes in (typed, raw):
        assert [change.is_deleted for change in changes] == [False, True, False]
    assert [change.value for change in typed] == [None, None, 0]
    assert typed[1:] == [replog.Change("gone", None), replog.Change("zero", 0)]
    assert isinstance(typed[0], replog.Change)
    assert typed[0] != replog.Change("none", None)
