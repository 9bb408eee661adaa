"""Fixtures of the tests with real processes."""

from collections.abc import Iterator

import pytest

from .namespaces import Network, missing


@pytest.fixture
def network() -> Iterator[Network]:
    """Provide network namespaces whose connections can be cut. Skip the test if they cannot be created."""
    if reason := missing():
        pytest.skip(reason)
    network = Network()
    try:
        network.build()
        yield network
    finally:
        network.destroy()
