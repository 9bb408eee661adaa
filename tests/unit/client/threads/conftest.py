from collections.abc import Iterator

import pytest

from .leader import Leader, running_leader


@pytest.fixture
def leader() -> Iterator[Leader]:
    with running_leader() as running:
        yield running
