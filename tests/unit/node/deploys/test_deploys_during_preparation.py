"""Nodes get other code while a preparation runs, or after it was aborted."""

from functools import partial

import pytest

import replog
from replog.apply.deploys.versions import NEWEST_CLUSTER_VERSION
from replog.apply.submission_format import MigrateStep
from replog.errors import UnsupportedVersion
from replog.node.deploys.entry_proposer import EntryProposer
from replog.service.versions import migration
from replog.wire.client_messages import TransferRequest
from replog.wire.upgrade_messages import UpgradeAction
from tests.unit.node.drivers import Drivers

from .deploying import call, deploy, idle
from .test_upgrades import ask, exchange_profiles, follower_of, log_a_dry_run

ROWS = 12


class Texts(replog.Service):
    rows = replog.Table[int, str]()

    @replog.command
    def fill(self) -> None:
        self.rows.update({key: str(key + 1) for key in range(ROWS)})


def numbers(factor: int) -> type[replog.Service]:
    class Numbers(replog.Service, version=2, previous=Texts):
        rows = replog.Table[int, int]()
        rows.migrate(to=2, old=str, up=lambda text: int(text) * factor)
        by_value = rows.index(lambda number: number)

        @replog.invariant
        def has_right_entries(self) -> bool:
            return all([key for key, _ in self.by_value.find((key + 1) * factor)] == [key] for key in range(ROWS))

    Numbers.__name__ += str(factor)
    return Numbers


@pytest.fixture(autouse=True)
def small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(migration, "STEP_KEYS_MAX", 2)


def finish_migration(cluster: Drivers) -> None:
    cluster.until(
        lambda: exchange_profiles(cluster) or not any(node.driver.applier.versions.migration for node in cluster.nodes)
    )


def deployed(nodes: int, cluster_version: int = NEWEST_CLUSTER_VERSION) -> Drivers:
    cluster = Drivers(nodes, lambda _clock: Texts(), cluster_version, flush_interval_s=0.05)
    assert call(cluster, "fill")
    deploy(cluster, numbers(1), *range(1, nodes + 1))
    return cluster


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 3])
def test_a_preparation_starts_again_with_other_code(nodes: int) -> None:
    cluster = deployed(nodes)
    leader = cluster.wait_for_leader()
    propose = leader.driver.upgrades._proposer.propose
    leader.driver.upgrades._proposer.propose = lambda entry, now_s: (
        not (isinstance(entry, MigrateStep) and entry.step == 4) and propose(entry, now_s)
    )
    ask(cluster, leader, 2)
    idle(cluster)
    assert leader.driver.applier.versions.is_preparing
    assert any(leader.store.scan(b"rows#", b"rows$"))
    for number in range(1, nodes + 1):
        cluster.stop(number)
    for number in range(1, nodes + 1):
        cluster.start(number, numbers(100)())
    finish_migration(cluster)
    for node in cluster.nodes:
        assert (node.driver.applier.versions.machine, node.driver.applier.violations()) == (2, [])
        assert len(list(node.store.scan(b"rows#", b"rows$"))) == ROWS


@pytest.mark.slow
@pytest.mark.parametrize("action", [UpgradeAction.ACTIVATE, UpgradeAction.REINDEX])
def test_the_steps_go_on_under_the_same_leader_and_start_again_under_another(action: UpgradeAction) -> None:
    cluster = deployed(3)
    leader = cluster.wait_for_leader()
    if action is UpgradeAction.REINDEX:
        ask(cluster, leader, 2)
        idle(cluster)

    def cursor_after(steps: int) -> bytes:
        propose = partial(EntryProposer.propose, leader.driver.upgrades._proposer)
        leader.driver.upgrades._proposer.propose = lambda entry, now_s: (
            not (isinstance(entry, MigrateStep) and entry.step == steps) and propose(entry, now_s)
        )
        ask(cluster, leader, 2, action=action)
        idle(cluster)
        assert leader.driver.applier.versions.migration.steps == steps
        return leader.driver.applier.versions.migration.cursor

    first = cursor_after(1)
    assert cursor_after(3) > first
    for number in [node.number for node in cluster.nodes if node is not leader]:
        cluster.stop(number)
        cluster.start(number, numbers(1)())
        idle(cluster)
    assert cursor_after(4) > first
    leader.request(TransferRequest(1, follower_of(cluster).number))
    old, leader = leader, follower_of(cluster)
    leader.driver.upgrades._proposer.propose = lambda _entry, _now_s: False
    cluster.until(lambda: leader.is_leading and not old.is_leading)
    idle(cluster)
    assert cursor_after(5) <= first  # a preparation first deletes its earlier entries


@pytest.mark.slow
@pytest.mark.parametrize("has_flushed_a_step", [False, True])
def test_a_member_with_the_old_code_skips_an_aborted_preparation_with_a_snapshot(has_flushed_a_step: bool) -> None:
    cluster = deployed(3)
    leader, late = cluster.wait_for_leader(), follower_of(cluster)
    late.is_partitioned = not has_flushed_a_step
    log_a_dry_run(cluster, leader)
    idle(cluster)
    cluster.stop(late.number)
    ask(cluster, leader, action=UpgradeAction.ABORT)
    idle(cluster)
    assert leader.driver.upgrades.profile.durable_aborts == 1
    late = cluster.start(late.number, Texts())
    late.is_compacting = True
    cluster.until(lambda: late.snapshots_installed and not late.driver.applier.is_refuted)
    assert call(cluster, "fill")
    assert (late.driver.applier.versions.aborts, late.driver.position.problem) == (1, "")


def test_the_old_code_stops_while_no_member_has_aborted_the_preparation() -> None:
    cluster = deployed(3)
    leader, late = cluster.wait_for_leader(), follower_of(cluster)
    late.is_partitioned = True
    log_a_dry_run(cluster, leader)
    idle(cluster)
    exchange_profiles(cluster)
    cluster.stop(late.number)
    late = cluster.start(late.number, Texts())
    with pytest.raises(UnsupportedVersion, match="upgrade abort"):
        idle(cluster, 2.0)
    late.store.crash()
    late.is_stopped = True
    assert cluster.start(late.number, Texts()).driver.applier.versions.migration is None
