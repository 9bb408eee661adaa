"""The simulator's driver of a ``LeaseMachine``: a process with a clock and a client, whose tasks perform steps."""

import math
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from random import Random
from typing import Any, assert_never

from replog.client.core.watches import WatchState
from replog.client.pending_submits import Call, Receipt
from replog.errors import OutcomeUnknown, ReplogError
from replog.paxos.ballot import NodeId
from replog.recipes.clients.job_batcher import JobBatcher
from replog.recipes.clients.lease_machine import Pause, Send, Step, Steps, Wait, WatchRow
from replog.service.calls.methods import decode_request
from replog.service.values.value_codecs import pack, unpack
from tests.simulator.checkers.linearizability import History
from tests.simulator.clients.client import ClientParameters
from tests.simulator.clients.io_loop import SimIoLoop
from tests.simulator.host.host import Host
from tests.simulator.scheduler import Scheduler


class Cancelled(BaseException):
    """Thrown into a task that is cancelled."""


class Process:
    """One run of a program that holds leases. It can be paused and killed, and its clock drifts.

    Args:
        number: Identifies the process among all clients of the simulation.
        count: Counts faults and outcomes, by kind.

    Attributes:
        is_blocking: Whether it behaves like threads, which cannot be cancelled, instead of like async tasks.
        on_sent: Called after each command was sent.
        crash: Kills the process, and starts another one.
        batchers: What its workers share, by the name of their queue.
        replies: For each taker, when the last answered request for its job was sent, in true time, and its slot.
        round_trips: For each command that was answered, when the reply came and how long it took, in true time.
    """

    def __init__(
        self,
        number: int,
        scheduler: Scheduler,
        hosts: dict[NodeId, Host],
        history: History,
        parameters: ClientParameters,
        random: Random,
        count: Counter[str],
    ) -> None:
        self.number = number
        self.scheduler = scheduler
        self.history = history
        self.random = random
        self.count = count
        self.is_blocking = random.random() < 0.4
        self.timeout_s = random.choice((0.3, 10.0))
        self.on_sent: Callable[[], None] = lambda: None
        self.crash: Callable[[], None] = self.kill
        self.batchers: dict[str, JobBatcher] = {}
        self.replies: dict[str, tuple[float, int]] = {}
        self.round_trips: list[tuple[float, float]] = []
        self.tasks: dict[Task, None] = {}
        self.waiting: dict[Call | WatchState, Callable[[], None]] = {}
        """What to do when the client protocol finishes a call or has news for a watch."""
        self._clock_rate = random.choice((0.95, 1.0, 1.05))
        self._clock_offset_s = random.uniform(-100, 100)
        self._paused_until_s = 0.0
        self._is_alive = True
        self._serial = 0
        self.io_loop = SimIoLoop(
            scheduler,
            hosts,
            parameters.links,
            parameters.options,
            random,
            lambda woken: self.waiting.pop(woken, lambda: None)(),
            lambda: history.on_again(number, scheduler.now_s),
            count,
            "",
        )

    def clock_at(self, true_s: float) -> float:
        """Return what the process's monotonic clock shows at a true time."""
        return true_s * self._clock_rate + self._clock_offset_s

    def now_s(self) -> float:
        return self.clock_at(self.scheduler.now_s)

    def delay_until(self, until_s: float) -> float:
        """Return the true time that passes until the process's clock has reached ``until_s``."""
        return max(0.0, (until_s - self.now_s()) / self._clock_rate) + 1e-9

    def new_serial(self) -> int:
        """Return a number that is unique in this process."""
        self._serial += 1
        return self._serial

    def after(self, delay_s: float, act: Callable[..., None], *arguments: Any) -> None:
        """Call ``act`` after a delay and after any pause, unless the process is killed before."""
        if delay_s < math.inf and self._is_alive:
            self.scheduler.after(delay_s, self._run, act, arguments)

    def _run(self, act: Callable[..., None], arguments: tuple[Any, ...]) -> None:
        if self._is_alive and (left_s := self._paused_until_s - self.scheduler.now_s) > 0:
            self.after(left_s + 1e-9, act, *arguments)
        elif self._is_alive:
            act(*arguments)

    def note_reply(self, request: bytes, sent_s: float, slot: int) -> None:
        """Record an answered command under its takers, which may belong to other workers than its sender."""
        given = decode_request(request).arguments
        shared = [taker for taker, _ in (*given.get("idle", ()), *given.get("ahead", ()))]
        self.replies |= dict.fromkeys([given.get("taker", ""), *given.get("takers", ()), *shared], (sent_s, slot))
        if "idle" in given:
            self.count["job_batch"] += 1

    def pause(self, duration_s: float) -> None:
        self.trace(f"is paused for {duration_s:.3f} s")
        self._paused_until_s = max(self._paused_until_s, self.scheduler.now_s + duration_s)

    def kill(self) -> None:
        self.trace("is killed")
        self._is_alive = False
        self.io_loop.leave(is_killed=True)

    def trace(self, words: str) -> None:
        self.scheduler.trace_line(f"process {self.number} {words}")


