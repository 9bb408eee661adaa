"""The fixtures of the unit tests of the same code."""

from tests.unit.client.threads.conftest import leader

__all__ = ["leader"]
