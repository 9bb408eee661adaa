"""The leader's part in changing versions: founding a cluster, and logging the steps of a migration.

``apply.versions`` defines the log entries. ``Upgrades`` also keeps this node's profile and those of its peers.
"""

from __future__ import annotations

import platform
from collections.abc import Callable
from typing import Final

import msgspec

from replog.apply.applier import Applier
from replog.apply.submissions import FoundCluster, MigrateStep, VersionEntry
from replog.apply.versions import BASE_CLUSTER_VERSION, NEWEST_CLUSTER_VERSION, Versions
from replog.node.clients.position import NodePosition
from replog.node.event_log import EventLog
from replog.paxos.ballot import NodeId
from replog.paxos.replica import Replica
from replog.wire.profile import CLIENT_PROFILE, TEXT_CHARACTERS_MAX, Profile

REPEAT_S: Final = 1.0
"""How long a leader waits for a proposed entry to take effect before it proposes the entry again."""
_PYTHON: Final = platform.python_version()


def own_profile(applier: Applier) -> Profile:
    """Return the profile that a node with this applier sends to its peers and clients."""
    local = applier.local_versions
    return msgspec.structs.replace(
        CLIENT_PROFILE,
        cluster_max=NEWEST_CLUSTER_VERSION,
        cluster_version=0 if _is_empty(applier) else applier.versions.cluster,
        prepared_version=local.durable,
        founding_version=local.founding,
        python=_PYTHON,
        machine="" if applier.is_bare else local.machine[-TEXT_CHARACTERS_MAX:],
        machine_min=local.machine_min,
        machine_max=local.machine_max,
    )


def _is_empty(applier: Applier) -> bool:
    """Return whether the applier has applied no batch, so that the log may not have set a version yet."""
    return not applier.log_time_ms and applier.versions.cluster == BASE_CLUSTER_VERSION


class Upgrades:
    """Tracks what the members support, and proposes the log entries that change a version.

    Args:
        flush_soon: Makes a flush of the state due.
    """

    def __init__(self, replica: Replica, position: NodePosition, log: EventLog, flush_soon: Callable[[], None]) -> None:
        self._replica = replica
        self._position = position
        self._log = log
        self._flush_soon = flush_soon
        applier = position.applier
        self.profile = own_profile(applier)
        """This node's profile. The object is replaced when the profile changes, and the peers must then be told."""
        self.profiles: dict[NodeId, Profile] = {}
        """The profiles of the connected peers."""
        self._versions, self._local = applier.versions, applier.local_versions
        self._is_busy = True
        """Whether ``on_turn`` has work even if no version has changed."""
        self._proposed: VersionEntry | None = None
        self._repeat_at_s = 0.0
        """When the last proposed entry counts as lost, so that it may be proposed again."""

    def on_peer_profile(self, peer: NodeId, profile: Profile) -> None:
        self.profiles[peer] = profile

    def on_peer_closed(self, peer: NodeId) -> None:
        self.profiles.pop(peer, None)

    def on_turn(self, now_s: float) -> bool:
        """Follow the applier's versions, and propose the next entry that is due. Return whether one was proposed."""
        applier = self._position.applier
        if not self._is_busy and applier.versions is self._versions and applier.local_versions is self._local:
            return False
        self._follow(applier)
        progress = applier.versions.migration
        self._is_busy = not applier.is_bare and (_is_empty(applier) or progress is not None)
        if self.is_founding():
            return self._propose(FoundCluster(self._founding_version(), applier.local_versions.machine_max), now_s)
        if progress is not None and not progress.error:
            return self._propose(MigrateStep(applier.versions.machine, progress.steps), now_s)
        return False

    def _follow(self, applier: Applier) -> None:
        """Log a change of version, make it durable soon, and update this node's profile."""
        before, versions, local = self._versions, applier.versions, applier.local_versions
        is_switched = (before.machine, before.oldest_machine) != (versions.machine, versions.oldest_machine)
        if is_switched or local.prepared > self._local.prepared:
            self._flush_soon()
        if versions != before:
            self._proposed = None
            self._log_change(before, versions)
        self._versions, self._local = versions, local
        if (profile := own_profile(applier)) != self.profile:
            self.profile = profile

    def _log_change(self, before: Versions, after: Versions) -> None:
        if (after.cluster, after.machine) != (before.cluster, before.machine):
            self._log.info("versions_activated", cluster_version=after.cluster, machine_version=after.machine)
        if after.migration is not None and after.migration.error:
            self._log.warning("migration_paused", machine_version=after.machine, reason=after.migration.error)
        elif after.migration is None and before.migration is not None:
            self._log.info("migration_finished", machine_version=after.machine)

    # --- founding ---

    def is_founding(self) -> bool:
        """Return whether the log must set its versions before this node may propose a client's submission."""
        return _is_empty(self._position.applier) and self._founding_version() > BASE_CLUSTER_VERSION

    def _founding_version(self) -> int:
        """Return the newest cluster version for which this node and all connected voters were formatted."""
        voters = self._replica.membership.voters
        theirs = (profile.founding_version for peer, profile in self.profiles.items() if peer in voters)
        return min((self._position.applier.local_versions.founding, *theirs))

    # --- proposing ---

    def _is_current(self) -> bool:
        """Return whether this node leads and has applied every slot that was chosen before its election."""
        established_at = self._replica.established_at
        return established_at is not None and self._position.applier.applied_through >= established_at

    def _propose(self, entry: VersionEntry, now_s: float) -> bool:
        """Propose ``entry``, unless it was proposed a moment ago. Return whether it was proposed."""
        if not self._is_current() or (entry == self._proposed and now_s < self._repeat_at_s):
            return False
        if self._replica.submit(msgspec.msgpack.encode(entry), frees_room=not isinstance(entry, MigrateStep)):
            return False
        self._proposed, self._repeat_at_s = entry, now_s + REPEAT_S
        return True
