"""A released store restores the checkpoint of today's store, whose class has a further field that no record uses."""

from pathlib import Path

import pytest

from .cluster import Cluster
from .releases import PROGRAMS, TODAY, Tree

pytestmark = [pytest.mark.processes, pytest.mark.timeout(600)]


def test_a_released_store_goes_on_after_a_rollback(previous: Tree, tmp_path: Path) -> None:
    with Cluster(tmp_path, "events", 1) as cluster:
        cluster.state_machine = "rolled_back:Exchange"
        cluster.init(previous)
        cluster.start(previous)
        totals = [
            int(tree.run(PROGRAMS / "rolled_back.py", cluster.endpoints, code, kind))
            for kind in ("", "total")
            for tree, code in ((previous, "old"), (TODAY, "new"), (previous, "old"))
        ]
    assert totals == [5, 10, 15, 20, 25, 30]
