"""The leader's part in adding a command to a service without a new version.

A node that lacks a command fails its calls, so the other nodes must fail them too. The log therefore lists the commands
that may run (``Versions.commands``), and ``apply`` refuses the others without effect. Each member's profile has a hash
of the names of its commands. The leader logs its own names once the members' hashes equal its own.

The list has the names for each version of the service. So a command is also new if only another version had it before.

While the connected members differ, the list stays as it is. So one node with wrong code cannot take a command away from
the cluster. While a member is not connected, the list can only lose commands, because that member may run any code.

The leader submits the entry before the client submissions of the same turn. A call that arrives after the last member
has connected therefore runs, and no submission has to wait.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Final

import msgspec
from xxhash import xxh3_64_digest

from replog.apply.deploys.versions import COMMAND_LISTS, commands_after
from replog.apply.submission_format import CommandTable, ListCommands
from replog.node.clients.position import NodePosition
from replog.paxos.ballot import Ballot, NodeId, node_name
from replog.paxos.replica import Replica
from replog.paxos.replication.proposer import Role
from replog.wire.version_negotiation import Profile

REPEAT_S: Final = 1.0
"""A proposed entry that has not taken effect after this time counts as lost."""


def hash_of_commands(table: CommandTable | None) -> bytes:
    """Return what a profile says about a node's commands. The names themselves may not fit in a handshake."""
    return b"" if table is None else xxh3_64_digest(msgspec.msgpack.encode(table))


class CommandList:
    """Proposes the log entries that keep the list of commands equal to those that every member has.

    Args:
        profiles: The profiles of the connected peers. The caller keeps them up to date.
    """

    def __init__(self, replica: Replica, position: NodePosition, profiles: Mapping[NodeId, Profile]) -> None:
        self._replica = replica
        self._position = position
        self._profiles = profiles
        self._table = position.applier.local_versions.commands
        self._hash = hash_of_commands(self._table)
        self._proposed: tuple[Ballot, ListCommands] | None = None
        self._repeat_at_s = 0.0
        self.due_s = math.inf
        self.follow()

    def follow(self) -> None:
        """Make ``step`` due if the list differs from this node's commands. Call this when the versions change."""
        versions = self._position.applier.versions
        is_witness = self._position.applier.is_stateless
        has_list = versions.cluster >= COMMAND_LISTS and not is_witness
        if has_list and versions.commands != self._table:
            self.due_s = -math.inf
        else:
            self.due_s = math.inf
            self._proposed = None

    def step(self, now_s: float) -> bool:
        """Propose this node's commands if the members allow that. Return whether an entry was proposed.

        A candidate does so too, because it already accepts submissions. Its state may be out of date, so the entry
        states only what the profiles show, and ``apply`` works out the list.
        """
        replica = self._replica
        applier = self._position.applier
        membership = self._replica.membership
        listed = applier.versions.commands
        if replica.role is Role.FOLLOWING:
            return False
        if listed is None and not replica.submissions_waiting:
            return False  # without a list every command runs, so the first one can wait for a batch to join
        others = self._other_members()
        if any(others.values()) or not membership.is_quorum({replica.node, *self._profiles}):
            return False
        entry = ListCommands(self._table, membership.version, is_from_all=not others)
        if commands_after(entry, listed, membership.version) == listed:
            return False
        if (replica.promise, entry) == self._proposed and (now_s < self._repeat_at_s or not replica.fence):
            return False
        if replica.submit(msgspec.msgpack.encode(entry), frees_space=True) is not None:
            return False
        self._proposed = (replica.promise, entry)
        self._repeat_at_s = now_s + REPEAT_S
        return True

    def differing_members(self) -> list[str]:
        """Return the names of the connected members whose commands differ from this node's."""
        return [node_name(node) for node, profile in self._other_members().items() if profile is not None]

    def _other_members(self) -> dict[NodeId, Profile | None]:
        """Return the members that are not known to have this node's commands. One that is not connected has None."""
        peers = sorted(self._replica.membership.full_replicas - {self._replica.node})
        profiles = {node: self._profiles.get(node) for node in peers}
        return {node: one for node, one in profiles.items() if one is None or one.commands_hash != self._hash}
