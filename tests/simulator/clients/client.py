"""Simulated applications that use the production client protocol.

They submit commands singly or several at a time, make linearizable and stale reads, watch, cancel calls and restart.
Every result is recorded in the ``History``.
"""

import math
import random as random_module
from collections import Counter
from collections.abc import Collection, Sequence
from typing import ClassVar, assert_never

import attrs

from replog.apply.submission_format import Commands
from replog.client.core.reads import Read
from replog.client.core.session_identity import Identity
from replog.client.core.watches import WatchState
from replog.client.options import ClientOptions
from replog.client.pending_submits import Call, CallGroup
from replog.errors import Overloaded, StorageFull
from replog.paxos.ballot import NodeId
from replog.paxos.membership import Membership
from replog.sim.workload import Workload
from tests.simulator.checkers.linearizability import History
from tests.simulator.checkers.session_model import Place
from tests.simulator.host.host import Host
from tests.simulator.scheduler import Scheduler

from .io_loop import SimIoLoop
from .links import LinkFaultParameters
from .watcher import Watcher

RESTART_CHECK_S = 0.25
READS_MAX = 2
READER_THINK_S = 0.015
READER_MOVE_RATE = 0.5
"""The probability that an idle reader moves to a random node. Otherwise elections would leave it at the leader."""


@attrs.define(kw_only=True)
class ClientParameters:
    """The behaviour of the simulated clients and the faults on their connections."""

    links: LinkFaultParameters
    options: ClientOptions
    endpoints: Collection[NodeId] = ()
    """The nodes whose addresses a client is given. If empty, it is given all members."""
    think_s: float = 0.01
    burst_max: int = 4
    outstanding_max: int = 8
    group_rate: float = 0.3
    """The probability that a burst of commands is submitted as a single call."""
    read_rate: float = 0.3
    stale_rate: float = 0.3
    min_slot_rate: float = 0.0
    """The probability that a read must see the newest slot that any client has observed."""
    reader_rate: float = 0.0
    """The probability that a client only reads, so that no command redirects it to the leader. The first one writes."""
    timeouts_s: Sequence[float] = (0.1, 0.5, 3.0, math.inf)
    abandon_rate: float = 0.0
    """The probability that a client cancels a pending call instead of making a new request."""
    submission_bytes_max: int = 2**20
    restart_rate: float = 0.0
    """The probability, every ``RESTART_CHECK_S`` seconds, that the application exits or crashes and then restarts."""


@attrs.define(eq=False)
class _Caller:
    """The counterpart of a task that waits in ``submit`` or ``submit_many``.

    Attributes:
        floor: The highest log position that any client had observed when the call started.
        commands: The number of commands in the call.
        record: The call, or the group in which this caller has position ``index``.
    """

    floor: Place
    commands: int
    record: Call | CallGroup
    index: int = 0


