"""A simulated payment in three steps with compensation, whose workers crash and whose handlers raise exceptions.

Run it with ``replog sim --state-machine replog.sim.payments:Payments``.
"""

from replog.sim.service_workload import ServiceWorkload

from .clients import PaymentClients
from .service import Payments

__all__ = ["Payments"]


class _Workload(ServiceWorkload):
    _replog_workers = PaymentClients


def sim_workload() -> ServiceWorkload:
    """Return the usual workload of a service, which also brings the workers."""
    return _Workload(Payments)
