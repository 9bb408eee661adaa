"""The client's cost per call does not depend on how many other calls are waiting or were abandoned."""

from __future__ import annotations

import timeit
from collections.abc import Callable
from math import inf

import pytest

from replog.apply.outcomes import Replies
from replog.client.core.queues import Backlog, Pending
from replog.client.core.session import ClientSession
from replog.client.options import ClientOptions
from replog.client.pending_submits import Call
from replog.errors import Overloaded
from replog.paxos.ballot import Slot

MANY = 100_000


def took_s(work: Callable[[], object]) -> float:
    """Return the best of five timings, to reduce the noise from other processes."""
    return min(timeit.repeat(work, number=100, repeat=5))


def run(pending: Pending, count: int) -> None:
    """Assign sequence numbers to one call of ``count`` commands, and deliver its replies."""
    backlog = Backlog()
    backlog.add(Call([b"x"] * count, inf))
    first = pending.next_sequence
    backlog.number(pending, inf, inf)
    pending.settle(Replies(1, first, Slot(1), 0, [b""] * count), lambda _: None)


def test_finding_the_first_unanswered_command_stays_fast_after_many_replies() -> None:
    """Finding the first unanswered sequence number does not get slower after many answered commands."""
    fresh, used = Pending(), Pending()
    run(used, MANY)

    def look(pending: Pending) -> Callable[[], object]:
        """Put one command in flight, and return a function that looks up the first unanswered one."""
        backlog = Backlog()
        backlog.add(Call([b"x"], inf))
        backlog.number(pending, inf, inf)
        return lambda: pending.first

    assert took_s(look(used)) < 20 * took_s(look(fresh))
    assert used.first == MANY + 1


def full_session(count: int) -> ClientSession:
    """Return an unconnected session whose queue is full with ``count`` calls."""
    session = ClientSession(lambda _: None, lambda: bytes(16), ClientOptions(waiting_commands_max=count))
    for _ in range(count):
        session.add(Call([b"x"], 1_000.0))
    return session


def refuse(session: ClientSession) -> None:
    with pytest.raises(Overloaded):
        session.add(Call([b"x"], 1_000.0))


def cancel_and_resubmit(session: ClientSession) -> None:
    """Cancel the last call and submit a new one."""
    last = session._backlog.calls[-1]
    session.abandon_call(last if isinstance(last, Call) else last.split()[-1])
    session.join(b"x", 1_000.0)


@pytest.mark.parametrize("work", [refuse, cancel_and_resubmit, lambda session: session.end_overdue(0.0)])
def test_rejection_cancellation_and_deadline_checks_do_not_scan_the_queue(
    work: Callable[[ClientSession], object],
) -> None:
    """Rejecting a call, cancelling one and the periodic deadline check do not scan the queue.

    They run on the program's event loop, and the deadline check runs 20 times a second.
    """
    few, many = full_session(10), full_session(MANY)
    assert took_s(lambda: work(many)) < 20 * took_s(lambda: work(few))


def test_an_abandoned_call_frees_its_capacity_once_and_is_dequeued_later() -> None:
    """An abandoned call frees its capacity exactly once, and the next deadline check removes it from the queue."""
    session = full_session(10)
    gone, late, *others = session._backlog
    session.abandon_call(gone)
    session.abandon_call(gone)
    late.abandon()  # the call is marked as abandoned before the session learns of it
    session.end_overdue(0.0)
    assert list(session._backlog.calls) == others
    session.abandon_call(late)
    assert session._backlog.commands == 8
    assert not session._backlog.is_any_gone


def test_calls_expire_in_deadline_order() -> None:
    """Calls expire in the order of their deadlines, not in the order of submission."""
    ended: list[object] = []
    session = ClientSession(ended.append, lambda: bytes(16))
    calls = [Call([b"x"], deadline_s) for deadline_s in (3.0, 1.0, 2.0)]
    for call in calls:
        session.add(call)
    counts = []
    for now_s in (0.5, 1.0, 1.5, 2.5, 3.5):
        session.end_overdue(now_s)
        counts.append(len(ended))
    assert counts == [0, 1, 1, 2, 3]
    assert ended == [calls[1], calls[2], calls[0]]
