"""A leader builds the indexes of its code without an operator, and an operator's requests wait for that (D4)."""

import pytest

from replog.service.versions import index_upkeep
from replog.wire.upgrade_messages import UpgradeAction, UpgradeState
from tests.unit.node.drivers import Drivers
from tests.unit.service.test_index_upkeep import Library, Users, entries, first, lower, service, through_library

from .deploying import call, deploy
from .test_upgrades import ask


@pytest.fixture(autouse=True)
def small_steps(monkeypatch):
    monkeypatch.setattr(index_upkeep, "BUILD_KEYS_MAX", 1)


def cluster_with(cls, nodes, names):
    cluster = Drivers(nodes, lambda _clock: cls(), flush_interval_s=0.05)
    for number, name in enumerate(names):
        assert call(cluster, "put", number=number, name=name)
    return cluster


def versions_of(cluster):
    return cluster.wait_for_leader().driver.applier.versions


@pytest.mark.slow
def test_a_rolling_deploy_builds_an_index_once_every_voter_has_it_and_a_rollback_deletes_it():
    cluster = cluster_with(Users, 3, ["Ann", "Bob"])
    for cls, before, after in (service(lower), 0, 2), (Users, 2, 0):
        deploy(cluster, cls, 1, 2)
        assert len(entries(cluster[3].store)) == before
        deploy(cluster, cls, 3)
        cluster.until(lambda: all(len(entries(node.store)) == after for node in cluster.nodes))  # noqa: B023
        assert versions_of(cluster).migration is None


def test_an_idle_leader_rebuilds_an_index_that_its_background_check_finds_wrong(monkeypatch):
    cluster = cluster_with(service(through_library), 1, ["Ann"])
    monkeypatch.setattr(Library, "function", lower)
    cluster[1].driver.applier.upkeep.restart_index_check()
    cluster.until(lambda: any(b"ann" in entry for entry in entries(cluster[1].store)))
    cluster.until(lambda: cluster[1].driver.applier.upkeep.are_indexes_checked)
    assert cluster[1].driver.index_scrubber.problem == ""


def test_a_paused_build_refuses_other_steps_and_goes_on_after_a_repair():
    class Second(service(first), version=2):
        pass

    cluster = cluster_with(Users, 1, ["Ann", ""])
    deploy(cluster, Second, 1)
    cluster.until(lambda: (progress := versions_of(cluster).migration) and progress.error)
    for answer in ask(cluster, cluster[1], 2), ask(cluster, cluster[1], action=UpgradeAction.REINDEX):
        assert answer.state is UpgradeState.REFUSED
        assert "users[1]" in answer.reason
    assert ask(cluster, cluster[1], 1).state is UpgradeState.DONE
    assert call(cluster, "put", number=1, name="Bob")
    cluster.until(lambda: versions_of(cluster).migration is None)
    assert len(entries(cluster[1].store)) == 2
