"""A random search for broken invariants: calls, pauses, outages, deploys and migration steps in a sandbox.

To test your own state machine, call ``run_seeds``. A ``Service`` needs nothing more; another state machine needs a
``Workload``.
"""

from .report import SeedResult, SimulationReport
from .runner import replay, run_seed, run_seeds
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
