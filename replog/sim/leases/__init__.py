"""Simulated workers and lock holders, which run the production ``LeaseMachine`` against the simulated cluster.

They take part in every simulation of ``Leased``: ``replog sim --state-machine replog.sim.leases:Leased``.
"""

from replog.sim.service_workload import ServiceWorkload

from .clients import LeaseClients
from .service import Leased

__all__ = ["Leased"]


class _Workload(ServiceWorkload):
    _replog_workers = LeaseClients


def sim_workload() -> ServiceWorkload:
    """Return the usual workload of a service, which also brings the workers."""
    return _Workload(Leased)
