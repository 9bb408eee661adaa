"""A client's place in the log, without I/O, clock or event loop: numbers for commands, what is under way, what to send
again and when.

Whoever drives it, says what happens and when (``on_connected``, ``on_message``, ``on_disconnected``, each with the
time), asks what may be sent after everything that happened and again at ``deadline_s`` (``take_submissions``), and now
and then ends the calls whose time is over (``end_overdue``).

Rules protected. A command gets its sequence number when it is first sent and keeps it for ever: sent again after a
change of leader it can't run twice. Numbers have no gaps, so a command whose caller gave up is still sent until it is
answered; one that was never sent is simply dropped. A number is given to another command only in a new session. What
has no answer and is sent no more may be done until the log has ended its session, and counts as open until then
(``leaving``).

Doubt. A command is *doubtful* when somebody else than the leader that was asked last may have it: it was sent on an
earlier connection, or the leader has stepped down since. All the others were sent once, to one leader that has led ever
since; its answers come in the order of the log, so what it says is the whole truth about them.

Refusals. A leader that refuses a submission has not put it into the log, and since numbers have no gaps nothing behind
it can run either. If none of it is doubtful, it and everything behind it was definitely not done: the session is closed
as soon as what came before it is answered, and the rest moves to a new one. A call of which a part was taken does not
move, since that part would run twice. What is doubtful keeps its numbers and is sent again, unless nobody waits for any
of it: then it is sent no more, and the session ends with what came before it. A refusal that is a defect of this
client ends the session, since nothing of it can be trusted. Either way the next attempt waits, and goes alone
(``retry``).

Who leads. A node that does not lead can't run anything, and what it was sent would be doubtful. So nothing new gets a
number before the node has said that it leads, or shown it: with its answer to what is sent again, or to another
opening of the session, which does no harm.

Expiry. A session that is gone never comes back, so what was sent in it, is not doubtful and has no answer was
definitely not done: it moves to a new session too. Whether the doubtful was done can't be told. (No answer goes astray
meanwhile: a node sends them to the youngest link that has shown the session's secret, so what it still has to read of
an earlier link of this client does not turn them there.)

The session is whose secret it is (``apply.submissions``); each session has a new one.

Who waits for a session's commands: how their calls come in, and what they are told where no answer comes.
"""

from __future__ import annotations

import math
import random as random_module
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain
from math import inf

from replog.apply.outcomes import Replies, SequenceGap, SessionGone, SessionOpened, SubmissionRefused
from replog.client.arguments import too_large
from replog.client.call import Call, timing_of
from replog.client.options import ClientOptions
from replog.errors import (
    ClusterReplaced,
    CommandTooLarge,
    NotAllowed,
    OutcomeUnknown,
    Overloaded,
    Refused,
    ReplogError,
    StorageFull,
    Unavailable,
)
from replog.paxos.ballot import NodeId
from replog.wire.client_messages import NOT_ALLOWED, NodeMessage, NotLeader, SlotTiming, Submit

from .abandoned_sessions import AbandonedSessions
from .queues import Backlog, Pending, Place
from .retry import Backoff, Resending, Retry
from .session_identity import COMMAND_ENVELOPE_BYTES, Identity


