"""Whether a node should be started again, and whether it should be asked: what probes want to know.

A node is *alive* unless starting it again is what helps: its peers, a full disk or a vote that it may not use are no
reason. One whose event loop hangs answers nobody, which says the same. It is *ready* where it can do its part now.

Never: ask anybody; change anything.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import attrs
import trio

from .node_view import Observed

STALLS_MAX: Final = 10
"""A write that is under way for so many times ``disk_stall_s`` will not end."""
BEHIND_S_MAX: Final = 1.0


@attrs.frozen
class Check:
    """One question; ``problem`` is empty if all is well, else a sentence for a person."""

    name: str
    problem: str = ""


def live_checks(node: Observed) -> Iterator[Check]:
    """A problem means: start this process again."""
    age_s = 0.0 if node.log_port.is_full else node.replica.oldest_write_age_s(trio.current_time())
    hangs = age_s > STALLS_MAX * node.config.paxos.disk_stall_s
    yield Check("disk", f"a write to the log has taken {age_s:.0f} s and does not end" if hangs else "")


def ready_checks(node: Observed, *, is_strict: bool = False) -> Iterator[Check]:
    """A problem means: ask another node.

    ``is_strict``: a quorum stands behind the leader, too, as it was heard in the last heartbeat round, and votes for
    what this node proposes: who answers heartbeats may have a disk that is full or hangs.
    """
    driver, replica, behind_s = node.driver, node.replica, node.pulse.behind_s
    yield Check("leader", "" if replica.leader else "it knows of no leader")
    is_silent = replica.membership.is_voter(node.node) and not replica.is_voting
    yield Check("vote", (driver.following.problem or "it does not use its vote") if is_silent else "")
    is_fetching = driver.jobs.is_installing or replica.fetched_bytes is not None
    yield Check("state", "it fetches the state of another node" if is_fetching else "")
    yield Check("applied", f"what is chosen waits here for {behind_s:.0f} s" if behind_s > BEHIND_S_MAX else "")
    if is_strict:
        yield Check("quorum", "" if replica.is_quorum_heard else "it hears no leader that reaches a quorum")
        waits_s = driver.times.oldest_proposal_s
        yield Check("chosen", f"its proposals wait for votes for {waits_s:.0f} s" if waits_s > BEHIND_S_MAX else "")
