"""The service of ``bench network`` and of ``bench hosting --rows``."""

import replog
from replog.recipes import Log


class Rows(replog.Service):
    blobs = replog.Table[int, bytes]()
    names = replog.Table[int, str]()
    events = Log[bytes]()

    @replog.command
    def put(self, key: int, value: bytes) -> None:
        self.blobs[key] = value

    @replog.query
    def get(self, key: int) -> bytes | None:
        return self.blobs.get(key)

    @replog.command
    def fill(self, first: int, count: int, size_bytes: int) -> None:
        for key in range(first, first + count):
            self.blobs[key] = b"x" * size_bytes

    @replog.command
    def reverse(self, keys: list[int]) -> None:
        for key in keys:
            self.blobs[key] = self.blobs[key][::-1]

    @replog.query
    def count(self) -> int:
        return len(self.blobs)
