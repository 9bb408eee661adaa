"""Fixtures of the storage tests."""

from tests.system.faults.directories import quick_path
from tests.unit.storage.power_cut import power_cut

__all__ = ["power_cut", "quick_path"]
