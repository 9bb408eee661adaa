"""A deterministic simulator in which one seed decides a cluster's network, disks, clocks, clients and faults.

It runs the production consensus core, ``Applier`` and client sessions, with no real sockets, disks or clocks. To test
your own state machine, call ``run_seeds``. A ``Service`` needs nothing more; another state machine needs a
``Workload``.
"""

from .runner import SeedResult, SimulationReport, replay, run_seed, run_seeds
from .service_workload import ServiceWorkload
from .workload import Workload, load_workload

__all__ = [
    "SeedResult",
    "ServiceWorkload",
    "SimulationReport",
    "Workload",
    "load_workload",
    "replay",
    "run_seed",
    "run_seeds",
]
