"""Who waits for a session's commands: how their calls come in, and what they are told where no answer comes."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from math import inf

from replog.client.call import Call
from replog.client.options import ClientOptions
from replog.errors import ClusterReplaced, OutcomeUnknown, Overloaded, ReplogError, Unavailable

from .abandoned_sessions import Leaving
from .queues import Backlog, Pending, Place


class Callers:
    """The calls of one client, with a number or without.

    Parameters
    ----------
    wake: called with each call that is over, once.
    leaving: knows the sessions that came before.
    """

    def __init__(self, wake: Callable[[Call], None], options: ClientOptions, leaving: Leaving) -> None:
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
        """Whether that will not go on: see ``Leaving``."""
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
