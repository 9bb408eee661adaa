"""A state machine that is not deterministic: processes with one code fingerprint compute different results.

The nodes restart into other environments as they do into other code, so they agree by chance, tie, and contradict their
own earlier runs. No client may see a result that is later contradicted (V12 to V15).
"""

from __future__ import annotations

from collections.abc import Collection

from replog.apply.deploys.versions import SERVED_CLUSTER_VERSION
from replog.paxos.ballot import NodeId
from replog.sim.code_versions import Code
from replog.sim.host.host import Host

from .deploys import ROLLBACK_AFTER_S, Deploys


class Nondeterminism(Deploys):
    """Restarts nodes with other behaviour under the same fingerprint, until the faults end."""

    def start(self) -> None:
        """Give each node an environment.

        The previous release reveals its results without a quorum, so the nodes that may run it keep one environment.
        """
        hosts = list(self._hosts.values())
        self._deviants = hosts
        if hosts[0].options.founding_version <= SERVED_CLUSTER_VERSION and hosts[0].options.rollback_rate:
            self._deviants = [self._random.choice(hosts)]
            self._deviants[0].options.rollback_rate = 0.0
        for host in hosts:
            host.is_record_durable = True  # a loss of power is a documented limit
        for host in self._deviants:
            host.code = self._random.choice(self._codes)
        super().start()

    def _restart_with(self, host: Host, code: Code) -> None:
        if host in self._deviants:
            super()._restart_with(host, code)

    def watch(self, healed: Collection[NodeId]) -> None:
        """After the faults end, correct the code, and do so again whenever a node cannot reproduce a result."""
        members = set(healed).intersection(self._checker.members.newest.members)  # a removed node stays down
        if any(self._needs_correction(self._hosts[node]) for node in members):
            self._correct(healed)
        self._proceed(unless_among=healed)
        self._scheduler.after(ROLLBACK_AFTER_S, self.watch, healed)

    def _needs_correction(self, host: Host) -> bool:
        if not host.is_up or any(host.running_code is code for code in self._codes):
            return True
        history = self._checker.deploys.surviving_history()
        applier = host.driver.applier
        is_overtaken = any(
            host.code.by_slot.get(slot, host.code.behaviour) != one for slot, (_, one) in history.items()
        )
        return is_overtaken and (applier.is_refuted or applier.committed_through < applier.applied_through)

    def _correct(self, healed: Collection[NodeId]) -> None:
        """Restart the healed nodes with deterministic code that reproduces every result which may have been seen."""
        self._targets.count["nondeterminism_corrected"] += 1
        by_slot = {slot: behaviour for slot, (_, behaviour) in self._checker.deploys.surviving_history().items()}
        first = self._codes[0]
        for node in sorted(healed):
            host = self._hosts[node]
            host.code = Code(first.fingerprint, first.behaviour, by_slot)
            host.crash("killed for a correction")
            self._targets.restart(host)