class Callers:
    """The calls of one client, with a number or without.

    Parameters
    ----------
    wake: called with each call that is over, once.
    leaving: knows the sessions that came before.
    """

    def __init__(self, wake: Callable[[Call], None], options: ClientOptions, leaving: AbandonedSessions) -> None:
        self._wake = wake
        self._options = options
        self._backlog, self._pending, self._leaving = Backlog(), Pending(), leaving
        self._last_refusal = ""
        self._next_deadline_s = inf
        """Nobody's is sooner: there may be very many callers, and they are looked through when it has come."""
        self._is_replaced = False
        """Another cluster has taken the place of the one that they were meant for."""

    @property
    def has_work(self) -> bool:
        """Whether an answer or a chance to send is waited for."""
        return bool(self._pending.calls) or bool(self._backlog.calls)

    @property
    def forsaken_through(self) -> Place:
        """The last command whose caller has gone without an answer. He may ask next whether it was done, and until it
        is answered no state can tell."""
        return self._pending.life, self._pending.forsaken_through

    @property
    def answered_below(self) -> Place:
        """What stands before this has been answered, or will never be done if it is not done yet."""
        return self._leaving.first or (self._pending.life, self._pending.first_open)

    @property
    def is_barred(self) -> bool:
        """Whether that will not go on: see ``AbandonedSessions``."""
        return self._leaving.is_barred

    def add(self, call: Call) -> None:
        """Take a call in. Raises ``Overloaded`` if too many wait already."""
        backlog = self._backlog
        if backlog.commands >= self._options.waiting_commands_max:
            raise Overloaded(f"{backlog.commands} commands wait in this client; the newest was not taken")
        backlog.add(call)
        if call.deadline_s < self._next_deadline_s:
            self._next_deadline_s = call.deadline_s

    def forsake(self, call: Call) -> None:
        """Its caller was cancelled."""
        call.abandon()
        self._pending.forsake(call)
        self._backlog.forget(call)

    # --- ends ---

    def end_overdue(self, now_s: float, situation: Callable[[], str] = str) -> None:
        """End the calls whose deadline has passed; ``situation`` says why nothing came, for a person."""
        if now_s >= self._next_deadline_s:
            waiting = [call for call in self._calls() if call.is_waited_for]
            self._next_deadline_s = min((call.deadline_s for call in waiting if call.deadline_s > now_s), default=inf)
            if overdue := [call for call in waiting if call.deadline_s <= now_s]:
                self._give_up(overdue, f"in time. {situation()}")
        if self._backlog.is_any_gone:
            self._backlog.drop_unwanted()

    def end_all(self, why: str) -> None:
        """End every call: nobody drives this session any more."""
        self._give_up(list(self._calls()), f"because {why}.")

    def _calls(self) -> Iterator[Call]:
        return chain(self._pending.calls.values(), self._backlog.calls)

    def _give_up(self, calls: Iterable[Call], why: str) -> None:
        for call in calls:
            self._pending.forsake(call)
            self._end(call, _gave_up(call, self._last_refusal, why, is_replaced=self._is_replaced))
        self._backlog.drop_unwanted()

    def _let_go_of_all(self, why: str) -> None:
        """What is under way is sent no more, and may be done yet."""
        for call in self._pending.calls_of(self._pending.calls):
            self._end(call, OutcomeUnknown(why))
        self._pending.let_go(list(self._pending.calls))

    def _end(self, call: Call, error: ReplogError) -> None:
        if call.end(error):
            self._wake(call)


def _gave_up(call: Call, last_refusal: str, why: str, *, is_replaced: bool) -> ReplogError:
    """Whether any of it was sent decides what may be said. What was sent is still brought to its end."""
    if call.is_sent:
        return OutcomeUnknown(f"sent, so it may be done, now or later, and not answered {why}")
    if is_replaced:  # whoever sent it again without a look would write into another state than he knows
        return ClusterReplaced(f"definitely not done, since it was not sent {why}")
    if last_refusal:
        return Overloaded(f"definitely not done: {last_refusal}; not sent {why}")
    return Unavailable(f"definitely not done, since it was not sent {why}")


_DEFECTS = frozenset({"malformed", "not_yours"})
"""What a sound client is never told."""
_FINAL_REFUSALS: dict[str, type[ReplogError]] = {
    "storage_full": StorageFull,
    "too_large": CommandTooLarge,
    NOT_ALLOWED: NotAllowed,
    **dict.fromkeys(_DEFECTS, Refused),
}
"""Waiting does not help against these."""