class SimulatedClient:
    """A simulated application that keeps its client identity across restarts."""

    _kind: ClassVar[type[Commands]] = Commands

    def __init__(
        self,
        number: int,
        scheduler: Scheduler,
        hosts: dict[NodeId, Host],
        history: History,
        workload: Workload,
        parameters: ClientParameters,
    ) -> None:
        self.number = number
        self.name = f"client/{number}" if number % 2 else ""
        """The client identity from its certificate. Even-numbered clients have no certificate."""
        self.is_active = True
        """Whether the client still makes new requests."""
        self.answered = 0
        self.reads_linearizable = 0
        self.reads_stale = 0
        self.count: Counter[str] = Counter()
        """The errors and recovery actions of this client, by kind."""
        self._scheduler = scheduler
        self._hosts = hosts
        self._history = history
        self._workload = workload
        self._parameters = parameters
        self._random: random_module.Random = scheduler.stream(f"client {number}")
        self._calls: dict[_Caller, None] = {}
        self._reads: dict[Read, Place] = {}
        self._command_number = 0
        self._read_random = scheduler.stream(f"client reads {number}")
        self._is_reader = number > 0 and self._read_random.random() < parameters.reader_rate
        self.next_sequence = 1
        """The next sequence number, as an adversary could infer it from the log."""
        self.watcher: Watcher | None = None
        self._begin_program()

    def _begin_program(self) -> None:
        self._io_loop = SimIoLoop(
            self._scheduler,
            self._hosts,
            self._parameters.links,
            self._parameters.options,
            self._random,
            self._on_ended,
            lambda: self._history.on_again(self.number, self._scheduler.now_s),
            self.count,
            self.name,
            self._parameters.endpoints,
        )
        self._io_loop.session.submit_as(self._kind)
        self._io_loop.session.limit(self._parameters.submission_bytes_max)
        if self.watcher is not None:
            self.watcher.start(self._io_loop)

    def watch(self, random: random_module.Random) -> None:
        """Start keeping a copy of a key prefix."""
        self.watcher = Watcher(self._scheduler, self._history, random, self.count, is_export=self._kind is not Commands)
        self.watcher.start(self._io_loop)

    @property
    def session(self) -> int:
        return self._io_loop.session.number

    @property
    def identity(self) -> Identity:
        """The key and secret of the client's session."""
        return self._io_loop.session.identity

    @property
    def is_idle(self) -> bool:
        """Whether all calls and reads have finished and the client protocol has no pending work."""
        return not self._calls and not self._reads and not self._io_loop.has_calls

    def refresh_endpoints(self, membership: Membership, up: Collection[NodeId]) -> None:
        """Give the client the current member addresses if it knows the address of no running node (``up``)."""
        self._io_loop.refresh_endpoints(membership, up)

    def start(self) -> None:
        self._scheduler.after(self._random.random() * self._parameters.think_s, self._think)
        if self._parameters.restart_rate:
            self._scheduler.after(RESTART_CHECK_S, self._maybe_restart)

    # --- requests ---

    def _think(self) -> None:
        if not self.is_active:
            return
        random = self._random
        parameters = self._parameters
        think_s = READER_THINK_S if self._is_reader else parameters.think_s
        self._scheduler.after(random.expovariate(1.0 / think_s), self._think)
        if parameters.abandon_rate and self._calls and random.random() < parameters.abandon_rate:
            self._abandon(random.choice(list(self._calls)))
        elif self._is_reader or random.random() < parameters.read_rate:
            self._ask_read()
        else:
            self.ask_commands()

    def ask_commands(self) -> None:
        """Submit a burst of commands, unless ``outstanding_max`` of them are still unanswered."""
        random = self._random
        parameters = self._parameters
        capacity = parameters.outstanding_max - sum(caller.commands for caller in self._calls)
        count = min(capacity, random.randint(1, parameters.burst_max))
        if count <= 0:
            return
        payloads = []
        for _ in range(count):
            self._command_number += 1
            payloads.append(self._command())
        is_group = count > 1 and random.random() < parameters.group_rate
        deadline_s = self._deadline_s()
        floor = self._history.floor
        for together in [payloads] if is_group else [[one] for one in payloads]:
            self._begin(together, deadline_s, floor)
        self._io_loop.wake_up()

    def _command(self) -> bytes:
        return self._workload.command(self._random, self.number, self._command_number)

    def _begin(self, payloads: list[bytes], deadline_s: float, floor: Place) -> None:
        """Queue one command as ``submit`` does, or several as ``submit_many`` does."""
        session = self._io_loop.session
        call = Call(payloads, deadline_s)
        caller = call.waiter = _Caller(floor, len(payloads), call)
        self._calls[caller] = None
        try:
            if len(payloads) > 1:
                session.add(call)
            elif refusal := session.shed(payloads[0], deadline_s, self._scheduler.now_s):
                self.count["client_call_shed"] += 1
                raise refusal
            else:
                group = session.join(payloads[0], deadline_s)
                caller.record = group
                caller.index = len(group.payloads) - 1
                group.waiters[caller.index] = caller
        except (Overloaded, StorageFull) as error:
            call.error = error
            self._on_call_ended(call)

    def _ask_read(self) -> None:
        if self._is_reader and self.is_idle and self._read_random.random() < READER_MOVE_RATE:
            self._io_loop.leave(is_killed=False)
            self._begin_program()
        if len(self._reads) < READS_MAX:
            is_stale = self._random.random() < self._parameters.stale_rate
            request = self._workload.query(self._random, self.number)
            min_slot = self._history.floor[0] if self._read_random.random() < self._parameters.min_slot_rate else 0
            self.count["min_slot_read"] += min_slot > 0
            read = Read(request, self._deadline_s(), is_stale=is_stale, min_slot=min_slot)
            self._reads[read] = self._history.floor
            read.error = self._io_loop.reads.shed(read.deadline_s, self._scheduler.now_s)
            if read.error is not None:
                self._on_read_ended(read)
                return
            self._io_loop.read(read)
            self._io_loop.wake_up()

    def _deadline_s(self) -> float:
        return self._scheduler.now_s + self._random.choice(self._parameters.timeouts_s)

    def _abandon(self, caller: _Caller) -> None:
        """Cancel a call. Its caller receives no result."""
        self.count["client_abandoned"] += 1
        record = caller.record
        self._io_loop.session.abandon_call(record if isinstance(record, Call) else record.split()[caller.index])
        del self._calls[caller]

    # --- results ---

    def _on_ended(self, ended: Call | CallGroup | Read | WatchState) -> None:
        match ended:
            case CallGroup():
                for call in ended.split():
                    self._on_call_ended(call)
            case Call():
                self._on_call_ended(ended)
            case Read():
                self._on_read_ended(ended)
            case WatchState():
                assert self.watcher is not None
                self.watcher.on_woken()
            case _:
                assert_never(ended)
        if self.watcher is not None:
            self.watcher.await_latest_slot()

    def _on_call_ended(self, ended: Call) -> None:
        caller: _Caller = ended.waiter
        del self._calls[caller]
        self._history.on_call_ended(ended, self.session, caller.floor, self._scheduler.now_s)
        done = len(ended.payloads) - ended.results.count(None)
        self.answered += done
        if done:
            self.next_sequence = ended.first_sequence + len(ended.payloads)
        if done < len(ended.payloads):
            self.count[f"client_call_{type(ended.error).__name__}"] += 1

    def _on_read_ended(self, read: Read) -> None:
        self._history.on_read_ended(read, self._reads.pop(read), self._scheduler.now_s)
        if read.answer is None:
            self.count["client_read_Unavailable"] += 1
            return
        self.answered += 1
        self.count["query_failed"] += read.error is not None
        if read.is_stale:
            self.reads_stale += 1
        else:
            self.reads_linearizable += 1

    # --- restarts ---

    def _maybe_restart(self) -> None:
        if not self.is_active:
            return
        self._scheduler.after(RESTART_CHECK_S, self._maybe_restart)
        if self._random.random() < self._parameters.restart_rate:
            is_killed = self._random.random() < 0.5
            self.count["client_killed" if is_killed else "client_left"] += 1
            self._io_loop.leave(is_killed=is_killed)
            self._begin_program()
