"""The fixtures of the unit tests of the same code."""

from tests.unit.backup.conftest import new_log, quick_path

__all__ = ["new_log", "quick_path"]
