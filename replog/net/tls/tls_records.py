"""Where the records of a TLS stream begin and end, so that nobody is given more of them at a time than is done soon.

What a record holds is encrypted, and one that asks for new keys costs fifty times as much as one that brings a byte.
OpenSSL goes through all that it is given, and says nothing of them.

Never: look at more than a record's head.
"""

from __future__ import annotations

from typing import Final

HEAD_BYTES: Final = 5
RECORDS_AT_ONCE_MAX: Final = 64


class Records:
    """Of one direction, from the end of the handshake on."""

    def __init__(self) -> None:
        self._head = b""
        self._rest_bytes = 0
        self._is_inside = False
        self.begun = 0
        """How many there were."""

    def end_of_piece(self, data: memoryview, start: int, end: int) -> int:
        """Up to where ``data``, from ``start`` on, holds no more records than may be gone through at once."""
        at = start
        if not self._is_inside and end - at > HEAD_BYTES and data[at + 3] * 256 + data[at + 4] == end - at - HEAD_BYTES:
            self.begun += 1  # just one, as nearly always
            return end
        for _ in range(RECORDS_AT_ONCE_MAX):
            at += self._rest_bytes
            if at >= end:
                self._rest_bytes = at - end
                self._is_inside = at > end
                return end
            had = len(self._head)
            self._head += data[at : at + HEAD_BYTES - had]
            at += len(self._head) - had
            self._rest_bytes = 0
            if len(self._head) < HEAD_BYTES:
                self._is_inside = True
                return end
            self._rest_bytes, self._head = int.from_bytes(self._head[3:]), b""
            self.begun += 1
        self._is_inside = True
        return at
