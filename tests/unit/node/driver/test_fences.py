"""Each later term has a larger fence, also across two restores of one backup."""

from unittest.mock import Mock

import pytest

from replog.apply import metadata
from replog.apply.deploys.versions import RESTORED_FENCES
from replog.apply.metadata import Restored, begin_new_timeline
from replog.embedding.bridge import Bridge
from replog.node.driver.driver import Driver
from replog.node.driver.fences import fence_of
from tests.unit.node.drivers import Drivers
from tests.unit.node.machines import Ledger

GAP_SLOTS = 100


@pytest.fixture(autouse=True)
def small_gap(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shrink the gap that a restore leaves, because the log in memory drops its slots one by one."""
    monkeypatch.setattr(metadata, "GAP_SLOTS", GAP_SLOTS)


def fence_for_program(driver: Driver) -> int:
    """Return the fence that an embedding program gets, which must not depend on when it connects to the node."""
    node = Mock(driver=driver, replica=driver.replica, config=Mock(members={}), failure=None)
    bridge = Bridge(node, Mock(), Mock())
    fence = bridge.fence
    node.on_changed()
    assert bridge.fence == fence
    return fence


def next_fence(cluster: Drivers) -> int:
    """Start the stopped node, wait for its term without a client's command, and stop it again."""
    driver = cluster.start(1, Ledger()).driver
    cluster.until(lambda: fence_for_program(driver))
    fence = fence_for_program(driver)
    cluster.stop(1)
    return fence


def fences_after_restore(version: int, after_s: float) -> list[int]:
    """Return the fences of a new cluster's term, and of two terms after a restore of its state."""
    cluster = Drivers(1, founding_version=version)
    node = cluster.leader()
    original = fence_for_program(node.driver)
    assert node.driver.applier.begin_flush()
    node.driver.applier.flush()
    node.driver.applier.end_flush()
    cluster.stop(1)
    position = begin_new_timeline(node.store, bytes(16)).applied_through
    node.log.install_floor(position, cluster.membership)
    cluster.clock.now_s += after_s
    return [original, next_fence(cluster), next_fence(cluster)]


@pytest.mark.parametrize("later_s", [60.0, 100 * 365 * 86_400.0])
async def test_a_later_restore_of_the_same_state_has_larger_fences(later_s: float) -> None:
    fences = fences_after_restore(RESTORED_FENCES, 1.0) + fences_after_restore(RESTORED_FENCES, later_s)[1:]
    assert fences == sorted(set(fences))
    assert fences[-1] < 2**53


def restored_fence(position: int, resumed_ms: int, *, slots: int) -> int:
    """Return the fence of a term that begins ``slots`` slots after a restore."""
    restored = Restored(bytes(16), position - GAP_SLOTS, 0, position, has_resumed=True, resumed_ms=resumed_ms)
    return fence_of(position + slots, Mock(restored=restored, versions=Mock(cluster=RESTORED_FENCES)))


def test_a_restore_of_a_much_older_backup_a_minute_later_has_larger_fences() -> None:
    assert restored_fence(11_000_000, 0, slots=30_000) < restored_fence(1_000_000, 60_000, slots=1)


def test_a_restore_of_a_restored_cluster_has_larger_fences_although_log_time_has_not_moved() -> None:
    assert restored_fence(1_000, 5, slots=GAP_SLOTS) < restored_fence(1_001 + GAP_SLOTS, 5, slots=1)
