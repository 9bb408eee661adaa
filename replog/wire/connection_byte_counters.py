"""The byte counters of a connection, which sans-IO code uses to detect an unresponsive node."""

from typing import Final, NamedTuple

HANGS: Final = "accepts connections but does not answer"
"""The problem text for a node whose kernel accepts connections while its process does not respond.

It is frozen, because programs such as the shop look for it in the error of ``ask_status``.
"""


class ConnectionByteCounters(NamedTuple):
    """The progress of a connection, in bytes.

    Attributes:
        received: The bytes received from the other end, including incomplete frames.
        delivered: The bytes that the remote host has acknowledged. Its process may not have read them yet.
        waiting: The bytes that are buffered locally or in flight.
    """

    received: int
    delivered: int = 0
    waiting: int = 0
