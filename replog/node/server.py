"""One running replica: the driver with real links, disks, threads and time under it.

It takes the driver's turns: at once for what a peer sends or a disk finishes, because somebody waits for what comes of
it; from a task of its own for what clients send, so that everybody who is ready puts an event in first. Turns and
queries have one entrance (``guarded``), and whatever comes out of it ends the node with its reason, in one place
(``fail``): half a node must not go on, so from then on nothing is said, applied or written.

Never: decide what an event means; do anything after a failure.
"""

from __future__ import annotations

import math
import random
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, TypeVar

import trio

from replog.apply.applier import Applier
from replog.apply.fixed_stack import share_process
from replog.apply.tracebacks import TracebackLog
from replog.errors import Unavailable, leaves
from replog.net.memory_budget import Budget
from replog.net.rpc import Answer, ask
from replog.paxos.ballot import node_name
from replog.paxos.replica import Replica
from replog.process.fork import end_child, own
from replog.process.logger import Logger
from replog.state_machine import StateMachine
from replog.storage.log.interface import LogStore
from replog.storage.state.interface import StateStore
from replog.wire.client_messages import Status, StatusRequest
from replog.wire.status import NodeStatus

from .assembly import Origin, assemble_driver
from .driver.driver import Driver
from .driver.reconcile import reconcile
from .driver.stage_latency import LONG_TURN_S
from .event_log import EventMemory, SteadyLog
from .interface.events import (
    Event,
    HandOver,
    SlotAwaited,
    StopApplying,
)
from .interface.ports import Ports
from .monitoring.admin_source import told
from .monitoring.sampler import Sampler
from .monitoring.slow_turns import LongTurns
from .monitoring.status import report
from .recording.interceptors import DriverDependencies
from .recording.recorder import Recorder
from .runtime.handshake import Handshake, PeerMemory
from .runtime.identity_requests import IdentityRequests
from .runtime.link_handler import LinkHandler
from .runtime.log_worker import LogPort
from .runtime.rollback_check import ASKED_WITHIN_S, RollbackCheck
from .runtime.state_worker import StatePort
from .runtime.timer import Alarm
from .settings import ReplicaConfig
from .transport.authentication import Trust
from .transport.certificate_reload import CertificateReloader
from .transport.link_log import LinkLog
from .transport.transport import Transport

log = Logger(__name__)

_T = TypeVar("_T")
_BUSY_WORD_INTERVAL_S = 0.1
_LEAVE_POLL_S = 0.005


