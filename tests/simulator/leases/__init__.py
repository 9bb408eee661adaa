"""Simulated workers and lock holders, which run the production ``LeaseMachine`` against the simulated cluster.

They take part in every simulation of ``Leased``:
``python -m tests.simulator --state-machine tests.simulator.leases:Leased``.

These seeds have three voters and a fixed membership, unless the options say otherwise.

The simulation has these limits:

- The drivers for trio, asyncio and threads are not simulated; ``tests/unit/recipes`` tests those.
- The readers and stores of a ``Log`` are not simulated either. ``tests/unit/recipes/test_log_histories.py`` compares
  their seeded histories in a sandbox with a plain list, and ``LOG_SEEDS=1000`` runs that many.
- A healed cluster can still be too slow for the workers' short lease. The simulator then removes all delays before it
  demands that the jobs finish, and counts that as ``sped_up``.
"""

from .clients import LeaseClients
from .service import Leased

__all__ = ["Leased"]

# The service's workload brings these workers. The class cannot name them itself, because they import it.
Leased._replog_workers = LeaseClients  # type: ignore[attr-defined]
