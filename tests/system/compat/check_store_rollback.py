"""A released store restores the checkpoint of today's store, whose class has a further field that no record uses."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from replog.apply.deploys.versions import CHECKPOINT_KINDS

from .cluster import Cluster
from .releases import PROGRAMS, RELEASES, TODAY, Release, Tree, live_cases

pytestmark = [pytest.mark.processes, pytest.mark.timeout(600)]


@pytest.mark.parametrize("release", live_cases([one for one in RELEASES if one.cluster_version >= CHECKPOINT_KINDS]))
def test_a_released_store_goes_on_after_a_rollback(
    release: Release, tree_of: Callable[[Release], Tree], tmp_path: Path
) -> None:
    old = tree_of(release)
    with Cluster(tmp_path, "events", 1) as cluster:
        cluster.state_machine = "rolled_back:Exchange"
        cluster.init(old)
        cluster.start(old)
        totals = [
            int(tree.run(PROGRAMS / "rolled_back.py", cluster.endpoints, code, kind))
            for kind in ("", "total")
            for tree, code in ((old, "old"), (TODAY, "new"), (old, "old"))
        ]
    assert totals == [5, 10, 15, 20, 25, 30]
