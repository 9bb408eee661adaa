"""A cluster of one node for generated histories: the production applier and leader logic, without Paxos or I/O."""

import copy
import itertools
from types import SimpleNamespace
from typing import Any, NamedTuple

import msgspec

from replog.apply.applier import Applier
from replog.apply.metadata import begin_new_timeline
from replog.apply.submission_format import decode_submission
from replog.node.deploys.upgrade_requests import audited_name
from replog.node.deploys.upgrades import Upgrades
from replog.paxos.membership import Membership
from replog.paxos.values import Batch, encode_value
from replog.storage.state.memory_store import MemoryStateStore
from replog.testing import Sandbox
from replog.testing.sole_leader import SoleLeader
from replog.wire.upgrade_messages import UpgradeAction, UpgradeAnswer, UpgradeRequest, UpgradeState

_RUNS = itertools.count()
_SILENT = SimpleNamespace(info=lambda *_, **__: None, warning=lambda *_, **__: None)


class Backup(NamedTuple):
    """The durable state after ``slot``, and the class that ran then."""

    state: Any
    slot: int
    code: type

    def store(self) -> MemoryStateStore:
        store = MemoryStateStore()
        store._durable = copy.deepcopy(self.state)
        store.crash()
        return store


class Leader:
    """Answers an operator's requests. What it proposes waits in ``proposed`` until the cluster applies it."""

    def __init__(self, applier: Applier) -> None:
        self.proposed: list[bytes] = []
        self.now_s = 0.0
        replica: Any = SimpleNamespace(
            node=1,
            established_at=0,
            membership=Membership(1, (1,)),
            submit=lambda entry, frees_space: self.proposed.append(entry),
        )
        self.upgrades = Upgrades(replica, SimpleNamespace(applier=applier), _SILENT, lambda: None, lambda: False)


class Archiving(SoleLeader):
    """Adds each chosen slot to ``archive``."""

    def __init__(self, applier: Applier, archive: list[bytes]) -> None:
        super().__init__(applier)
        self._archive = archive

    def lead(self, *arguments: Any) -> Any:
        proposal, outcomes = super().lead(*arguments)
        self._archive += proposal.values
        return proposal, outcomes


class Cluster(Sandbox):
    """A sandbox that keeps its log as an archive, and whose versions change only through its leader."""

    def __init__(self, code: type) -> None:
        self.archive: list[bytes] = []
        super().__init__(code())

    def _start(self, machine: Any) -> None:
        super()._start(machine)
        self._observed.detector.is_enabled = False  # a node does not watch its commands
        self.code = type(machine)
        self._leader = Archiving(self._applier, self.archive)
        self._applier.process = f"run {next(_RUNS)}"
        self._applier._reads.clock = itertools.count(step=0.0005).__next__  # a step of a trial has about ten rows
        self.leader = Leader(self._applier)

    @property
    def versions(self) -> Any:
        return self._applier.versions

    @property
    def digest(self) -> bytes:
        """The digest of a node, which a replay of the archive must reach."""
        return self._applier.digest

    @property
    def is_working(self) -> bool:
        """Whether the cluster has steps to do without an operator."""
        return bool(self.leader.proposed or (self.versions.migration and not self.versions.migration.is_stopped))

    def turn(self) -> None:
        """Let the leader do its periodic work, and apply what it has proposed as one slot."""
        self.leader.upgrades.step(self.leader.now_s)
        entries = list(map(decode_submission, self.leader.proposed))
        self.leader.proposed.clear()
        if entries:
            self._time_ms += 1
            self._apply(*entries)
        if self.versions.aborts != self._applier.local_versions.durable_aborts:
            self._flush()

    def _flush(self) -> None:
        assert self._applier.begin_flush()
        self._applier.flush()
        self._applier.end_flush()

    def back_up(self) -> Backup:
        self._flush()
        return Backup(copy.deepcopy(self._store._durable), self._applier.applied_through, self.code)

    def replay(self, backup: Backup, code: type) -> bytes:
        """Restore a backup, apply the archive with ``code``, and return the digest."""
        applier = Applier(code(), backup.store(), is_replay=True)
        for slot, value in enumerate(self.archive[backup.slot :], backup.slot + 1):
            applier.apply(slot, value)
        return applier.digest


def version_after_restore(backup: Backup) -> int:
    """Found a new cluster from a backup, let it run without an operator, and return the version in force."""
    begin_new_timeline(store := backup.store(), bytes(16))
    leader = Leader(applier := Applier(backup.code(), store))
    applier.apply(applier.next_slot, encode_value(Batch(applier.log_time_ms, [])))  # the timeline's first batch
    while leader.upgrades.step(0.0):
        SoleLeader(applier).lead(Batch(applier.log_time_ms, leader.proposed.copy()))
        leader.proposed.clear()
    return applier.versions.machine


class Request:
    """An operator's command. Like the real client, it repeats its request until the answer is final."""

    def __init__(self, cluster: Cluster, action: UpgradeAction, version: int = 0) -> None:
        self._cluster, self._request = cluster, UpgradeRequest(1, version, action=action)

    def ask(self) -> UpgradeAnswer | None:
        """Send the request once. Return the answer if it is final."""
        leader, request = self._cluster.leader, self._request
        answer = leader.upgrades.on_request(
            request, leader.now_s, {"who": "", "what": audited_name(request), "other": ""}
        )
        is_new = request.aborts is None
        if answer.state is UpgradeState.PROPOSED and is_new:
            self._request = msgspec.structs.replace(request, aborts=answer.aborts)
        elif answer.state in (UpgradeState.PAUSED, UpgradeState.PASSED) and is_new and not request.resume_after:
            self._request = msgspec.structs.replace(request, resume_after=answer.failures)
        elif answer.state not in (UpgradeState.PROPOSED, UpgradeState.WAITING, UpgradeState.MIGRATING):
            return answer
        return None
