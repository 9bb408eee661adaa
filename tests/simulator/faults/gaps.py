"""A leader is deposed while the log has a gap among its slots (L3, L5, L6).

The next leader then adopts a delta without its base, or only some of a delta's parts. Random faults seldom achieve
that, so this one runs on the healed cluster, under load.
"""

from collections.abc import Sequence
from random import Random
from typing import Final

from tests.simulator.host.host import Host

GAP_ROUNDS: Final = 3
PROPOSING_S: Final = 0.2
"""How long the leader may take to propose a slot after the lost one."""
ELECTION_S: Final = 2.0


def depose_behind_gap(voters: Sequence[Host], random: Random) -> None:
    """Lose one of the leader's next slots, and then kill it or cut it off. Afterwards every voter runs again.

    Args:
        voters: The healthy voters. They must be a quorum without the leader.
    """
    leader = next((host for host in voters if host.is_leading), None)
    if leader is None:
        return
    scheduler = leader.scheduler
    network = leader.network
    replica = leader.driver.replica
    others = [host for host in voters if host is not leader]
    lost_slot = replica.next_proposal[1] + random.randrange(3)
    network.lost_slots.add((leader.node, lost_slot))
    scheduler.run(scheduler.now_s + PROPOSING_S, lambda: replica.next_proposal[1] > lost_slot + 1)
    scheduler.run(scheduler.now_s + 2 * network.faults.delay_s)
    leader.count["gap_left"] += 1
    if random.random() < 0.3:
        leader.crash("killed behind a gap")
    for host in others:
        network.cut(leader.node, host.node)
        host.reset_link(leader.node)
    scheduler.run(scheduler.now_s + ELECTION_S, lambda: any(host.is_leading for host in others))
    network.lost_slots.clear()
    for host in others:
        network.heal(leader.node, host.node)
    if not leader.is_up:
        leader.start()
