"""An example replog application: the orders, stock and payments of a web shop as a replicated state machine.

``Shop`` is the state machine. ``ShopClient`` wraps a replog client with a typed method for each command and query.
``sim_workload`` supplies the workload for ``replog sim --state-machine shop_sm:Shop``.

This package must use only the public API of ``replog``.
"""

from .client import ShopClient
from .shop import Shop
from .workload import sim_workload

__all__ = ["Shop", "ShopClient", "sim_workload"]
