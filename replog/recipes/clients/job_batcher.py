"""``JobBatcher``: combines the commands of the workers that share a client and a queue (sans-IO).

It works like a group commit, and has no task and no timer. A worker that finds no command of its kind in flight becomes
the *sender*: it sends one command for all workers that wait, and hands out the replies. The two kinds are asking for a
job and finishing one, so two workers that take turns never wait for each other. The longer the round trip, the more
commands of a kind may be in flight, so a distant worker does not wait for another's round trip.

Each worker still has its own lease and its own retries. If a batch's outcome is unknown, or its sender is cancelled,
each worker gets the error that its own command would have had. If the cluster refuses a batch, each sends its own
command.

A node sends no heartbeat during a command, so the handlers of one batch must not take long. The batcher allows two at
first, and more while the replies are quick, like TCP's slow start. The remaining jobs get their own commands.

A crash costs an attempt of each job that is on its way to the process. Jobs whose leases have run out together are also
next to each other in line, so the same crash would hit them again. When such a job gets its last attempt, the other
workers therefore wait a moment before they ask (a *quarantine*). If other requests for a job were already in flight,
the worker gives that job back unstarted, and such requests go one at a time for a while.
"""

import math
import threading
from collections import deque
from collections.abc import Callable, Sequence
from itertools import islice
from typing import Final, NamedTuple

import attrs

from replog.errors import (
    CommandFailed,
    CommandTooLarge,
    OutcomeUnknown,
    Rejected,
    ReplogError,
    StorageFull,
    Unavailable,
)
from replog.recipes.job import SUSPECT_ERRORS, Grant
from replog.recipes.queue_interface import QueueInterface
from replog.service.calls.method_lookup import method_of
from replog.service.calls.methods import is_rejection
from replog.service.values.value_codecs import unpack

from .lease_machine import Send, Steps, Wait
from .lease_stop import Stop

CALLS_MAX: Final = 100
"""The most calls in one batch."""
FIRST_HANDLERS_MAX: Final = 2
HANDLERS_S_MAX: Final = 0.1
"""How long a batch with handlers should take beyond the round trip."""
SENDER_SPACING_S: Final = 0.002
"""One batch of a kind may be in flight for each such part of the round trip."""
ROUND_TRIP_SAMPLES: Final = 128
SERIAL_ASKS_S: Final = 10.0
"""How long after a quarantine the requests for a job go one at a time."""
UNBATCHED_S: Final = 60.0
"""How long the workers send their own commands after a batch has failed."""
QUARANTINE_S_MAX: Final = 0.1
QUARANTINE_SHARE_MAX: Final = 0.1
"""The limits of a quarantine, in seconds and as a share of the lease."""


class BatchReply(NamedTuple):
    """One call's part of the reply to a batch: whether its job was acknowledged, and the jobs of its first takers."""

    is_ended: bool
    grants: list[Grant]


@attrs.define(eq=False)
class JobCall:
    """What one worker wants from the queue.

    Attributes:
        encode: Returns the command that does the same without a batch.
        takers: The ids under which to take jobs. With ``finished``, those jobs are taken ahead.
        finished: The id and the attempt of the job to acknowledge.
        flag: Wakes the worker, when its batch has ended or it may become the sender.
        outcome: What the batch has given, once ``has_ended``. With None, the worker must send its own command.
        must_withdraw: Whether the worker has got a suspect that it must give back.
    """

    encode: Callable[[], bytes]
    worker: str
    result_since: int
    takers: Sequence[str]
    finished: tuple[int, int] | None = None
    result: object = None
    flag: Stop | None = None
    has_ended: bool = False
    outcome: BatchReply | ReplogError | None = None
    must_withdraw: bool = False

    @property
    def kind(self) -> str:
        return "ask" if self.finished is None else "finish"

    def wake(self) -> None:
        if self.flag is not None:
            self.flag.set()


