"""The client's cost per call does not depend on how many other calls are waiting or were abandoned."""

from collections.abc import Callable
from math import inf
from random import Random

import pytest

from replog.apply.outcomes import Replies
from replog.client.core.queues import Backlog, Pending
from replog.client.core.session import ClientSession
from replog.client.options import ClientOptions
from replog.client.pending_submits import Call
from replog.errors import Overloaded
from replog.paxos.ballot import Slot
from tests.call_counts import count_lines

MANY = 10_000


def lines_of(work: Callable[[], object]) -> int:
    """Return the lines that 100 runs execute, after one run that may fill a cache."""
    work()
    return count_lines(lambda: [work() for _ in range(100)])


class NotIterated(dict):
    """Taking a dict's first key rescans the deleted entries at its front, which no count of lines would show."""

    def __iter__(self):
        raise AssertionError("the calls in flight were iterated")

    keys = values = items = __iter__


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
        pending.calls = NotIterated(pending.calls)
        return lambda: pending.first

    assert lines_of(look(used)) == lines_of(look(fresh))
    assert used.first == MANY + 1


def full_session(count: int) -> ClientSession:
    """Return an unconnected session whose queue is full with ``count`` calls."""
    session = ClientSession(lambda _: None, lambda: bytes(16), ClientOptions(waiting_commands_max=count), Random(0))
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
    assert lines_of(lambda: work(many)) < 2 * lines_of(lambda: work(few))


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
    session = ClientSession(ended.append, lambda: bytes(16), ClientOptions(), Random(0))
    calls = [Call([b"x"], deadline_s) for deadline_s in (3.0, 1.0, 2.0)]
    for call in calls:
        session.add(call)
    counts = []
    for now_s in (0.5, 1.0, 1.5, 2.5, 3.5):
        session.end_overdue(now_s)
        counts.append(len(ended))
    assert counts == [0, 1, 1, 2, 3]
    assert ended == [calls[1], calls[2], calls[0]]
