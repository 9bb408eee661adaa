"""Wait for a new member to catch up, and report its progress.

A node may become a voter only when it can take part immediately (M8). It counts as caught up when two consecutive polls
find it within ``NEAR_SLOTS`` of the last committed slot. Zero lag is not required, because it never occurs under load.
"""

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Annotated

import attrs
import trio
from cyclopts import Parameter

from replog.cli.kit.options import Seconds
from replog.cli.kit.printing import print_note, stderr_console
from replog.cli.views.status_table import fetching_text, leader_of
from replog.client import Client, Members
from replog.client.admin.cluster_report import ClusterReport, MemberReport, is_catching_up, lag_of
from replog.client.admin.status_poll import poll_cluster
from replog.errors import Unavailable

ASK_S = 5.0
"""The timeout of one request to the cluster. While there is no leader, the request is retried and the reason printed.
"""
CATCH_UP_S = 600.0
"""By default, a command gives up after this long without progress. A large snapshot may take hours in all."""
CatchUpTimeout = Annotated[
    Seconds | None,
    Parameter(
        name="--timeout",
        help=f"Give up after this many seconds in all. By default, give up after {CATCH_UP_S:.0f} s without progress.",
    ),
]
POLL_S = 0.2
LOOK_S = 2.0
PROGRESS_INTERVAL_S = 5.0
NEAR_SLOTS = 256
"""The largest lag that counts as caught up. It matches the lag allowed to a voter (``accept_ahead_slots_max``)."""
NEAR_POLLS = 2


def look_timeout_s(timeout_s: float) -> float:
    """Return the per-node timeout of a status poll, so that two polls fit into ``timeout_s`` even if a node hangs."""
    return min(LOOK_S, timeout_s / (3 * NEAR_POLLS))


@attrs.define
class Deadline:
    """The time on trio's clock at which a command gives up, shared by all of its steps."""

    at_s: float
    is_fixed: bool = True

    @classmethod
    def in_seconds(cls, timeout_s: float | None) -> Deadline:
        """Return a fixed deadline, or for None, one that lies ``CATCH_UP_S`` after the latest progress."""
        return cls(trio.current_time() + (CATCH_UP_S if timeout_s is None else timeout_s), timeout_s is not None)

    def on_progress(self) -> None:
        """Postpone the deadline, unless it is fixed."""
        if not self.is_fixed:
            self.at_s = trio.current_time() + CATCH_UP_S

    @property
    def left_s(self) -> float:
        """The seconds until the deadline, or 0 if it has passed."""
        return max(0.0, self.at_s - trio.current_time())


@attrs.define
class _Progress:
    """The furthest that a member has come. A transfer that keeps starting over therefore makes no progress."""

    fetched_bytes: int = 0
    lag_slots: float = math.inf

    def advance(self, member: MemberReport, report: ClusterReport) -> bool:
        """Record a poll, and return whether the member has more of a snapshot or a smaller lag than ever before."""
        if member.fetched_bytes > self.fetched_bytes:
            self.fetched_bytes = member.fetched_bytes
            self.lag_slots = math.inf  # the lag grows during a transfer
            return True
        is_lag_known = member.up and leader_of(report) is not None
        if is_lag_known and not member.is_fetching and (lag := lag_of(member, report.members)) < self.lag_slots:
            self.lag_slots = lag
            return True
        return False


async def ask_members(client: Client, deadline: Deadline) -> Members:
    """Fetch the membership from the leader, printing why it is delayed. Raise ``Unavailable`` at the deadline."""
    with progress_reporter("waiting for a leader: ") as report_progress:
        while True:
            try:
                return await client.members(timeout=min(ASK_S, deadline.left_s))
            except Unavailable as error:
                if trio.current_time() >= deadline.at_s:
                    raise
                report_progress(str(error))


async def wait_until_near(node: str, endpoints: tuple[str, ...], deadline: Deadline) -> MemberReport:
    """Wait until ``node`` has nearly caught up, printing its progress. Raise ``Unavailable`` on timeout."""
    near_count = 0
    situation = "no node has answered yet"
    timeout_s = deadline.left_s
    progress = _Progress()
    with progress_reporter(f"waiting for {node}: ") as report_progress, trio.move_on_at(deadline.at_s) as scope:
        while True:
            report = (await poll_cluster(endpoints, timeout_s=look_timeout_s(timeout_s))).report
            found = next((member for member in report.members if member.node == node and member.belongs), None)
            if found is None:
                near_count = 0
            else:
                if progress.advance(found, report):
                    deadline.on_progress()
                    scope.deadline = deadline.at_s
                near_count = near_count + 1 if is_near(found, report) else 0
                if near_count == NEAR_POLLS:
                    return found
            situation = situation_of(node, found, report)
            report_progress(situation)
            await trio.sleep(POLL_S)
    if not deadline.is_fixed:
        raise Unavailable(f"{node} has not caught up, and has made no progress for {CATCH_UP_S:,.0f} s: {situation}.")
    raise Unavailable(f"{node} has not caught up in {timeout_s:,.0f} s: {situation}.")


def is_near(found: MemberReport, report: ClusterReport) -> bool:
    """Return whether a member can be promoted: its lag is small, and it needs no slot that the leader has compacted.

    A voter must also have caught up as ``replog status`` defines it, because a rolling restart waits for that.
    """
    if found.is_voter and is_catching_up(found, report.members):
        return False
    leader = leader_of(report)
    floor = 0 if leader is None else leader.compacted_through or 0
    return found.up and lag_of(found, report.members) <= NEAR_SLOTS and found.applied_slots >= floor


def situation_of(node: str, found: MemberReport | None, report: ClusterReport) -> str:
    """Describe a new member's catch-up progress in a few words."""
    if not any(member.up for member in report.members):
        return report.summary
    if found is None:
        return f"no reachable node knows {node}"
    if not found.up:
        return f"it does not answer at {found.address}" + (f" ({found.problem})" if found.problem else "")
    if found.is_fetching:
        return fetching_text(found, report)
    message = f"it is {lag_of(found, report.members):,} slots behind"
    return f"{message}; {found.problem}" if found.problem else message


@contextmanager
def progress_reporter(what: str) -> Iterator[Callable[[str], None]]:
    """Yield a function that reports progress on stderr: a status line on a terminal, rate-limited lines otherwise."""
    console = stderr_console()
    if console.is_terminal:
        with console.status(f"{what}...") as shown:
            yield lambda text: shown.update(what + text)
        return
    message = ""
    printed_s = -PROGRESS_INTERVAL_S

    def report_progress(text: str) -> None:
        nonlocal message, printed_s
        if text != message and trio.current_time() >= printed_s + PROGRESS_INTERVAL_S:
            message = text
            printed_s = trio.current_time()
            print_note(what + text)

    yield report_progress
