"""The fixtures of the unit tests of the same code."""

from tests.unit.cli.conftest import replog

__all__ = ["replog"]
