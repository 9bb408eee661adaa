"""The core and the Applier of a simulated process, with somebody who watches what goes in and what comes out.

Never: change what they do.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from replog.apply.applier import Applier
from replog.apply.executor import Outcome
from replog.node.driver.driver import Driver
from replog.paxos.ballot import NodeId, Slot, node_name
from replog.paxos.describe import describe_notice
from replog.paxos.effects import Effects, Notice, NoticeKind, Refusal
from replog.paxos.membership import Membership
from replog.paxos.messages import Message
from replog.paxos.replica import Replica
from replog.paxos.shared.outbox import Size
from replog.sim.checkers.protocol import Violation, ViolationFound
from replog.sim.checkers.violations import violation
from replog.sim.workload import Unsteady

if TYPE_CHECKING:
    from .host import Host

STACK_DEPTH_MAX = 60
"""How much deeper one replica may be in its stack than another when it applies the same slot."""
SPINS_MAX = 100
"""Turns of a process one after the other for which only a deadline calls that has passed."""
FLUSHES_LATE_MAX = 10
"""Intervals of the flush for which something may be applied and not durable, while the disk takes what it is given."""
_NOTICES = {kind.value: kind for kind in NoticeKind}
_COUNTED = {
    NoticeKind.DAMAGE_REPAIRED: "damage_repaired",
    NoticeKind.STATE_TRANSFER_BEGAN: "state_transfer",
    NoticeKind.MEMBERSHIP_CHANGED: "members_changed",
}


def _from_deeper(levels: int, call: Callable[..., Any], *arguments: Any) -> Any:
    return _from_deeper(levels - 1, call, *arguments) if levels else call(*arguments)


class WatchedReplica(Replica):
    """The core, with checkers that see what goes in and what comes out."""

    def __init__(self, host: Host, **made_of: Any) -> None:
        super().__init__(**made_of)
        self._host = host

    def submit(self, submission: bytes, *, frees_room: bool = False) -> Refusal | None:
        refusal = super().submit(submission, frees_room=frees_room)
        self._host.spent_s += self._host.options.submit_s
        if refusal is None:
            self._host.checker.taken[submission] += 1
        return refusal

    def read(self, read_id: int) -> Refusal | None:
        self._host.checker.reads.on_read(self.node, read_id)
        return super().read(read_id)

    def on_message(self, sender: NodeId, message: Message) -> None:
        Replica.on_message(self, sender, message)
        self._host.spent_s += self._host.options.hear_s

    def take_effects(self) -> Effects:
        """What this node knows chosen it may say at once: the checker hears of it before it hears the messages."""
        effects = Replica.take_effects(self)
        host = self._host
        for record in effects.release:
            host.checker.on_released(host.node, record, host.disk)
            host.checker.on_stamped(record, host.world.true_ms())
        for ready in effects.reads:
            host.checker.reads.on_ready(host.node, ready, self.standing.membership)
        return effects


class WatchedApplier(Applier):
    """An Applier that is called from any depth, in a process that is short of memory now and then."""

    def __init__(self, host: Host) -> None:
        self._unsteady = Unsteady(host.machine, host.stack, host.options.memory_lack_rate, host.findings)
        self._host = host
        options = host.options
        super().__init__(
            self._unsteady, host.store, (options.sessions_later if host.life > 1 else None) or options.sessions
        )
        self._pace.step_max = 1  # slots are short here

    def run(self, is_over: Callable[[], bool]) -> list[Outcome] | None:
        host = self._host
        before, failed_before = self.commands_applied, self.commands_failed
        depth = int(host.stack.random() * STACK_DEPTH_MAX)
        outcomes: list[Outcome] | None = _from_deeper(depth, super().run, self._cut(is_over))
        if self.misuse:
            raise ViolationFound(Violation("state machine", f"apply uses its state wrongly: {self.misuse}"))
        if self._unsteady.misuse:
            raise ViolationFound(Violation("state machine", f"apply {self._unsteady.misuse}"))
        host.count["memory_lack"] += self._unsteady.moments
        self._unsteady.moments = 0
        host.commands_applied += self.commands_applied - before
        host.commands_failed += self.commands_failed - failed_before
        host.spent_s += host.options.apply_s
        if outcomes is not None and not self.is_bare:
            host.checker.on_applied(host.node, self.applied_through, self.digest)
        return outcomes

    def _cut(self, is_over: Callable[[], bool]) -> Callable[[], bool]:
        """Turns end in the middle of a slot now and then, on one replica and not on another."""
        host = self._host
        if not host.options.cut_rate:
            return is_over

        def is_cut() -> bool:
            if host.cuts.random() >= host.options.cut_rate:
                return is_over()
            host.count["slot_cut"] += 1
            return True

        return is_cut

    @property
    def unflushed_keys(self) -> int:
        """While the disk hangs, memory is as good as full."""
        return 2**30 if self._host.weather.is_state_hanging else super().unflushed_keys


class StoryLog:
    """What the driver's rooms say is part of the story; satisfies ``node.event_log.EventLog``."""

    def __init__(self, host: Host) -> None:
        self._host = host

    def info(self, event: str, **facts: Any) -> None:
        kind, host = _NOTICES.get(event), self._host
        if kind is None:
            return
        host.say(lambda: describe_notice(host.node, Notice(kind, facts)))
        host.elections += kind is NoticeKind.BECAME_LEADER
        if kind in _COUNTED:
            host.count[_COUNTED[kind]] += 1

    warning = info


