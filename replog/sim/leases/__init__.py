"""Simulated workers and lock holders, which run the production ``LeaseMachine`` against the simulated cluster.

They take part in every simulation of ``Leased``: ``replog sim --state-machine replog.sim.leases:Leased``.
"""

from .service import Leased

__all__ = ["Leased"]
