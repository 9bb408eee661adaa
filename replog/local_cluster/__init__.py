"""Run a cluster of real processes on loopback, for development, demonstrations, benchmarks and tests."""

import sys
from contextlib import AbstractAsyncContextManager
from types import ModuleType
from typing import Any

from .cluster import REPLICAS_MAX as REPLICAS_MAX
from .cluster import START_TIMEOUT_S as START_TIMEOUT_S
from .cluster import STOP_TIMEOUT_S as STOP_TIMEOUT_S
from .cluster import LocalCluster as LocalCluster
from .cluster import local_cluster as local_cluster
from .subprocesses import start_child as start_child


class _Callable(ModuleType):
    """Makes this module callable, so that ``replog.local_cluster(...)`` still starts a cluster after the import.

    Importing the subpackage replaces the function of the same name in the ``replog`` namespace.
    """

    def __call__(self, **arguments: Any) -> AbstractAsyncContextManager[LocalCluster]:
        return local_cluster(**arguments)


sys.modules[__name__].__class__ = _Callable
