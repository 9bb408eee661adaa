"""The simulated log followers report histories that are known to be wrong."""

import pytest

from replog.paxos.ballot import Slot
from replog.wire.client_messages import Entries, LogEntry
from tests.simulator.checkers.protocol import ViolationFound
from tests.simulator.clients.links import LinkFaultParameters
from tests.simulator.clients.subscriber import Subscriber
from tests.simulator.runner import Simulation
from tests.simulator.workload import RegisterWorkload


@pytest.mark.parametrize(
    "told",
    [
        Entries([LogEntry(Slot(1), b"never chosen")]),
        Entries([LogEntry(Slot(2), b"")]),
        Entries([], Slot(0)),
    ],
    ids=["what was never chosen", "with a gap", "nothing is gone"],
)
def test_a_subscriber_reports_data_that_contradicts_the_log(told: Entries) -> None:
    """A subscriber reports a value that was never chosen, a gap in the slots, and an invalid compaction point."""
    simulation = Simulation(0, replicas=3, workload=RegisterWorkload(), steps=200, trace=None)
    for host in simulation.hosts.values():
        host.start()
    follower = Subscriber(9, simulation.scheduler, simulation.hosts, LinkFaultParameters(), simulation.checker)
    follower.start()
    assert follower.link is not None
    follower.link.carry([told], 0)
    with pytest.raises(ViolationFound) as found:
        simulation.scheduler.run(0.01)
    assert found.value.violation.checker == "a follower sees the log"