class Node:
    """One replica with its disk, links and clients. Made by ``embedding``; ``run`` is its life.

    Parameters
    ----------
    config: settings.
    machine: the state machine.
    log_store, state_store: opened by the caller, who also closes them.
    memory: which incarnation of each peer is let in.
    recorder: records this life; closed by the caller.
    """

    def __init__(
        self,
        config: ReplicaConfig,
        machine: StateMachine,
        log_store: LogStore,
        state_store: StateStore,
        memory: PeerMemory,
        *,
        recorder: Recorder | None = None,
    ) -> None:
        identity = log_store.identity
        self.node = identity.node
        self.log = EventMemory(SteadyLog(log.bind(node=node_name(self.node))))
        self.identity = identity
        self.config = config
        self.log_store = log_store
        self.state_store = state_store
        self._parked: trio.lowlevel.Task | None = None
        self._alarm = Alarm(self._on_alarm)
        self._failure: BaseException | None = None
        self._is_inside = False
        self.is_forked_off = False
        """Whether this is a child of the process that the node runs in."""
        self._life = trio.CancelScope(shield=True)
        self._began_s = trio.current_time()
        self._clock = trio.lowlevel.current_clock().current_time  # ``trio.current_time`` at a quarter of its cost
        self.long_turns = LongTurns(self.log)
        self.admin_address = ""  # where its admin listener listens, if it does
        self.pulse = Sampler(self)
        self.log_port = LogPort(log_store, config, self)
        self.state_port = StatePort(state_store, self.put)
        self.doors = LinkHandler(self)
        self._notes = LinkLog(self.log, trio.current_time)
        self.transport: Transport = _transport(self, self.doors, self._notes)
        self.certificates = CertificateReloader(self.transport, self.log)
        self.recollections = RollbackCheck(self, partial(_ask_memory, self.transport.trust))
        self.driver: Driver
        self.driver, self._entrance = self._begin_life(machine, recorder)
        self._identity_requests = IdentityRequests(
            identity, self.driver.identity_check, self.transport.trust, self.put_at_once
        )
        self.address = config.bind or self.driver.following.reach.own_address  # empty: nobody says where it is
        self.doors.open(Handshake(identity, config, memory, self.driver, self.transport.peer_links))
        own(self)

    def _begin_life(self, machine: StateMachine, recorder: Recorder | None) -> tuple[Driver, Driver | Recorder]:
        config, log_store, state_store = self.config, self.log_store, self.state_store
        share_process()
        tracebacks = TracebackLog(self.log, time.monotonic, lambda: self.replica.established_at)
        make_applier = partial(Applier, machine, state_store, config.sessions, node_log=self.log, tracebacks=tracebacks)
        around = DriverDependencies(
            make_applier=make_applier,
            state_store=state_store,
            ports=Ports(log=self.log_port, state=self.state_port, peers=self.transport, clients=self.doors),
            clock=self._clock,
            stopwatch=time.perf_counter,
            log=self._notes,
            status=lambda part: told(self, part),
        )
        origin = Origin(
            node=self.node,
            seeds=config.members,
            paxos=config.paxos,
            options=config.node,
            recovered=reconcile(
                log_store,
                (applier := make_applier()).applied_through,
                state_store.installed_through,
                applier.membership,
            ),
            seed=random.SystemRandom().getrandbits(64),
            now_s=self._began_s,
            time_ms=_wall_ms(),
        )
        return assemble_driver(origin, around, recorder)

    # --- life ---

    async def run(self, listeners: Sequence[trio.SocketListener], task_status: trio.TaskStatus[None]) -> None:
        """Until cancelled (then leave in order: hand over, flush), or until something fails (then raise it)."""
        self.log_port.start()
        if self.log_store.lack:
            self.log.warning("journal_not_made", reason=self.log_store.lack)
        is_working, is_stopping = trio.Event(), trio.Event()
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._live, listeners, is_working, is_stopping, nursery.cancel_scope)
                try:
                    await is_working.wait()
                    task_status.started()
                    await trio.sleep_forever()
                finally:
                    is_stopping.set()
        finally:
            if not self.is_forked_off:
                self.log_port.close()
                self.driver.jobs.close()
                if self._failure is not None:
                    raise self._failure

    async def _live(
        self,
        listeners: Sequence[trio.SocketListener],
        is_working: trio.Event,
        is_stopping: trio.Event,
        outer: trio.CancelScope,
    ) -> None:
        """All tasks of the node, cancelled together: by a failure at once, else when it has left."""
        with self._life:
            async with trio.open_nursery() as nursery:
                await nursery.start(self._work, self.transport.run, listeners, name=self.transport.run)
                for task in (
                    self._take_turns,
                    self._alarm.ring_forever,
                    self.doors.look_at_clients_forever,
                    self.log_port.run,
                    self.state_port.run,
                    self.certificates.run,
                    self.recollections.run,
                    self._identity_requests.run,
                    self.pulse.run,
                ):
                    nursery.start_soon(self._work, task, name=task)
                is_working.set()
                await is_stopping.wait()
                if self.is_forked_off:
                    self._life.cancel()
                with trio.move_on_after(self.config.node.stop_timeout_s):
                    await self._work(self._leave)
                self._life.cancel()
        outer.cancel()

    async def _work(self, task: Callable[..., Awaitable[object]], *arguments: Any, **named: Any) -> None:
        """Run one of the node's tasks; it fails for all of them."""
        try:
            await task(*arguments, **named)
        except BaseException as error:
            if is_cancellation(error):
                raise
            self.fail(unwrapped(error))

    async def _leave(self) -> None:
        """Hand over, so that clients are told where to go instead of waiting; then flush, to replay nothing."""
        driver = self.driver
        if driver.replica.is_leading:
            self.put(HandOver())
            with trio.move_on_after(self.config.node.stop_timeout_s / 4):
                while driver.replica.leader in (None, self.node) and driver.sending.voters_connected:  # noqa: ASYNC110
                    await trio.sleep(_LEAVE_POLL_S)
        self.put(StopApplying())
        while driver.is_due or not (driver.jobs.is_durable or self.is_full()):  # noqa: ASYNC110 - not worth an event
            await trio.sleep(_LEAVE_POLL_S)
        self.log.info("stopped", applied_through=driver.applied_through)

    def fail(self, error: BaseException) -> None:
        """End the node with this reason; nothing is said, applied, or begun to be written any more.

        What the disks are writing at this moment they may finish: nothing rests on it.
        """
        if self._failure is not None:
            return
        if is_cancellation(error):  # one that code kept for itself: raised again it would end nothing
            error = RuntimeError(f"out of a turn came {error!r}")
        self._failure = error
        self.log_port.abandon()
        self.transport.close()
        self._life.cancel()

    def on_forked(self) -> None:
        """This is a child, and the node runs in its parent: here it takes no turn and leaves nothing in order."""
        self._failure = RuntimeError("this replica runs in the process from which this one was forked off")
        self.is_forked_off = True
        self.log_port.on_forked()

    @trio.lowlevel.enable_ki_protection
    def guarded(self, act: Callable[..., _T], *arguments: Any) -> _T | None:
        """The one entrance to the driver's turns and queries; returns what ``act`` does.

        Refused after a failure; what comes out is one, whatever it is; None in both cases. An interrupt from the
        keyboard waits until this is over: it must never look like a command that fails. A child that ``apply`` or
        ``query`` forked off and let come back ends here, and runs nothing of its parent's program.
        """
        if self._failure is not None:
            return None
        assert not self._is_inside, act
        self._is_inside = True
        try:
            return act(*arguments)
        except BaseException as error:
            self.fail(error)
            return None
        finally:
            self._is_inside = False
            if self.is_forked_off:
                end_child()

    # --- turns ---

    def put(self, event: Event) -> None:
        """One event for the next turn."""
        self._entrance.put(event)
        self._wake()

    def put_at_once(self, event: Event) -> None:
        """One event, and a turn for it."""
        self._entrance.put(event)
        self.guarded(self._turn)

    def turn(self) -> None:
        """Take all that waits, do what is asked, answer."""
        self.guarded(self._turn)

    def _turn(self) -> None:
        driver, now_s = self.driver, self._clock()
        self._entrance.turn(now_s, time.time_ns() // 1_000_000)
        took_s = self._clock() - now_s
        self.long_turns.total_s += took_s
        if took_s >= LONG_TURN_S:
            driver.times.on_long_turn(took_s)
            self.long_turns.on_turn(took_s, now_s, driver.applied_through)
        if driver.is_due:
            self._wake()
        if driver.deadline_s != self._alarm.at_s:
            self._alarm.set(driver.deadline_s)
        self.doors.on_turn_taken()

    def _on_alarm(self) -> None:
        self.driver.is_due = True
        self._wake()

    @trio.lowlevel.enable_ki_protection
    def _wake(self) -> None:
        if self._parked is not None:
            task, self._parked = self._parked, None
            trio.lowlevel.reschedule(task)

    @trio.lowlevel.enable_ki_protection
    async def _take_turns(self) -> None:
        """Everybody who is ready puts an event in before this task runs again."""
        while self._failure is None:
            if self.driver.is_due:
                await trio.lowlevel.checkpoint()
            else:
                self._parked = trio.lowlevel.current_task()
                await trio.lowlevel.wait_task_rescheduled(self._unpark)
            if self.driver.is_due:
                self.turn()

    def _unpark(self, _raise_cancel: object) -> trio.lowlevel.Abort:
        self._parked = None
        return trio.lowlevel.Abort.SUCCEEDED

    # --- ``log_port.Turns`` ---

    def is_full(self) -> bool:
        return self.driver.jobs.is_full

    # --- what is asked from inside the program ---

    def answer_stale(self, request: bytes) -> tuple[bytes, bool] | None:
        """The answer to a read by this node's own state as it stands, and whether the query failed; see ``queries``.

        None: a slot is under way, and has had one more turn; ask again. Raises ``Unavailable`` if the node has failed.
        """
        if self.applier.is_inside_slot or self.driver.applying.deadline_s < math.inf:
            self.put_at_once(SlotAwaited())
        answered = None if self.applier.is_inside_slot else self.guarded(self.driver.answer_stale, request)
        if self._failure is not None:
            raise Unavailable("this replica has failed; its own error says why") from self._failure
        return answered

    def status(self) -> NodeStatus:
        """What this node says of itself."""
        return report(self)

    @property
    def replica(self) -> Replica:
        return self.driver.replica

    @property
    def applier(self) -> Applier:
        return self.driver.applier

    @property
    def applied_through(self) -> int:
        return self.driver.applied_through

    @property
    def uptime_s(self) -> float:
        return trio.current_time() - self._began_s


def _transport(node: Node, doors: LinkHandler, notes: LinkLog) -> Transport:
    config = node.config
    return Transport(
        node.node,
        doors,
        config.transport,
        notes,
        Budget(config.node.clients_bytes_max),
        Trust(config.tls),
        member_count=len(config.members),
    )


async def _ask_memory(trust: Trust, address: str) -> Answer[Status]:
    return await ask(address, StatusRequest(1, "memory"), Status, timeout_s=ASKED_WITHIN_S, tls=trust.shown)


def is_cancellation(error: BaseException) -> bool:
    """Whether a task was told to end, and nothing else happened: a nursery inside it makes a group of that."""
    return all(isinstance(leaf, trio.Cancelled) for leaf in leaves(error))


def unwrapped(error: BaseException) -> BaseException:
    """The one exception that nurseries wrapped, or the group if there are several; cancellations are no causes."""
    inner = error
    while isinstance(inner, BaseExceptionGroup):
        causes = [cause for cause in inner.exceptions if not isinstance(cause, trio.Cancelled)]
        if len(causes) != 1:
            return error
        inner = causes[0]
    return inner


def _wall_ms() -> int:
    return time.time_ns() // 1_000_000
