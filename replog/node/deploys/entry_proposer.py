"""Proposes the log entries that change a version, and repeats one only when it seems to be lost."""

from typing import Final

import msgspec

from replog.apply.submission_format import ControlEntry, MigrateStep
from replog.node.clients.position import NodePosition
from replog.paxos.replica import Replica

REPEAT_S: Final = 1.0
"""How long a leader waits for a proposed entry to take effect before it proposes the entry again."""


class EntryProposer:
    """The leader's last proposal.

    Attributes:
        repeat_at_s: When that entry counts as lost, so that it may be proposed again.
    """

    def __init__(self, replica: Replica, position: NodePosition) -> None:
        self._replica = replica
        self._position = position
        self._proposed: ControlEntry | None = None
        self.repeat_at_s = 0.0

    def forget(self) -> None:
        """Allow the last entry to be proposed again at once."""
        self._proposed = None

    def is_current(self) -> bool:
        """Return whether this node leads and has applied every slot that was chosen before its election."""
        established_at = self._replica.established_at
        return established_at is not None and self._position.applier.applied_through >= established_at

    def propose(self, entry: ControlEntry, now_s: float) -> bool:
        """Propose ``entry``, unless it was proposed a moment ago. Return whether it was proposed."""
        if not self.is_current() or (entry == self._proposed and now_s < self.repeat_at_s):
            return False
        frees_space = not isinstance(entry, MigrateStep) or self._position.applier.versions.is_aborting
        if self._replica.submit(msgspec.msgpack.encode(entry), frees_space=frees_space):
            return False
        self._proposed = entry
        self.repeat_at_s = now_s + REPEAT_S
        return True