class ClientSession(Callers):
    """Commands waiting and under way.

    Parameters
    ----------
    wake: as of ``Callers``.
    new_secret: makes 16 random bytes.
    random: of the pauses between attempts.
    """

    def __init__(
        self,
        wake: Callable[[Call], None],
        new_secret: Callable[[], bytes],
        options: ClientOptions | None = None,
        random: random_module.Random | None = None,
    ) -> None:
        options = options or ClientOptions()
        backoff = partial(Backoff, options.retry_first_s, options.retry_max_s, random or random_module.Random())
        super().__init__(wake, options, AbandonedSessions(Retry(backoff())))
        self._new_secret = new_secret
        self._resending, self._retry = Resending(), Retry(backoff())
        self.identity = Identity(new_secret(), is_timed=options.timing)
        self._node = NodeId(0)
        self._is_rolling_over = self._is_led = self.is_accepting = False
        """Whether the connected node is believed to take commands."""
        self.submission_bytes_max = self.command_bytes_max = math.inf
        """What a leader takes as one submission, and as one command or request; each node that is met says it."""
        self.sessions_opened = self.commands_repeated = 0

    # --- calls ---

    @property
    def is_ready(self) -> bool:
        """Whether a command that comes now leaves at once, with nothing else under way."""
        is_idle = self.number > 0 and not self._pending.calls and not self._retry.is_troubled
        return self.is_accepting and self._is_led and is_idle

    @property
    def number(self) -> int:
        """The session's id; 0 while there is none."""
        return self.identity.number

    @property
    def unanswered_from(self) -> int:
        """Every number below it has been answered."""
        return self._pending.first

    @property
    def commands_in_flight(self) -> int:
        return len(self._pending.calls)

    @property
    def deadline_s(self) -> float:
        """When there will be something to send although nothing happens before; infinite if never."""
        if not self.is_accepting:
            return math.inf
        return min(self._retry.at_s if self.has_work else math.inf, self._leaving.deadline_s)

    # --- what to send ---

    def take_submissions(self, now_s: float) -> list[Submit]:
        """What may be sent now: closings, what is sent again, an opening, or commands that wait, as far as the window
        allows."""
        submissions = self._take_own(now_s)
        return self._leaving.take(now_s) + submissions if self.is_accepting else submissions

    def _take_own(self, now_s: float) -> list[Submit]:
        """Of the session that there is, or is to be."""
        retry, pending = self._retry, self._pending
        if not self.is_accepting or (retry.is_troubled and not retry.may_send(now_s)):
            return []
        submissions = self._resend() if self._resending.due_from else []
        if self._is_rolling_over and not pending.calls:
            if not pending.let_go_from:
                submissions.append(self.identity.closing())
            self._leave_session()
        is_busy = pending.calls and (retry.is_probing or self._resending.held_from)
        if not self._backlog.calls or self._is_rolling_over or is_busy:
            return submissions
        if not (self.identity.number and self._is_led):
            is_answer_due = self.identity.is_opening or pending.calls
            return submissions if is_answer_due else [*submissions, self.identity.opening()]
        first, acknowledged_below = pending.next_sequence, pending.first
        commands_max = 1 if retry.is_probing else self._options.in_flight_commands_max
        payloads = self._backlog.number(pending, commands_max, self._options.in_flight_bytes_max)
        pieces = self.identity.submissions(first, payloads, acknowledged_below, self.submission_bytes_max)
        if retry.is_probing:
            retry.probe = first
            self._resending.held_from = first + 1 if len(pieces) > 1 else 0
            return submissions + pieces[:1]
        return submissions + pieces

    def _resend(self) -> list[Submit]:
        """What a node asked for, or has not been sent, under its old numbers."""
        pending, retry = self._pending, self._retry
        again = self._resending.begin(pending, is_probe=retry.is_probing)
        if not again:
            return []
        is_wanted = any(pending.calls[sequence].is_waited_for for sequence in again)
        if retry.is_probing and self._last_refusal and not is_wanted:
            pending.let_go(again)  # nobody waits for it: see "Refusals" above
            self._resending.withdraw()
            self._is_rolling_over = True
            return []
        pending.doubtful.update(again)
        pieces: list[Submit] = []
        for start, payloads in pending.runs(again):
            pieces += self.identity.submissions(start, payloads, pending.first, self.submission_bytes_max)
        if retry.is_probing:
            retry.probe = again[0]
            return pieces[:1]
        self.commands_repeated += len(again)
        return pieces

    def closing(self) -> Submit | None:
        """Ends the session, so that the log need not remember it; None if there is none, or something is under way."""
        return self.identity.closing() if self.number and not self._pending.calls else None

    # --- the connection ---

    def limit(self, submission_bytes_max: int) -> None:
        """The node that is met takes no more than this: who waits with a larger command hears so."""
        self.submission_bytes_max = submission_bytes_max
        self.command_bytes_max = submission_bytes_max - COMMAND_ENVELOPE_BYTES
        for call in list(self._backlog.calls):
            if len(largest := max(call.payloads, key=len)) > self.command_bytes_max:
                self._end(call, too_large(largest, "a command", self.command_bytes_max))
        self._backlog.drop_unwanted()

    def on_connected(self, node: int, name: str = "", *, is_leading: bool = True) -> None:
        """A link to a node, which calls this client ``name``. What has no answer is sent again: it knows of nothing."""
        self.on_disconnected()
        self.identity.be_called(name)
        self._node = NodeId(node)
        self.is_accepting, self._is_led = True, is_leading
        self._retry.at_s = math.inf  # the pause was another node's, or the link's
        self._leaving.on_connected()
        self._send_again()

    def on_disconnected(self) -> None:
        """The link has ended: nothing can be sent."""
        self.is_accepting = False

    def _send_again(self) -> None:
        """Everything unanswered, which is doubtful from here on."""
        self.identity.is_opening = False
        self._retry.probe = 0
        self._pending.doubt_all()
        if self._pending.calls:
            self._resending.ask_again(self._pending.first)

    # --- what comes back ---

    def on_message(self, message: NodeMessage, now_s: float) -> None:
        """What a node said. What is no session's matter is left to others."""
        match message:
            case Replies():
                self.on_replies(message)
            case SessionOpened():
                self._on_opened(message)
            case SessionGone():
                self._on_expired(message.session, now_s)
            case SequenceGap() if message.session == self.number:
                self._on_gap(message, now_s)
            case SubmissionRefused():
                self._on_refused(message, now_s)
            case NotLeader():
                self._on_not_leader(message, now_s)
            case SlotTiming():
                self._pending.timing = message.slot, timing_of(message)

    def on_replies(self, message: Replies) -> None:
        """Replies to consecutive commands; those of an earlier session are nobody's."""
        self._is_led = True
        if message.session == self.identity.number:
            self._pending.settle(message, self._wake)
            retry = self._retry
            if retry.is_troubled:
                end = message.first_sequence + len(message.replies)
                if not retry.is_probing or message.first_sequence <= retry.probe < end:
                    self._last_refusal = ""
                    retry.succeed()  # a leader has taken something: it has room, at last for the probe if one is out
            if self._resending.held_from and not retry.is_probing:
                self._resending.on_answered(self._pending)

    def _on_opened(self, message: SessionOpened) -> None:
        """The node leads. If the session had been open and has another number now, it was forgotten meanwhile; nobody
        need hear of that, since nothing of it was under way."""
        identity = self.identity
        if message.key != identity.key:
            return
        self._is_led, identity.is_opening = True, False
        if message.session != identity.number and not self._pending.calls:
            self._pending.restart()
            identity.number = message.session
            self.sessions_opened += 1

    def _on_not_leader(self, message: NotLeader, now_s: float) -> None:
        """The connected node does not lead: what it was sent is doubtful. If it says that it leads, it is asked anew;
        one that says so and takes nothing all the same is asked less and less."""
        self._send_again()
        self._leaving.on_refused(now_s)
        self.is_accepting = self._is_led = message.leader > 0 and message.leader == self._node
        if self.is_accepting:
            self._retry.hurry(now_s)

    def _on_gap(self, message: SequenceGap, now_s: float) -> None:
        """Something sent was not run, for want of what came before it or of room: it is sent again. Where the same was
        sent again before, there is still no room for it, and a pause comes first."""
        if message.expected < message.acknowledged_below:
            self._let_go_of_all(
                "the cluster has forgotten what it had answered: its disks were set back; look at what it has"
            )
            self._leave_session()
        elif self._resending.on_gap(message.expected, message.acknowledged_below, self._pending):
            self._retry.pause(now_s)

    def _on_expired(self, number: int, now_s: float) -> None:
        """The log has forgotten the session. See "Expiry" above."""
        self._leaving.on_gone(number)
        if number != self.number:
            return
        for call in reversed(self._pending.calls_of(self._pending.calls)):
            if self._pending.is_whole_and_certain(call):
                self._backlog.put_back(call)
            else:
                self._end(call, self.identity.lost())
        self._forget_session()
        self._retry.hurry(now_s)

    def _on_refused(self, message: SubmissionRefused, now_s: float) -> None:
        """A submission was not taken: what was in it waits, moves or ends. See "Refusals" above."""
        if message.session not in (0, self.number):
            self._leaving.on_refused(now_s, message)
            return
        self._last_refusal = message.reason
        if not message.session:
            self.identity.is_opening = False
            if self.number and message.code in _DEFECTS:  # it was another name's; what is under way will say so, too
                if not self._pending.calls:
                    self._leave_session()
            elif final := _FINAL_REFUSALS.get(message.code):  # nobody is helped by waiting until one can be opened
                for call in self._backlog.clear():
                    self._end(call, final(message.reason))
        elif message.code in _DEFECTS:
            self._let_go_of_all(f"a node did not take the session's commands: {message.reason}")
            self._leave_session()
        elif refused := self._pending.from_number(message.first_sequence):
            # Where the refused one was a repetition that is settled by now, what was sent behind it leaves no gap.
            is_gap_behind = refused[0] == message.first_sequence
            if is_gap_behind and self._pending.doubtful.isdisjoint(refused):
                self._move_to_new_session(refused, message)
            else:
                self._resending.ask_again(refused[0])
            self._retry.begin_probing()
        else:
            return
        self._retry.pause(now_s)

    def _move_to_new_session(self, refused: list[int], message: SubmissionRefused) -> None:
        """Whoever can't be helped by waiting is told at once; of what is too large only the first call, since a large
        command is alone in its submission."""
        final = _FINAL_REFUSALS.get(message.code)
        calls = self._pending.calls_of(refused)
        self._pending.take_back(refused)
        self._is_rolling_over = True
        for call in reversed(calls):
            if call.first_sequence < refused[0] or call.left < len(call.payloads):
                self._pending.forsake(call)
                self._end(call, OutcomeUnknown(f"some of these commands were taken, the others not: {message.reason}"))
            elif final is not None and (final is not CommandTooLarge or call is calls[0]):
                self._end(call, final(message.reason))
            else:
                self._backlog.put_back(call)

    def _leave_session(self) -> None:
        """For another one; what was let go of may be done until the log has ended this one."""
        pending = self._pending
        if pending.let_go_from:
            self._leaving.add(self.identity, (pending.life, pending.let_go_from))
        self._forget_session()

    def _forget_session(self) -> None:
        self.identity = Identity(self._new_secret(), self.identity.name, is_timed=self._options.timing)
        self._is_rolling_over = False
        self._resending = Resending()
        self._retry.probe = 0
        self._pending.restart()

    # --- ends ---

    def retire(self, why: str) -> None:
        """Another cluster is there. What was sent may be known to it, and is asked there; nothing else is."""
        self.identity.retired, self._is_replaced = why, True
        self._give_up(list(self._backlog.calls), f"because {why}.")
