"""How the download of a checkpoint uses its temporary file."""

import io
from types import SimpleNamespace

from crc32c import crc32c

from replog.recipes.clients.checkpoint_transfer import download


class ScriptedClient:
    def __init__(self, *replies):
        self._replies = iter(replies)

    def with_options(self, **_options):
        return self

    async def call(self, *_arguments):
        return next(self._replies)


class NeverEmptiedFile(io.BytesIO):
    def truncate(self, size=None):
        assert super().truncate(size) > 0, "ext4 would write the whole file to the disk when it is closed"


def checkpoint(cursor, data, chunks):
    return SimpleNamespace(id=cursor, cursor=cursor, chunks=chunks, size=len(data), checksum=crc32c(data))


async def test_a_shorter_checkpoint_replaces_a_partial_download_without_emptying_the_file():
    client = ScriptedClient(checkpoint("old", b"a" * 20, 2), b"a" * 10, None, checkpoint("new", b"bb", 1), b"bb")
    log, file = SimpleNamespace(name="events", checkpoint=None, chunk=None), NeverEmptiedFile()
    assert await download(log, client, file) == "new"
    assert file.read() == b"bb"
