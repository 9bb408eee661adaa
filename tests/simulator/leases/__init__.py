"""Simulated workers and lock holders, which run the production ``LeaseMachine`` against the simulated cluster.

They take part in every simulation of ``Leased``:
``python -m tests.simulator --state-machine tests.simulator.leases:Leased``.
"""

from .clients import LeaseClients
from .service import Leased

__all__ = ["Leased"]

# The service's workload brings these workers. The class cannot name them itself, because they import it.
Leased._replog_workers = LeaseClients  # type: ignore[attr-defined]
