"""Fixtures shared by the node tests."""

import pytest

from tests.ports import reserved_ports


@pytest.fixture
def unused_ports() -> list[int]:
    """Return three ports that no other test uses."""
    return reserved_ports(3)
