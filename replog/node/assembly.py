"""Construct a driver and its Paxos core, in the same way for production, simulation and replay.

The caller supplies every nondeterministic input, such as the random seed and the clocks, so that a run can be
reproduced.
"""

import random as random_module
from collections.abc import Callable, Mapping

import attrs
import crc32c

from replog.paxos.ballot import NodeId
from replog.paxos.options import PaxosOptions
from replog.paxos.recovered_state import RecoveredState
from replog.paxos.replica import Replica

from .driver.driver import Driver
from .recording.interceptors import DriverDependencies
from .recording.recorder import Recorder
from .settings import NodeOptions


@attrs.frozen(kw_only=True)
class Origin:
    """The initial inputs of a node's run. Together with the later events, they determine its behaviour.

    Attributes:
        seeds: Addresses from the configuration, of members and of nodes to contact first.
        paxos: Settings of the Paxos core.
        options: Settings of the driver.
        recovered: The state recovered from the log.
        seed: The seed of the core's random number generator.
        now_s: The monotonic clock at startup.
        time_ms: The wall clock at startup.
    """

    node: NodeId
    seeds: Mapping[NodeId, str]
    paxos: PaxosOptions
    options: NodeOptions
    recovered: RecoveredState
    seed: int
    now_s: float
    time_ms: int


def assemble_driver(
    origin: Origin,
    dependencies: DriverDependencies,
    recorder: Recorder | None = None,
    new_replica: Callable[..., Replica] = Replica,
) -> tuple[Driver, Driver | Recorder]:
    """Return a new driver, and the object to call with events: the recorder if the run is recorded, else the driver.

    Args:
        dependencies: The I/O interfaces, stores and clocks that the driver calls.
        new_replica: The factory for the Paxos core.
    """
    driver = Driver(
        seeds=origin.seeds,
        options=origin.options,
        replica=new_replica(
            node=origin.node,
            options=origin.paxos,
            recovered=origin.recovered,
            random=random_module.Random(origin.seed),
            checksum=crc32c.crc32c,
            now_s=origin.now_s,
            time_ms=origin.time_ms,
            priority=origin.options.leader_priority,
        ),
        now_s=origin.now_s,
        **(dependencies if recorder is None else recorder.wrap(origin.node, dependencies)),
    )
    if recorder is None:
        return driver, driver
    recorder.begin(driver, recovered=origin.recovered, seed=origin.seed, now_s=origin.now_s, time_ms=origin.time_ms)
    return driver, recorder
