"""Fixtures shared by the node tests."""

from __future__ import annotations

import pytest

from replog.ports import free_ports


@pytest.fixture
def unused_ports() -> list[int]:
    """Return three ports that are currently unused."""
    return free_ports(3)
