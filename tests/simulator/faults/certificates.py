"""Certificates that end, and the check that a voter with a good certificate ends up leading.

An expired certificate closes no connection, but no client can open a new one. The fault runs after the other faults
have ended and has its own random stream, so it does not change the earlier part of a seed's run.
"""

from collections.abc import Callable, Sequence
from typing import Final

from replog.node.interface.events import CertificatesEnding, HandOver
from tests.simulator.checkers.violations import violation
from tests.simulator.host.host import Host
from tests.simulator.scheduler import Scheduler

CERTIFICATE_END_RATE: Final = 0.5
"""The share of the suitable seeds that have this fault."""
_LOOK_S: Final = 0.3
"""The time between two steps of an expiry. Every node has reported the previous step by then."""
_HANDOVER_LIMIT_S: Final = 10.0


def end_certificates(scheduler: Scheduler, voters: Sequence[Host], write: Callable[[], None]) -> None:
    """Let the certificates of some or all voters expire under load, disturb the leader, and then renew them.

    Args:
        voters: The healthy voters, including the leader. They must be a quorum.
        write: Runs the simulation while the clients add some slots to the log.

    Raises:
        ViolationFound: A voter with an expired certificate leads although another has a good one, or the lead has moved
            although none has.
    """

    def leaders() -> list[Host]:
        return [host for host in voters if host.is_leading]

    def has_good_leader() -> bool:
        return [host.has_expired_certificate for host in leaders()] == [False]

    random = scheduler.stream("certificates")
    ending = [host for host in voters if random.random() < (0.9 if host in leaders() else 0.4)]
    for is_imminent in (False, True):
        before = leaders()
        for host in ending:
            host.put(CertificatesEnding(True, is_imminent))
        scheduler.run(scheduler.now_s + _LOOK_S)
    for host in ending:
        scheduler.trace_line(f"-- the certificate of n{host.node} expires")
        host.has_expired_certificate = True
        host.count["certificate_ended"] += 1
    write()
    if good := [host for host in voters if host not in ending]:
        victim = random.choice(good)  # a node with an expired certificate could not start again
        faults: tuple[Callable[[], object], ...] = (
            lambda: None,
            lambda: victim.put(HandOver()),
            lambda: victim.crash("killed"),
            victim.pause,
        )
        inject = random.choice(faults)
        inject()
        scheduler.run(scheduler.now_s + random.choice((0.05, 1.0)))
        victim.resume()
        if not victim.is_up:
            victim.start()
        scheduler.run(scheduler.now_s + _HANDOVER_LIMIT_S, has_good_leader)
        if not has_good_leader():
            raise violation("certificate", f"n{victim.node} has a good certificate, but no such voter leads")
    elif before and leaders() != before:
        raise violation("certificate", f"n{before[0].node} gave up the lead, although clients can reach no other voter")
    for host in ending:
        host.has_expired_certificate = False
        host.put(CertificatesEnding(False, False))
