"""Disk faults for the log and the state store: slow, full, failing, corrupt and wiped disks.

Only survivable faults are injected. A majority always keeps its promises. For each corrupt chosen slot, some member
keeps an intact copy or a durable state that includes the slot.
"""

from collections.abc import Callable

from replog.paxos.ballot import NodeId, node_name
from replog.wire.client_messages import CompactRequest, NodeMessage
from tests.simulator.host.host import Host
from tests.simulator.host.options import STATE_RESERVE_BYTES, DiskFaultParameters

from .targets import FaultTargets


class _Operator:
    """The client that requests a compaction. It ignores the replies."""

    name = "client/admin"

    def carry(self, messages: list[NodeMessage], _frame_bytes: int) -> None:
        pass

    def on_closed(self) -> None:
        pass

    def on_killed(self) -> None:
        pass


class DiskFaults:
    """The disk faults. Each function in ``kinds`` and ``lasting`` returns whether it injected its fault."""

    def __init__(self, targets: FaultTargets) -> None:
        self._targets = targets
        self._scheduler = targets.scheduler
        self._hosts = targets.hosts
        self._random = targets.random
        self._space_random = targets.scheduler.stream("room on the log's disk")
        self.lost: set[NodeId] = set()
        """The nodes that have permanently lost promises or accepted values."""
        self.kinds: dict[str, Callable[[], bool]] = {
            "slow_disk": self._slow_disk,
            "stalled_disk": self._stalled_disk,
            "full_disk": self._full_disk,
            "failing_write": self._failing_write,
            "aimed_crashes": self._aimed_crashes,
            "damaged_record": self._damaged_record,
            "damaged_promise": self._damaged_promise,
            "damaged_acceptance": self._damaged_acceptance,
            "wiped_disk": self._wiped_disk,
        }
        self.lasting: dict[str, Callable[[], bool]] = {
            "full_everywhere": self._full_everywhere,
            "hanging_state": self._hanging_state,
            "full_state": self._full_state,
            "cut_jobs": self._cut_jobs,
        }
        """The faults that block clients while they last. Fewer simulations enable these."""
        self.space: dict[str, Callable[[], bool]] = {"little_room": self._little_space, "compaction": self._compaction}
        """The events of disk space's life cycle."""

    def _inject_temporarily(self, host: Host, faults: DiskFaultParameters) -> bool:
        host.faults = faults
        self._targets.after(self._targets.random_duration_s(), self._clear, host)
        return True

    def _clear(self, host: Host) -> None:
        host.faults = DiskFaultParameters()

    def _slow_disk(self) -> bool:
        return self._inject_temporarily(
            self._targets.some_host(), DiskFaultParameters(write_s=self._random.choice((0.005, 0.05)))
        )

    def _stalled_disk(self) -> bool:
        return self._inject_temporarily(
            self._targets.some_host(), DiskFaultParameters(stall_rate=0.5, stall_s=self._random.choice((0.5, 3.0)))
        )

    def _full_disk(self) -> bool:
        """Make one node's log disk nearly full or completely full."""
        faults = DiskFaultParameters(is_full=True, has_no_space=self._space_random.random() < 0.5)
        return self._inject_temporarily(self._targets.some_host(), faults)

    def _full_everywhere(self) -> bool:
        """Fill all disks, as equal load would, and free them one by one. This blocks all commands, so it is rare."""
        if self._random.random() < 0.8:
            return False
        for host in self._hosts.values():
            self._inject_temporarily(host, DiskFaultParameters(is_full=True))
        return True

    def _hanging_state(self) -> bool:
        return self._inject_temporarily(self._targets.some_host(), DiskFaultParameters(is_state_hanging=True))

    def _full_state(self) -> bool:
        return self._inject_temporarily(self._targets.some_host(), DiskFaultParameters(is_state_full=True))

    def _little_space(self) -> bool:
        """Leave so little disk space for one node's state, or for all, that the leader may refuse commands."""
        available_bytes = self._space_random.choice((STATE_RESERVE_BYTES // 2, STATE_RESERVE_BYTES + 64, 2**20))
        is_everywhere = self._space_random.random() < 0.3
        for host in self._hosts.values() if is_everywhere else [self._targets.some_host()]:
            self._inject_temporarily(host, DiskFaultParameters(state_available_bytes=available_bytes))
        return True

    def _compaction(self) -> bool:
        """Trigger a compaction of a node's LMDB files, by an operator's request or by a long read transaction."""
        host = self._targets.some_host()
        if self._space_random.random() < 0.3:
            return self._inject_temporarily(host, DiskFaultParameters(has_long_reader=True))
        if not host.is_up or host.release.is_previous:
            return False
        host.open_client(_Operator()).receive([CompactRequest(1, is_log=True), CompactRequest(2)])
        return True

    def _cut_jobs(self) -> bool:
        """Make a node crash at random steps of state flushes, snapshot transfers and snapshot installs."""
        return self._inject_temporarily(
            self._targets.some_host(), DiskFaultParameters(job_crash_rate=self._random.choice((0.05, 0.3)))
        )

    def _failing_write(self) -> bool:
        self._targets.some_host().disk.fail_next_write()
        return True

    def _aimed_crashes(self) -> bool:
        rate = self._random.choice((0.05, 0.3))
        return self._inject_temporarily(
            self._targets.some_host(), DiskFaultParameters(crash_before_rate=rate, crash_after_rate=rate)
        )

    def _damaged_record(self) -> bool:
        """Corrupt the record of a chosen slot, if the cluster can repair it."""
        host = self._targets.some_host()
        disk = host.disk
        slots = sorted(slot for slot in disk.slots if disk.is_repairable(slot))
        if host.node in self.lost or not slots:
            return False
        slot = self._random.choice(slots)
        disk.damage(slot)
        if not self.is_recoverable(self.healthy):
            disk.undamage(slot)
            return False
        self._scheduler.trace_line(f"-- slot {slot} of {node_name(host.node)} is damaged")
        return True

    @property
    def healthy(self) -> set[NodeId]:
        return set(self._hosts) - self.lost

    def is_recoverable(self, nodes: set[NodeId]) -> bool:
        """Return whether the cluster could repair all corrupt slots using only ``nodes``.

        They must form a quorum. Only the copies of members count, because a removed node exits.
        """
        return self._targets.is_quorum(nodes) and all(
            self.can_repair(nodes.intersection(one.members)) for one in self._targets.possible_memberships
        )

    def can_repair(self, nodes: set[NodeId]) -> bool:
        """Return whether, for each corrupt slot of ``nodes``, one of them has an intact copy or applied it durably."""
        hosts = [self._hosts[node] for node in nodes]
        return all(
            any(other.disk.is_intact(slot) or other.durable_through >= slot for other in hosts)
            for host in hosts
            for slot in host.disk.damaged
        )

    def _lose(self, host: Host, reason: str, act: Callable[[], None]) -> bool:
        """Crash ``host`` and destroy its voting state with ``act``, unless the cluster could not survive the loss."""
        left = self.healthy - {host.node}
        if not self.is_recoverable(left) or not self._targets.survives_pending_changes(left):
            return False
        self.lost.add(host.node)
        host.crash(reason)
        act()
        self._targets.after(0.05, self._targets.restart, host)
        return True

    def _damaged_promise(self) -> bool:
        host = self._targets.some_host()
        return self._lose(host, "its promise is damaged", host.disk.damage_promise)

    def _damaged_acceptance(self) -> bool:
        """Corrupt a log or journal record that is not known to be chosen, so that the node's vote is unrecoverable."""
        host = self._targets.some_host()
        slots = sorted(slot for slot in host.disk.slots if slot > host.disk.chosen_through)
        return bool(slots) and self._lose(
            host, f"its acceptance of slot {slots[0]} is damaged", lambda: host.disk.damage(slots[0])
        )

    def _wiped_disk(self) -> bool:
        """Restart a node with an empty disk under its old id. The other nodes must refuse it.

        A sole founder has no other founder to ask. Its configuration lists the later members, as the manual says (P9).
        """
        host = self._targets.some_host()
        founders = host.disk.identity.membership.voters
        founder = self._hosts[founders[0]]
        if len(founders) == 1:
            founder.later_members |= set(self._targets.membership.members) - {founder.node}
            if founder.node not in self.lost and self._wipe(founder):  # a random pick would rarely hit it in time
                return True
        return self._wipe(host)

    def _wipe(self, host: Host) -> bool:
        return self._lose(host, "its disk is wiped", lambda: host.replace_disk(b"wiped"))
