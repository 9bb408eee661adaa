"""A follower that applies slowly after its restart, and the check that it does not become the next leader.

The check needs a cluster in which nothing else can decide the election. So it runs after the other faults have ended.
"""

import math
from collections.abc import Callable, Sequence
from typing import Final

from replog.paxos.leader.pause_tracker import EXTRA_WAIT_S_MAX
from tests.simulator.checkers.violations import violation
from tests.simulator.host.host import Host
from tests.simulator.scheduler import Scheduler

SLOW_SLOT_S: Final = 2.0
"""The time that the follower needs for one slot. It is short enough that the follower does not count as stalled."""


def fail_over_beside_slow_follower(scheduler: Scheduler, voters: Sequence[Host], write: Callable[[], None]) -> None:
    """Restart one of the followers slowly, then kill, stop or freeze the leader. Afterwards every node runs again.

    Args:
        voters: The healthy voters, including the leader. They must be a quorum without it.
        write: Runs the simulation while the clients add some slots to the log.

    Raises:
        ViolationFound: The slow follower took over, although the others had applied the whole log.
    """

    def leaders() -> list[Host]:
        return [host for host in voters if host.is_leading and not host.is_paused]

    random = scheduler.stream("slow restart")
    slow = random.choice([host for host in voters if host not in leaders()])
    slow.crash("it restarts, and then applies slowly")
    slow.options.slot_s = SLOW_SLOT_S
    slow.start()
    write()
    others = [host for host in voters if host is not slow]
    written_through = max((host.applied_through for host in others if host.is_up), default=0)
    scheduler.run(scheduler.now_s + 1.0)
    has_backlog = slow.applied_through < written_through  # a snapshot can skip it, and newer slots are no lag yet
    before = leaders()
    is_voting = slow.is_up and slow.driver.replica.local_state.is_voting  # the others may need it for their quorum
    is_lagging = has_backlog and all(_is_far_ahead(host, slow) for host in others)
    if before and slow not in before and is_voting and is_lagging:
        old = before[0]
        old.count["failover_beside_slow_follower"] += 1
        random.choice((lambda: old.crash("killed"), lambda: old.shut_down(old.start), old.pause))()
        scheduler.run(scheduler.now_s + SLOW_SLOT_S + EXTRA_WAIT_S_MAX, lambda: leaders() not in ([], before))
        if slow in leaders():
            raise violation("takeover", f"n{slow.node} became the leader while it was applying its backlog")
        old.resume()
        scheduler.run(math.inf, lambda: not old.is_shutting_down)  # a late restart would disturb the next check
        if not old.is_up:
            old.start()
    slow.options.slot_s = 0.0


def _is_far_ahead(host: Host, slow: Host) -> bool:
    return host.is_up and host.applied_through > slow.applied_through + 2
