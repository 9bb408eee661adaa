"""One simulated node process: the production driver running on simulated disks and connections.

Only the durable part of the log and the last flush of the state store survive a crash. Everything else is recreated
at the next start.

As in production, the driver runs an iteration when an event arrives, while it has work left, and when
its deadline passes. The process can be slowed down, paused or killed.
"""

import math
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any

from replog.errors import MemberRemoved, SchemaChanged, SetBack, StateDiverged, StorageError, UnsupportedVersion
from replog.node.assembly import DriverDependencies, Origin, assemble_driver
from replog.node.driver.driver import Driver
from replog.node.driver.stage_latency import LONG_TURN_S
from replog.node.driver.startup_reconciliation import reconcile
from replog.node.interface.events import (
    CommitsAwaited,
    Event,
    HandOver,
    ListensBeyondLoopback,
    LogFull,
    PeerClosed,
    PeerOpened,
    PrepareToStop,
    StopApplying,
)
from replog.node.interface.io_ports import Ports
from replog.paxos.ballot import NodeId, Slot, node_name
from replog.paxos.messages import Message
from replog.paxos.recovered_state import RecoveredState
from replog.paxos.replica import Replica
from replog.sim.report import Findings
from replog.sim.workload import Workload
from replog.state_machine import StateMachine
from replog.storage.log.journal.store import JournaledLogStore
from replog.storage.state.memory_store import MemoryStateStore
from tests.simulator.checkers.protocol import ProtocolChecker, Violation, ViolationFound
from tests.simulator.code_versions import Code
from tests.simulator.disk import SimDisk
from tests.simulator.network import Network
from tests.simulator.scheduler import Scheduler

from .client_connections import FarEnd, SimClients, SimLink
from .instrumentation import TraceLog, TurnWatch, WatchedApplier, WatchedReplica, sizes_of
from .options import STATE_RESERVE_BYTES, DiskFaultParameters, HostOptions
from .peer_connections import SimPeers
from .storage_io import Killed, SimLogPort, SimStatePort
from .version_selection import VersionSelection


class Recovery:
    """Crash recovery for one node. Each start randomly enables the journal and may be interrupted by a power loss."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._random = host.scheduler.stream(f"starts {host.node}")
        self._is_journaled = False

    def recover(self) -> tuple[JournaledLogStore, RecoveredState] | None:
        """Open the log and reconcile it with the state store. Return None if a power loss interrupted the start."""
        host = self._host
        disk = host.disk
        was_journaled = self._is_journaled
        self._is_journaled = self._random.random() < host.options.journal_rate
        if self._random.random() < host.start_cut_rate:
            disk.cut_after(self._random.randrange(2))
        is_pending = disk.file.records_pending > 0
        try:
            log = disk.open(
                is_journaled=self._is_journaled,
                clock=lambda: host.scheduler.now_s,
                checkpoint_age_s=host.options.checkpoint_age_s,
            )
            host.load_code()
            applier = self._first_applier()
            recovered = reconcile(log, applier.applied_through, host.store.installed_through, applier.membership)
        except StorageError:
            if not disk.has_failed:
                raise
            host.count["start_cut"] += 1
            return None
        finally:
            disk.power_on()
        host.checker.on_recovered(host.node, disk, disk.log)
        disk.follow_log()
        if is_pending:
            host.trace_line(lambda: f"-- {node_name(host.node)} takes its journal over")
            host.count["journal_replayed"] += 1
        host.count["journal_switched"] += host.run_number > 1 and self._is_journaled != was_journaled
        host.count["journal_not_made"] += bool(log.lack)
        return log, recovered

    def _first_applier(self) -> WatchedApplier:
        """Choose the release and state machine versions for this start, and return an applier that runs them.

        If they cannot open the stored state, retry with the newest ones.
        """
        host = self._host
        founders = host.disk.identity.membership.members
        members = host.checker.members.newest.members
        while True:
            host.release.choose(host.machine, host.store, is_founder=host.node in founders and host.node in members)
            try:
                return host.new_applier()
            except UnsupportedVersion as error:
                self.on_refusal(error)
            except SchemaChanged as error:
                self.roll_forward(error)
                host.load_code()

    def roll_forward(self, error: SchemaChanged) -> None:
        """Give the new code back to a node that has refused a rollback. Raise ``error`` if it refused the new code."""
        host = self._host
        if host.newest_code.behaviour == host.running_code.behaviour:
            raise error
        host.trace_line(lambda: f"-- {node_name(host.node)} refuses the old code: {error}")
        host.count["rollback_refused"] += 1
        host.code = host.newest_code

    def on_refusal(self, error: UnsupportedVersion) -> None:
        """Record that the node's code lacks the version in force. Raise ``ViolationFound`` if no code has it."""
        host = self._host
        if host.release.is_complete:
            raise ViolationFound(Violation("versions", f"{node_name(host.node)}: {error}"))
        host.count["version_unsupported"] += 1
        host.release.has_refused = True

    def after(self, error: StorageError) -> str:
        """Prepare the disk for the restart after a fatal storage error, and return the reason for the crash.

        Raises:
            SetBack: The node reported a rollback although its disk was not rolled back, which is a bug.
        """
        host = self._host
        disk = self._host.disk
        if isinstance(error, SetBack):
            if not disk.is_set_back:
                raise error
            host.log.abstain(f"its disk was rolled back: {error.lack}")
            disk.follow_log()
            return "its disk was rolled back"
        disk.replace()
        host.count["write_failed"] += 1
        return f"its disk failed: {type(error).__name__}"