class JobBatcher:
    """The calls of one client to one queue. Several threads may use it.

    Attributes:
        worker_count: How many workers have used it.
    """

    def __init__(self, queue: QueueInterface, now_s: Callable[[], float]) -> None:
        self._queue = queue
        self._now_s = now_s
        self.worker_count = 0
        self._lock = threading.RLock()
        self._unsent_calls: dict[JobCall, None] = {}
        """The calls that no batch has taken yet, oldest first."""
        self._senders: dict[str, set[JobCall]] = {"ask": set(), "finish": set()}
        """For each kind of call, the calls whose workers have one of that kind in flight."""
        self._reply_times_s: deque[float] = deque(maxlen=ROUND_TRIP_SAMPLES)
        self._round_trip_s = 0.0
        self._senders_max = 1
        self._do_asks_overlap = False
        """Whether the latest request for a job was sent while another one was in flight."""
        self._collector: JobCall | None = None
        """The sender that has not chosen its batch yet. Calls of both kinds can still join it."""
        self._unbatched_until_s = self._serial_until_s = -math.inf
        self._handlers_max = FIRST_HANDLERS_MAX
        self._quarantine_until_s: float | None = None
        """Until this time, only the calls that finish a job are sent. None means no such restriction."""

    def send(self, call: JobCall, until_s: float) -> Steps[bytes | BatchReply]:
        """Do what ``Send`` does with the call's own command, in a batch if other workers have calls too."""
        batch: list[JobCall] = []
        try:
            if (yield from self._wait_for_turn(call, until_s)):
                if self.worker_count > 1:
                    yield Wait(None, until_s)
                self._collect(call, batch)
                if len(batch) > 1:
                    yield from self._send_batch(batch, until_s)
                elif (reply := (yield from self._send_alone(call, until_s))) is not None:
                    return reply
        finally:
            self._leave(call, batch)
        if isinstance(call.outcome, ReplogError):
            raise call.outcome
        if call.must_withdraw:
            try:
                yield Send(method_of(self._queue.withdraw).encode_call((call.takers[0],), {}), until_s)
            except ReplogError:
                raise _unanswered() from None  # the worker may still have the job
            return BatchReply(is_ended=False, grants=[])
        return call.outcome or (yield Send(call.encode(), until_s))

    def _wait_for_turn(self, call: JobCall, until_s: float) -> Steps[bool]:
        """Return True once the call's worker is the sender, or False once the call has its ``outcome``."""
        with self._lock:
            self._unsent_calls[call] = None
        while True:
            with self._lock:
                now_s = self._now_s()
                is_unsent = call in self._unsent_calls
                if call.has_ended:
                    return False
                if now_s >= until_s:
                    self._unsent_calls.pop(call, None)
                    raise Unavailable("the cluster did not answer in time.") if is_unsent else _unanswered()
                if is_unsent and now_s < self._unbatched_until_s:
                    del self._unsent_calls[call]
                    return False
                if self._quarantine_until_s is not None and now_s >= self._quarantine_until_s:
                    self._quarantine_until_s = None
                if is_unsent and self._collector is None and self._may_send(call):
                    self._collector = call
                    self._add_sender(call.kind, call)
                    return True
                call.flag = Stop()
                wake_at_s = min(until_s, self._quarantine_until_s or math.inf)
            yield Wait(call.flag, wake_at_s)

    def _may_send(self, call: JobCall, sender: JobCall | None = None) -> bool:
        """Return whether a call may go in the batch of ``sender``, or without one, begin a batch."""
        if call.finished is None and self._quarantine_until_s is not None:
            return False
        if not (senders := self._senders[call.kind]) or sender in senders:
            return True
        is_serial = call.finished is None and self._now_s() < self._serial_until_s
        return len(senders) < self._senders_max and not is_serial

    def _add_sender(self, kind: str, sender: JobCall) -> None:
        if kind == "ask" and sender not in self._senders[kind]:
            self._do_asks_overlap = bool(self._senders[kind])
        self._senders[kind].add(sender)

    def _collect(self, sender: JobCall, batch: list[JobCall]) -> None:
        """Move the sender's call, and the waiting calls that can go with it, to ``batch``."""
        with self._lock:
            del self._unsent_calls[sender]
            batch.append(sender)
            for call in list(islice(self._unsent_calls, CALLS_MAX - 1)):
                if call.result_since == sender.result_since and self._may_send(call, sender):
                    self._add_sender(call.kind, sender)
                    batch.append(call)
                    del self._unsent_calls[call]
            self._collector = None
            self._wake_senders()

    def _send_alone(self, call: JobCall, until_s: float) -> Steps[bytes | None]:
        """Send the call's own command. Return its reply, or set the call's ``outcome``."""
        sent_at_s = self._now_s()
        reply: bytes = yield Send(call.encode(), until_s)
        self._note_reply(self._now_s() - sent_at_s, may_run_handlers=call.finished is not None)
        if call.finished is not None or is_rejection(reply):
            return reply
        grant = method_of(self._queue.next).decode_reply(reply)
        grants = [grant] if grant else []
        self._quarantine_suspect(grants, [call])
        call.outcome = BatchReply(is_ended=False, grants=grants)
        return None

    def _send_batch(self, batch: list[JobCall], until_s: float) -> Steps[None]:
        """Send the calls as one command, and set the ``outcome`` of each."""
        method = method_of(self._queue.finish_and_take)
        since = batch[0].result_since
        asking: list[JobCall] = []
        finishing: list[JobCall] = []
        idle: list[tuple[str, str]] = []
        ahead: list[tuple[str, str]] = []
        for call in batch:
            takers = [(taker, call.worker) for taker in call.takers]
            if call.finished is None:
                asking.append(call)
                idle += takers
            else:
                finishing.append(call)
                ahead += takers
        results = [one.result for one in finishing] if since else []
        finished = [one.finished for one in finishing]
        sent_at_s = self._now_s()
        try:
            request = method.encode_call((finished, idle, ahead, results, since, self._handlers_max), {})
        except TypeError, ValueError:  # only the worker whose result is invalid may get this error
            return
        _set_outcomes(batch, _unanswered())  # it stays if the sender is cancelled
        try:
            ended, grants = method.decode_reply((yield Send(request, until_s)))
        except (CommandFailed, CommandTooLarge, StorageFull, Rejected) as error:
            if not isinstance(error, Rejected):
                self._unbatched_until_s = self._now_s() + UNBATCHED_S
            _set_outcomes(batch, None)
        except ReplogError as error:
            _set_outcomes(batch, error)
        else:
            self._quarantine_suspect(grants, asking)
            self._note_reply(took_s := self._now_s() - sent_at_s, may_run_handlers=bool(ended))
            if ended:
                self._adapt_handlers_max(len(ended), took_s - self._round_trip_s)
            remaining = iter(grants)
            for call, is_ended in zip(asking + finishing, [False] * len(asking) + ended, strict=False):
                call.outcome = BatchReply(is_ended, list(islice(remaining, len(call.takers))))
            _set_outcomes(finishing[len(ended) :], None)

    def _note_reply(self, took_s: float, *, may_run_handlers: bool) -> None:
        """Estimate the round trip as the quickest recent reply. The time of handlers must not raise it.

        If most replies take much longer, a processor is the limit, and few large batches are the quickest.
        """
        with self._lock:
            self._reply_times_s.append(took_s)
            times_s = sorted(self._reply_times_s)
            self._round_trip_s = min(self._round_trip_s, took_s) if may_run_handlers else times_s[0]
            queueing_s = times_s[(len(times_s) - 1) // 2] - times_s[0]
            self._senders_max = int((times_s[0] - 2 * queueing_s) / SENDER_SPACING_S)

    def _adapt_handlers_max(self, count: int, took_s: float) -> None:
        """Set the limit from a batch that has finished ``count`` jobs. It grows to at most twice that count."""
        fitting = int(count * HANDLERS_S_MAX / max(took_s, HANDLERS_S_MAX / 2))
        self._handlers_max = max(fitting, 1 if took_s > HANDLERS_S_MAX else self._handlers_max)

    def _quarantine_suspect(self, grants: list[Grant], asking: list[JobCall]) -> None:
        """Begin a quarantine if a reply has a suspect on its last attempt. A suspect is the only job of its reply."""
        if len(grants) != 1 or grants[0].attempt == 1 or self.worker_count == 1:
            return
        job = unpack(grants[0].row)[1] or {}  # the job's value may be undecodable
        if job.get("error") in SUSPECT_ERRORS and job.get("failures", 0) + 1 >= self._queue.attempts_max:
            length_s = min(QUARANTINE_S_MAX, QUARANTINE_SHARE_MAX * grants[0].term.length.total_seconds())
            with self._lock:
                self._quarantine_until_s = self._now_s() + length_s
                self._serial_until_s = self._now_s() + SERIAL_ASKS_S
                if asking:
                    asking[0].must_withdraw = self._do_asks_overlap
                for call in self._unsent_calls:
                    call.wake()  # it must learn when the quarantine ends

    def _leave(self, call: JobCall, batch: list[JobCall]) -> None:
        """Forget a call. Wake the workers of the batch that it has sent, and the next sender."""
        if call.has_ended:
            return
        with self._lock:
            self._unsent_calls.pop(call, None)
            for senders in self._senders.values():
                senders.discard(call)
            if self._collector is call:
                self._collector = None
            for one in batch:
                one.has_ended = True
                one.wake()
            self._wake_senders()

    def _wake_senders(self) -> None:
        """Wake the oldest waiting call that may be sent. It wakes the next one in turn."""
        for call in self._unsent_calls:
            if self._may_send(call):
                call.wake()
                break


def _set_outcomes(calls: list[JobCall], outcome: ReplogError | None) -> None:
    for call in calls:
        call.outcome = outcome


def _unanswered() -> OutcomeUnknown:
    return OutcomeUnknown.of_request("the cluster did not answer in time.")
