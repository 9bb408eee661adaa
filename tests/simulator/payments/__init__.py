"""A simulated payment in three steps with compensation, whose workers crash and whose handlers raise exceptions.

Run it with ``python -m tests.simulator --state-machine tests.simulator.payments:Payments``.
"""

from .clients import PaymentClients
from .service import Payments

__all__ = ["Payments"]

# The service's workload brings these workers. The class cannot name them itself, because they import it.
Payments._replog_workers = PaymentClients  # type: ignore[attr-defined]
