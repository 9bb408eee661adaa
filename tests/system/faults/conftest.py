"""Fixtures of the fault tests."""

from tests.system.faults.directories import quick_path

__all__ = ["quick_path"]
