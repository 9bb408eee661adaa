"""Limits on the memory that large rejections use on one node.

The size of a rejection may differ between replicas, so it must not decide which commands run. The replicated
``limits`` count every rejection as ``FAILURE_BYTES_MAX``. The bytes beyond that are *uncounted*, and each node limits
them by itself: it replaces a rejection that does not fit with an error text. The digest does not distinguish the two.
"""

from typing import Final

from replog.apply.limits import FAILURE_BYTES_MAX

SLOT_UNCOUNTED_BYTES_MAX: Final = 32 * 2**20
"""The most uncounted bytes in the replies of one slot. With them, a group of replies must still fit in a frame."""

KEPT_UNCOUNTED_BYTES_MAX: Final = 64 * 2**20
"""The most uncounted bytes that the session table keeps for retries. The oldest large rejections are dropped first."""


def uncounted_bytes(rejection: bytes) -> int:
    """Return the size of a rejection beyond what the replicated limits count."""
    return max(0, len(rejection) - FAILURE_BYTES_MAX)


def dropped_text(rejection: bytes) -> bytes:
    """Return the error text that a client gets in place of a rejection that exceeds a size limit."""
    return (
        f"the command was rejected, but the node had too many large rejections to keep this one ({len(rejection):,} "
        f"bytes); put less data in rejections: those of up to {FAILURE_BYTES_MAX:,} bytes are always kept"
    ).encode()
