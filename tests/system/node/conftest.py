"""The fixtures of the unit tests of the same code."""

from tests.unit.node.conftest import unused_ports

__all__ = ["unused_ports"]
