"""A simulated payment in three steps with compensation, whose workers crash and whose handlers raise exceptions.

Run it with ``replog sim --state-machine replog.sim.payments:Payments``.
"""

from .service import Payments

__all__ = ["Payments"]
