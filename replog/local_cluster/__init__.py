"""Run a cluster of real processes on loopback, for development, demonstrations, benchmarks and tests."""

import sys
from types import ModuleType
from typing import Any

from .cluster import REPLICAS_MAX as REPLICAS_MAX
from .cluster import START_TIMEOUT_S as START_TIMEOUT_S
from .cluster import STOP_TIMEOUT_S as STOP_TIMEOUT_S
from .cluster import LocalCluster as LocalCluster
from .cluster import local_cluster as local_cluster
from .subprocesses import start_child as start_child


class _Parent(ModuleType):
    """Keeps ``replog.local_cluster`` the function. Python would replace it with this subpackage after the import."""

    def __setattr__(self, name: str, value: Any) -> None:
        is_this_package = name == "local_cluster" and isinstance(value, ModuleType)
        super().__setattr__(name, local_cluster if is_this_package else value)


sys.modules["replog"].__class__ = _Parent
