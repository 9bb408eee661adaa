"""Adapts every local cluster of the system tests to a machine that runs several clusters at once."""

from collections.abc import Iterator

import anyio
import pytest

from replog import LocalCluster
from replog.client.admin.status_poll import survey

PATIENCE_S = 120.0
"""The default timeout of a cluster's methods. On a busy machine, a node's imports alone can take 20 s."""
FORMING_S_MAX = 30.0
"""How long a cluster may take to become healthy. A test may start one that never does."""

_wait_until_serving = LocalCluster.wait_until_serving


async def _wait_until_formed(cluster: LocalCluster, *, timeout_s: float = PATIENCE_S) -> None:
    """Also wait until every node has joined the others, so that a test may stop any node at once.

    If one node starts seconds after the others, they have a leader before they have met it.
    """
    await _wait_until_serving(cluster, timeout_s=timeout_s)
    with anyio.move_on_after(FORMING_S_MAX):
        while len(cluster.pids) == len(cluster.nodes) > 1:
            if (await survey(cluster.endpoints, timeout_s=FORMING_S_MAX, tls=cluster.tls)).verdict == "healthy":
                return
            await anyio.sleep(0.05)


@pytest.fixture(autouse=True, scope="package")
def _patient_clusters() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        for name in ("join", "remove", "leader", "wait_ended", "stop", "start"):
            patch.setitem(getattr(LocalCluster, name).__kwdefaults__, "timeout_s", PATIENCE_S)
        patch.setattr(LocalCluster, "wait_until_serving", _wait_until_formed)
        yield
