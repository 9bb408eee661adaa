"""The request and the report with which ``replog compact --erase`` directs and checks each node."""

from typing import Final, Literal

import msgspec

from replog.apply.erasure_mark import ErasureMark
from replog.paxos.ballot import Count

NOT_READY: Final = "not_ready"
"""The refusal code for a step of an erasure that the node cannot begin yet. The reason says what it waits for."""


class EraseRequest(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=76):
    """Asks a node to begin one step of an erasure. The reply is ``Pong``. Needs wire version 5.

    Attributes:
        step: ``mark`` makes the leader propose an ``Erase`` entry. ``log`` and ``state`` compact that store so that it
            keeps nothing that was deleted up to the slot ``through``. ``indexes`` makes the node compare its indexes
            with their rows at full speed for a moment. The node refuses it until a comparison that began after
            ``through`` has passed. That step needs wire version 6.
    """

    request: int
    step: Literal["mark", "log", "state", "indexes"]
    through: Count = 0


class ErasureReport(msgspec.Struct, frozen=True):
    """The part ``erasure`` of a node's status, which is sent as JSON.

    Attributes:
        incarnation: The id of the node's data directory, in hex.
        accepted_through: The highest slot in the node's log, whether it is chosen or not.
        mark: The newest ``Erase`` entry that the node has applied.
        erased_through: For the ``log`` and the ``state``, the slot up to which this process has erased that store.
        other_files: The first entries of the data directory that replog did not write, and that may hold deleted data.
        unchecked_files: The file system's own entries there, such as its snapshots.
        has_new_archiver: Whether an archiver has announced itself, which it does until it has shipped a segment.
    """

    incarnation: str
    accepted_through: int
    mark: ErasureMark | None
    erased_through: dict[str, int]
    other_files: list[str]
    unchecked_files: list[str] = []
    has_new_archiver: bool = False
