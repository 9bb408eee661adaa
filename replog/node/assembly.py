"""How a driver and its core begin: alike in production, in the simulator and when a recorded life is lived again.

Never: draw what a life depends on; it is given, so that the life can be begun once more.
"""

from __future__ import annotations

import random as random_module
from collections.abc import Callable, Mapping

import attrs
import crc32c

from replog.paxos.ballot import NodeId
from replog.paxos.options import PaxosOptions
from replog.paxos.recovered_state import Recovered
from replog.paxos.replica import Replica

from .driver.driver import Driver
from .recording.interceptors import DriverDependencies
from .recording.recorder import Recorder
from .settings import NodeOptions


@attrs.frozen(kw_only=True)
class Origin:
    """What a life follows from, beside what comes in later.

    Parameters
    ----------
    seeds: addresses from the configuration: of members, and of nodes to ask first.
    paxos, options: limits of the core and of the driver.
    recovered: what the log remembers.
    seed: of the core's randomness.
    now_s, time_ms: of both clocks when it begins.
    """

    node: NodeId
    seeds: Mapping[NodeId, str]
    paxos: PaxosOptions
    options: NodeOptions
    recovered: Recovered
    seed: int
    now_s: float
    time_ms: int


def assemble_driver(
    origin: Origin,
    around: DriverDependencies,
    recorder: Recorder | None = None,
    new_replica: Callable[..., Replica] = Replica,
) -> tuple[Driver, Driver | Recorder]:
    """A driver, and what its events and turns go through: itself, or what records them.

    Parameters
    ----------
    around: what the driver calls.
    new_replica: makes the core.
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
        ),
        now_s=origin.now_s,
        **(around if recorder is None else recorder.around(origin.node, around)),
    )
    if recorder is None:
        return driver, driver
    recorder.begin(driver, recovered=origin.recovered, seed=origin.seed, now_s=origin.now_s, time_ms=origin.time_ms)
    return driver, recorder