def sizes_of(driver: Driver) -> list[Size]:
    """What the core and the driver's rooms keep in memory, with its bounds."""
    rooms = (driver.replica, driver.sending, driver.applying, driver.jobs, driver.clients, driver.serving)
    return [size for room in rooms for size in room.sizes()]


class TurnWatch:
    """What the turns of one life leave behind: positions, whom it follows, and when it wants the next one."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._positions: tuple[Slot, ...] = ()
        self._followed: Membership | None = None
        self._spins = 0
        self._flushes = 0
        self._turn_at_s = 0.0
        self._unflushed_s = 0.0

    def on_turn(self, driver: Driver, now_s: float) -> None:
        """A turn is over. Raises ``ViolationFound``."""
        host, standing = self._host, driver.replica.standing
        positions = (standing.chosen_through, standing.compacted_through, driver.applier.applied_through)
        if positions != self._positions:
            self._positions = positions
            host.checker.on_positions(host.node, host.life, positions)
        if standing.membership is not self._followed:
            self._followed = standing.membership
            host.checker.members.on_followed(host.node, standing.membership)
        if driver.applier.is_bare and standing.is_voting and not standing.is_witness:
            told = f"{node_name(host.node)} votes, is no witness, and has no state to lead with"
            raise violation("a voter keeps the state", told)
        self._look_at_flushes(driver, now_s)
        if driver.deadline_s <= now_s and not driver.is_due:
            self._on_spin(driver)
        else:
            self._spins = 0

    def _look_at_flushes(self, driver: Driver, now_s: float) -> None:
        """However busy a node is, what a crash has applied again is bounded; time without turns counts little."""
        host, jobs, interval_s = self._host, driver.jobs, driver.options.flush_interval_s
        passed_s, self._turn_at_s = now_s - self._turn_at_s, now_s
        is_done = driver.applier.is_flushed or jobs.flushes != self._flushes
        if is_done or jobs.is_installing or jobs.is_full or host.weather.is_state_hanging:
            self._flushes, self._unflushed_s = jobs.flushes, 0.0
            return
        self._unflushed_s += min(passed_s, interval_s)
        if self._unflushed_s > FLUSHES_LATE_MAX * interval_s + host.options.flush_s:
            told = f"{node_name(host.node)} has made nothing durable of what it applies"
            raise violation("flushes in time", f"{told} for {self._unflushed_s:.3f} s, and should each {interval_s} s")

    def _on_spin(self, driver: Driver) -> None:
        """A deadline that a turn leaves in the past costs the real node a processor."""
        self._spins += 1
        if self._spins > SPINS_MAX:
            told = f"{node_name(self._host.node)} takes turn after turn with nothing to do"
            raise violation("no spinning", f"{told}; it asked for one at {driver.deadline_s:.6f} s")
