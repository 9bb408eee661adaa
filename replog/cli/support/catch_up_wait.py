"""Waiting for a newcomer that catches up, and saying what for.

Rule protected: a node votes only when it can take part at once (M8): twice in a row it is seen within a window of what
is chosen, and never "equal", which it never is under load.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

import attrs
import trio

from replog.cli_kit.printing import note, stderr_console
from replog.client.admin.cluster_report import lag_of
from replog.client.admin.status_poll import survey
from replog.errors import Unavailable

from .cluster_view import fetching_text

if TYPE_CHECKING:
    from replog.client import Client, Members
    from replog.client.admin.cluster_report import ClusterReport, MemberReport

ASK_S = 5.0
"""For one question to the cluster; while nobody leads it is asked again, and said what is waited for."""
CATCH_UP_S = 600.0
"""A newcomer may have a large state to fetch."""
POLL_S = 0.2
LOOK_S = 2.0
TELL_EVERY_S = 5.0
NEAR_SLOTS = 256
"""As far behind as the core lets a voter be (``accept_ahead_slots_max``)."""
NEAR_LOOKS = 2


def look_timeout_s(timeout_s: float) -> float:
    """Return how long a survey waits for one node, so that two surveys fit into ``timeout_s`` if a node hangs."""
    return min(LOOK_S, timeout_s / (3 * NEAR_LOOKS))


@attrs.frozen
class Deadline:
    """When a command gives up, whatever it waits for by then."""

    at_s: float

    @classmethod
    def in_seconds(cls, timeout_s: float) -> Deadline:
        return cls(trio.current_time() + timeout_s)

    @property
    def left_s(self) -> float:
        """The seconds until the deadline, or 0 if it has passed."""
        return max(0.0, self.at_s - trio.current_time())


async def ask_members(client: Client, deadline: Deadline) -> Members:
    """Who belongs, as whoever leads says it; says meanwhile why nobody does. Raises ``Unavailable``."""
    with told_as_it_goes("waiting for a leader: ") as tell:
        while True:
            try:
                return await client.members(timeout=min(ASK_S, deadline.left_s))
            except Unavailable as error:
                if trio.current_time() >= deadline.at_s:
                    raise
                tell(str(error))


async def wait_until_near(node: str, endpoints: tuple[str, ...], timeout_s: float) -> MemberReport:
    """Until it has applied nearly all there is; says meanwhile how far it is. Raises ``Unavailable``."""
    looks, situation = 0, "no node has answered yet"
    with told_as_it_goes(f"waiting for {node}: ") as tell, trio.move_on_after(timeout_s):
        while True:
            report = await survey(endpoints, timeout_s=look_timeout_s(timeout_s))
            found = next((member for member in report.members if member.node == node and member.belongs), None)
            looks = looks + 1 if found is not None and is_near(found, report) else 0
            if found is not None and looks == NEAR_LOOKS:
                return found
            situation = situation_of(node, found, report)
            tell(situation)
            await trio.sleep(POLL_S)
    raise Unavailable(f"{node} has not caught up in {timeout_s:,.0f} s: {situation}.")


def is_near(found: MemberReport, report: ClusterReport) -> bool:
    """Whether the leader would let it vote: it lacks little, and nothing that is gone from the leader's log."""
    floor = next((member.compacted_through or 0 for member in report.members if member.node == report.leader), 0)
    return found.up and lag_of(found, report.members) <= NEAR_SLOTS and (found.applied_through or 0) >= floor


def situation_of(node: str, found: MemberReport | None, report: ClusterReport) -> str:
    """Where a newcomer stands, in a few words."""
    if not any(member.up for member in report.members):
        return report.summary
    if found is None:
        return f"nobody who answers knows {node}"
    if not found.up:
        return f"it does not answer at {found.address}" + (f" ({found.problem})" if found.problem else "")
    if found.is_fetching:
        return fetching_text(found, report)
    told = f"it is {lag_of(found, report.members):,} slots behind"
    return f"{told}; {found.problem}" if found.problem else told


@contextmanager
def told_as_it_goes(what: str) -> Iterator[Callable[[str], None]]:
    """Lends what says on stderr how it goes: on a terminal in one line that changes, else in a line now and then."""
    console = stderr_console()
    if console.is_terminal:
        with console.status(f"{what}...") as shown:
            yield lambda text: shown.update(what + text)
        return
    told = ""
    told_s = -TELL_EVERY_S

    def tell(text: str) -> None:
        nonlocal told, told_s
        if text != told and trio.current_time() >= told_s + TELL_EVERY_S:
            told, told_s = text, trio.current_time()
            note(what + text)

    yield tell
