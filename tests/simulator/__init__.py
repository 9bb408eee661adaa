"""A deterministic simulator in which one seed decides a cluster's network, disks, clocks, clients and faults.

It runs the production driver, consensus core, ``Applier`` and client sessions, with no real sockets, disks or clocks.
Run it with ``python -m tests.simulator --seeds 0:100``. ``docs/internals/verification.md`` describes its checks.
"""

from .runner import SeedResult, SimulationReport, replay, run_seed, run_seeds

__all__ = ["SeedResult", "SimulationReport", "replay", "run_seed", "run_seeds"]