MEASURE_EVERY_FLUSHES = 4
"""The number of flush intervals between two checks of a node's memory use."""
SHUTDOWN_STEP_S_MAX = 0.3
SHUTDOWN_POLL_S = 0.01
REFORMATTED_INCARNATION = b"reformatted"
"""The incarnation of nodes that were reformatted together. They have never met, so they accept each other."""


def address_of(node: NodeId) -> str:
    """Return the simulated network address of ``node``."""
    return f"{node_name(node)}:1"


class Host:
    """A simulated process that can be crashed, paused and restarted from its disks. Implements ``HostContext``."""

    def __init__(
        self,
        scheduler: Scheduler,
        network: Network,
        checker: ProtocolChecker,
        workload: Workload,
        options: HostOptions,
        disk: SimDisk,
    ) -> None:
        self.node = disk.identity.node
        self.address = address_of(self.node)
        self.first_incarnation = b"%d" % self.node
        """The incarnation under which the others know this node."""
        self.scheduler = scheduler
        self.network = network
        self.checker = checker
        self.workload = workload
        self.code = Code("old", workload.machine)
        """The code that the process runs from its next start on."""
        self.newest_code = self.code
        """The code that the process gets after it has refused a rollback."""
        self.is_shutting_down = False
        self.options = options
        self.release = VersionSelection(options, scheduler.stream(f"releases {self.node}"))
        self.disk = disk
        self.store = MemoryStateStore()
        self.random = scheduler.stream(f"host {self.node}")
        self.stack = scheduler.stream(f"stack {self.node}")
        self.cuts = scheduler.stream(f"cuts {self.node}")
        self.peers: dict[NodeId, Host] = {}
        self.later_members: set[NodeId] = set()
        """The members that the configuration lists in addition to the founders."""
        self.run_number = 0
        self.is_up = False
        self.is_paused = False
        self.has_expired_certificate = False
        """Whether clients cannot open new connections to this node."""
        self.wall_skew_ms = 0
        """The offset of this node's wall clock from true time."""
        self.clock_rate = options.clock_rate
        self.install_crash_rate = options.install_crash_rate
        self.start_cut_rate = options.start_cut_rate
        self.count: Counter[str] = Counter()
        """The faults that occurred in this process, by kind."""
        self.findings = Findings()
        self.checks_invariants = False
        """Whether to check the state machine's invariants after every command."""
        self.commands_applied = 0
        self.commands_failed = 0
        self.elections = 0
        self.messages_sent = 0
        self.spent_s = 0.0
        """The simulated time that the current driver turn has used."""
        self.violation: Violation | None = None
        """A violation to raise after the current turn, because the driver would catch it if it were raised earlier."""
        self._faults = DiskFaultParameters()
        self._busy_until_s = 0.0
        self._recovery = Recovery(self)
        self.machine: StateMachine  # one instance per start, as in production: it survives snapshot installs
        self.running_code: Code
        self.log: JournaledLogStore
        self.links: SimClients
        self.peer_links: SimPeers
        self.driver: Driver

    # --- state ---

    @property
    def replica(self) -> Replica | None:
        return self.driver.replica if self.is_up else None

    @property
    def is_leading(self) -> bool:
        return self.is_up and self.driver.replica.is_leading

    @property
    def applied_through(self) -> Slot:
        return self.driver.applied_through

    @property
    def durable_through(self) -> Slot:
        """The last applied slot that would survive a crash."""
        return self.store.durable_through

    @property
    def faults(self) -> DiskFaultParameters:
        return self._faults

    @faults.setter
    def faults(self, faults: DiskFaultParameters) -> None:
        before, self._faults = self._faults, faults
        if faults.has_no_space != before.has_no_space:
            self.disk.log.slots_free = 0 if faults.has_no_space else math.inf
        self.store.available_bytes = faults.state_available_bytes
        self.store.reserve_bytes = STATE_RESERVE_BYTES
        self.store.is_bloated_by_reader = faults.has_long_reader
        if self.is_up and (faults.is_full, faults.has_no_space) != (before.is_full, before.has_no_space):
            self.put(LogFull(faults.is_full, faults.is_full and faults.has_no_space))

    @property
    def is_foreign(self) -> bool:
        """Whether the disk was reformatted under an existing node id, which makes the other nodes refuse it."""
        return self.disk.identity.incarnation != self.first_incarnation

    def incarnation_of(self, peer: NodeId) -> bytes:
        """Return the data directory id (incarnation) that this node has stored for ``peer``, as in ``KnownPeers``."""
        other = self.peers[peer]
        if self.disk.identity.incarnation == other.disk.identity.incarnation == REFORMATTED_INCARNATION:
            return REFORMATTED_INCARNATION
        return other.first_incarnation

    def trace_line(self, words: Callable[[], str]) -> None:
        if self.scheduler.trace is not None:
            self.scheduler.trace_line(words())

    # --- starting and stopping ---

    def start(self) -> None:
        """Start the process from its durable state. It stays down if a power loss interrupts recovery."""
        assert not self.is_up
        self.run_number += 1
        self.is_paused = False
        self.store.crash()
        found = self._recovery.recover()
        if found is None:
            return
        self.log, recovered = found
        self.is_up = True
        self.started_at_s = self.scheduler.now_s
        self._is_inside = self._is_turn_due = False
        self._tick_at_s = math.inf
        self._watch = TurnWatch(self)
        self._busy_until_s = self._measured_at_s = self.scheduler.now_s
        self.messages_sent = 0
        self._log_port = SimLogPort(self, self.log, self.random)
        links = SimClients(self)
        peer_links = SimPeers(self)
        self.links = links
        self.peer_links = peer_links
        listed = (*self.disk.identity.membership.members, *sorted(self.later_members))
        origin = Origin(
            node=self.node,
            seeds={node: address_of(node) for node in listed},
            paxos=self.options.paxos,
            options=self.options.node,
            recovered=recovered,
            seed=self.random.getrandbits(64),
            now_s=self._local_s(),
            time_ms=self._wall_ms(),
        )
        dependencies = DriverDependencies(
            make_applier=self.new_applier,
            state_store=self.store,
            ports=Ports(log=self._log_port, state=SimStatePort(self), peers=self.peer_links, clients=self.links),
            clock=lambda: self._local_s() + self.spent_s,
            stopwatch=lambda: self._local_s() + (self.spent_s if self._is_inside else 0.0),
            log=TraceLog(self),
            status=lambda _part: b"{}",
        )
        try:
            with self.release.in_force():
                self.driver = assemble_driver(
                    origin, dependencies, lambda **arguments: WatchedReplica(self, **arguments)
                )
        except UnsupportedVersion as error:
            self._on_unsupported(error)
            return
        self.driver.batches.new_run_ahead = WatchedApplier.run_ahead
        if self.options.listens_beyond_loopback:
            self.driver.put(ListensBeyondLoopback())  # before the first turn, in which a sole voter would lead
        if self.options.awaits_commits:
            self.put(CommitsAwaited(True))
        if self._faults.is_full:
            self.driver.put(LogFull(True, self._faults.has_no_space))
        self.peer_links.connect_all()
        self.later(MEASURE_EVERY_FLUSHES * self.options.node.flush_interval_s, self._measure)
        self.wake()

    def load_code(self) -> None:
        self.machine = self.code.behaviour()
        self.running_code = self.code

    def new_applier(self) -> WatchedApplier:
        """Create an instrumented applier for the current state machine and state store."""
        self._applier = WatchedApplier(self, self.running_code, self.machine, self.findings, self.stack, self.cuts)
        return self._applier

    def crash(self, reason: str) -> bool:
        """Kill the process, losing non-durable data and closing its connections. Return whether it was running."""
        return self._end(f"crashes: {reason}", lambda: self._log_port.cut())

    def stop(self, steps: float = math.inf) -> bool:
        """Shut down cleanly, losing power after ``steps`` disk operations. Return whether the process was running."""
        return self._end("stops", lambda: self._log_port.close(steps))

    def shut_down(self, then: Callable[[], None]) -> None:
        """Stop in the steps of ``node.server``: hand over, flush and exit. Then call ``then``."""
        if self.is_up and not self.is_shutting_down:
            self.is_shutting_down = True
            self._continue_shutdown(self._shutdown_steps(then))

    def _shutdown_steps(self, then: Callable[[], None]) -> Iterator[None]:
        driver = self.driver
        steps: tuple[tuple[Event, Callable[[], bool]], ...] = (
            (PrepareToStop(), lambda: True),
            (HandOver(), lambda: not driver.replica.is_leading),
            (StopApplying(), lambda: not driver.is_due and driver.is_settled),
        )
        for event, is_done in steps:
            end_s = self.scheduler.now_s + SHUTDOWN_STEP_S_MAX
            self.put(event)
            yield
            while not is_done() and self.scheduler.now_s < end_s:
                yield
        self.stop()
        then()

    def _continue_shutdown(self, steps: Iterator[None]) -> None:
        for _ in steps:
            self.later(SHUTDOWN_POLL_S, self._continue_shutdown, steps)
            return

    def _end(self, words: str, finish: Callable[[], None]) -> bool:
        if not self.is_up:
            return False
        self.scheduler.trace_line(f"-- {node_name(self.node)} {words}")
        self.is_up = self.is_shutting_down = False
        self.end_queries()
        finish()
        self.links.on_killed()
        for peer in self.peers.values():
            if peer.is_up and not self.network.is_cut(self.node, peer.node):
                peer.later(self.network.faults.delay_s, peer.peer_links.on_exit_of, self.node, self.run_number)
        return True

    def end_queries(self) -> None:
        """End the threads of the suspended queries, as the exit of a process would."""
        long_queries = self._applier.queries.long
        for number in list(long_queries._queries):  # each would keep its thread
            long_queries.cancel(number)

    def aimed_crash(self, where: str) -> None:
        self.count["aimed_crash"] += 1
        self.crash(where)

    def pause(self) -> None:
        """Pause the process, like SIGSTOP. Incoming events are queued until ``resume``."""
        self.is_paused = True

    def resume(self) -> None:
        self.is_paused = False
        if self.is_up:
            self.wake()

    def replace_disk(self, incarnation: bytes) -> None:
        """Replace the log and the state store with empty ones, keeping the node id."""
        self.disk = self.disk.emptied(incarnation)
        self.store = MemoryStateStore()

    # --- time ---

    def _local_s(self) -> float:
        return self.scheduler.now_s * self.clock_rate

    def _wall_ms(self) -> int:
        return max(0, int(self.scheduler.true_ms()) + self.wall_skew_ms)

    def later(self, delay_s: float, act: Callable[..., None], *arguments: Any) -> None:
        """Call ``act`` after ``delay_s`` seconds, unless the process has stopped or restarted by then."""
        self.scheduler.after(delay_s, self._if_still_running, self.run_number, act, arguments)

    def after_work(self, act: Callable[..., None], *arguments: Any) -> None:
        """Call ``act`` once the work that the current turn has done so far has taken its time.

        A turn is a single event, but a message that follows slow work must not leave before it. Brief work is ignored,
        which saves an event for each message.
        """
        if self._is_inside and self.spent_s >= LONG_TURN_S:
            self.later(self.spent_s - 1e-9, act, *arguments)  # before the next turn, despite rounding
        else:
            act(*arguments)

    def _if_still_running(self, run_number: int, act: Callable[..., None], arguments: tuple[Any, ...]) -> None:
        if run_number == self.run_number and self.is_up:
            act(*arguments)

    # --- turns ---

    def put(self, event: Event) -> None:
        """Queue an event for the driver. A paused or slow process handles several events in one driver iteration."""
        if self.is_up:
            self.driver.put(event)
            self.wake()

    def wake(self) -> None:
        if self.is_paused or self._is_turn_due or self._is_inside:
            return
        delay_s = self._busy_until_s - self.scheduler.now_s
        if self.options.turn_delay_s:
            delay_s = max(delay_s, self.options.turn_delay_s * self.random.random())
        if delay_s > 0:
            self._is_turn_due = True
            self.later(delay_s, self._turn)
        else:
            self._turn()

    def _tick_due(self, at_s: float) -> None:
        if at_s == self._tick_at_s:
            self._tick_at_s = math.inf
            self.wake()

    def _turn(self) -> None:
        self._is_turn_due = False
        if self.is_paused:
            return
        driver = self.driver
        self._is_inside = True
        self.spent_s = 0.0
        now_s = max(self._local_s(), driver.now_s)  # rounding can put a delayed turn just before the previous one
        try:
            with self.release.in_force():
                self.driver.turn(now_s, self._wall_ms())
        except Killed:
            assert not self.is_up
        except StateDiverged:
            self.crash("its state diverged")
        except UnsupportedVersion as error:
            self._on_unsupported(error)
        except SchemaChanged as error:
            self._recovery.roll_forward(error)
            self.crash("its code does not match the snapshot")
        except MemberRemoved:
            self.count["removed_node_ended"] += 1
            self._end("ends: it was removed", self._log_port.cut)
        except StorageError as error:
            self.crash(self._recovery.after(error))
        finally:
            self._is_inside = False
        if self.is_up:
            self._after_turn(driver)

    def _on_unsupported(self, error: UnsupportedVersion) -> None:
        self._recovery.on_refusal(error)
        self.crash("its code lacks the version in force")

    def _after_turn(self, driver: Driver) -> None:
        if self.violation is not None:
            raise ViolationFound(self.violation)
        now_s = self.scheduler.now_s
        self._watch.on_turn(driver, now_s * self.clock_rate)
        self._busy_until_s = now_s + self.spent_s
        self.peer_links.announce_profile()
        if driver.wiped_disk_detector.inquiries:
            self.peer_links.ask_identity()
        if driver.is_due:
            self.count["turn_cut"] += self.spent_s >= self.options.node.turn_s_max
            self._is_turn_due = True
            self.later(max(self.spent_s, 1e-6), self._turn)
        at_s = driver.deadline_s / self.clock_rate
        if at_s < self._tick_at_s and (at_s := max(at_s, now_s + 1e-6)) < self._tick_at_s:
            self._tick_at_s = at_s
            self.later(at_s - now_s, self._tick_due, at_s)

    # --- links ---

    def receive(self, run_number: int, sender: NodeId, incarnation: bytes, message: Message) -> None:
        """Deliver a peer's message, unless the sender was reformatted and so has another data directory id (P9)."""
        if not self.is_up or run_number != self.run_number or self.network.is_cut(sender, self.node):
            return
        if self.peer_links.is_either_reformatted(sender, incarnation):
            self.count["incarnation_refused"] += 1
            return
        on_arrival = self.checker.arrivals.get(type(message))
        if on_arrival is not None:
            on_arrival(self.node, sender, message)
        self.peer_links.receive(sender, message)

    def open_client(self, far: FarEnd) -> SimLink:
        """Accept a client connection and return the node's end of it."""
        return self.links.open(far)

    def on_link_opened(self, peer: NodeId) -> None:
        self.peer_links.on_opened(peer)
        self.put(PeerOpened(peer, self.peer_links.remembered_by(peer), profile=self.peer_links.profile_of(peer)))
        self.peer_links.request_watermark(peer)

    def on_link_closed(self, peer: NodeId) -> None:
        self.put(PeerClosed(peer))

    def reset_link(self, peer: NodeId) -> None:
        """Close this end of the connection to ``peer`` and reopen it 2 ms later."""
        self.later(0.0, self.on_link_closed, peer)
        self.later(0.002, self.on_link_opened, peer)

    # --- resource checks ---

    def _measure(self) -> None:
        seconds = self.scheduler.now_s - self._measured_at_s
        self.checker.on_measured(self.node, sizes_of(self.driver), self.messages_sent, seconds)
        self.messages_sent = 0
        self._measured_at_s = self.scheduler.now_s
        self.later(MEASURE_EVERY_FLUSHES * self.options.node.flush_interval_s, self._measure)

    def violations(self) -> list[str]:
        applier = self._applier
        return (
            [] if applier.is_stateless or applier.is_inside_slot or applier.code_fit.is_other else applier.violations()
        )