class Task:
    """Performs the steps of a generator in a process, one at a time.

    Attributes:
        on_reply: Called before the generator gets a reply, with the true time of sending and the slot of the command.
    """

    def __init__(self, process: Process) -> None:
        self._process = process
        self.on_reply: Callable[[float, int], None] = lambda _sent_s, _slot: None
        self._step_number = 0
        self._abandon: Callable[[], None] = lambda: None
        """Stops the I/O of the current step."""
        self._steps: Steps[None]

    def start(self, steps: Steps[None]) -> None:
        self._steps = steps
        self._process.tasks[self] = None
        self._later(0.0, self._advance, None)

    def cancel(self) -> None:
        """Abandon the current step, and raise ``Cancelled`` in the generator."""
        if self in self._process.tasks:
            self._advance(Cancelled())

    def _later(self, delay_s: float, act: Callable[..., None], *arguments: Any) -> None:
        """Call ``act`` after a delay, unless the current step has ended by then."""
        number = self._step_number
        self._process.after(delay_s, lambda: act(*arguments) if number == self._step_number else None)

    def _advance(self, result: object) -> None:
        """End the current step with a result or an exception, and begin the next one."""
        self._abandon()
        self._step_number += 1
        self._abandon = lambda: None
        try:
            step = self._steps.throw(result) if isinstance(result, BaseException) else self._steps.send(result)
        except StopIteration, Cancelled:
            del self._process.tasks[self]
        else:
            self._begin(step)

    def _begin(self, step: Step) -> None:
        delay_s = self._process.delay_until(step.until_s)
        match step:
            case Send(request):
                self._send(request, delay_s)
            case WatchRow():
                self._later(delay_s, self._advance, None)
                self._watch(step)
            case Wait(flag):
                self._later(0.0 if flag is None else delay_s, self._advance, None)
                if flag is not None:
                    stack = ExitStack()
                    stack.enter_context(flag.calling(lambda: self._later(0.0, self._advance, None)))
                    self._abandon = stack.close
            case Pause():
                self._later(delay_s, self._advance, None)
            case _:
                assert_never(step)

    def _send(self, request: bytes, delay_s: float) -> None:
        process = self._process
        session = process.io_loop.session
        sent_s = process.scheduler.now_s
        floor = process.history.floor
        if process.scheduler.trace is not None:
            decoded = decode_request(request)
            process.trace(f"sends {decoded.method} {decoded.arguments}")
        if not process.is_blocking:
            self._later(delay_s, self._advance, OutcomeUnknown.of_request("the call was cancelled at its deadline"))
        timeout_s = min(process.timeout_s, delay_s if process.is_blocking else math.inf)
        call = Call([pack((*unpack(request), (process.number, process.new_serial())))], sent_s + timeout_s)

        def on_ended() -> None:
            process.history.on_call_ended(call, session.number, floor, process.scheduler.now_s)
            self._later(0.0, deliver)

        def deliver() -> None:
            receipt = call.results[0]
            process.trace(f"gets {call.error or receipt!r:.200}")
            if call.error is None and isinstance(receipt, Receipt):
                process.round_trips.append((process.scheduler.now_s, process.scheduler.now_s - sent_s))
                self.on_reply(sent_s, receipt.slot)
                process.note_reply(request, sent_s, receipt.slot)
                self._advance(receipt.reply)
            else:
                self._advance(call.error)

        def abandon() -> None:
            if process.waiting.pop(call, None):
                session.abandon_call(call)

        try:
            session.add(call)
        except ReplogError as error:
            self._later(0.0, self._advance, error)
        else:
            process.waiting[call] = on_ended
            self._abandon = abandon
            process.io_loop.wake_up()
            process.on_sent()

    def _watch(self, step: WatchRow) -> None:
        process = self._process
        state = WatchState(step.row.watch_prefix)
        io_loop = process.io_loop

        def ask() -> None:
            process.waiting[state] = lambda: self._later(0.0, deliver)
            io_loop.watches.want(state, process.timeout_s)
            io_loop.wake_up()

        def deliver() -> None:
            batch, state.batch = state.batch, None
            if batch is None:
                self._advance(state.error)
            elif step.is_news(value := step.row.decode_change(*batch.changes[-1])[1] if batch.changes else None):
                process.trace(f"sees {value}")
                self._advance(value)
            else:
                ask()

        def close() -> None:
            process.waiting.pop(state, None)
            io_loop.watches.close(state)
            io_loop.wake_up()

        self._abandon = close
        ask()
