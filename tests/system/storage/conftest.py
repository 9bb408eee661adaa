"""The fixtures of the unit tests of the same code."""

from tests.unit.storage.conftest import power_cut, quick_path

__all__ = ["power_cut", "quick_path"]
