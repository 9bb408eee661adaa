"""``CheckedState``: what the checks of a code change read."""

from collections.abc import Iterator
from typing import Protocol

from replog.apply.deploys.versions import Versions


class CheckedState(Protocol):
    """A node's own state, or the leader's state as ``replog schema check`` reads it over the network."""

    @property
    def versions(self) -> Versions:
        """The versions in force."""

    def get(self, key: bytes, /) -> bytes | None:
        """Return the value of a key, or None."""

    def scan(self, prefix: bytes, /) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over the keys that start with ``prefix``, with their values."""

    def timer_payloads(self, prefix: bytes, /) -> Iterator[bytes]:
        """Iterate over the payloads of the pending timers whose names start with ``prefix``."""
