"""Fixtures shared with the tests of the commands."""

from tests.unit.cli.conftest import replog

__all__ = ["replog"]
