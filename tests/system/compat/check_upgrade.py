"""Rolling upgrades of replog, with real processes under load. Only ``make compat`` collects this file."""

import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from replog.storage.datadir.revealed_file import REVEALED_FILE
from replog.wire.version_negotiation import RELEASE

from .cluster import MACHINES, WAIT_S_MAX, Cluster
from .datasets import Expected, archive_log, check_replicas_agree, check_state, dump_state
from .load import REPLIES_PER_STEP, cluster_version, finish_upgrade, restart, start, under_load
from .releases import LAST_CERTIFIED, PREVIOUS, PROGRAMS, RELEASES, TODAY, Release, Tree

UNFLUSHED_COMMANDS = 1000
SUBMIT = """
import sys, trio, replog

async def main():
    async with replog.connect([sys.argv[1]]) as client:
        try:
            await client.submit(b"a:b", timeout=2.0)
        except replog.Unavailable as error:
            print(error)

trio.run(main)
"""


def failure_of(tree: Tree, *words: object) -> tuple[int, str]:
    """Run ``replog WORDS``, and return its exit code and its standard error."""
    with tree.start("-m", "replog", *words, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE) as process:
        try:
            errors = process.communicate(timeout=WAIT_S_MAX)[1]
        finally:
            process.kill()
    return process.returncode, " ".join(errors.split())


def use_features(cluster: Cluster, *clients: Tree) -> None:
    """Use timers, recipes, watches and rejections from each client, if the cluster's machine has them."""
    if cluster.machine in ("catalog", "events"):
        for tree in clients:
            tree.run(*cluster.workload("use_recipes"))


@pytest.mark.parametrize("machine", ["catalog", pytest.param("events", marks=pytest.mark.long)])
@pytest.mark.timeout(1800)
def test_a_rolling_upgrade_after_a_rollback_of_its_first_node(machine: str, previous: Tree, tmp_path: Path) -> None:
    with Cluster(tmp_path, machine, 3) as cluster:
        start(cluster, previous)
        with under_load(cluster, old=previous, new=TODAY) as load:
            restart(cluster, load, "n1", TODAY)
            use_features(cluster, previous, TODAY)
            restart(cluster, load, "n1", previous, is_killed=True)
            restart(cluster, load, "n1", TODAY)
            assert cluster_version(cluster) == PREVIOUS.cluster_version

            finish_upgrade(cluster, load, ["n2", "n3"])
            if machine == "catalog":
                assert not cluster.upgrade(TODAY, "activate", 2)["is_migrating"]
            use_features(cluster, previous, TODAY)
            cluster.stop_node("n1")
            code, error = failure_of(previous, "serve", "--config", tmp_path / "n1.toml")
            assert (code, "a newer release wrote this state" in error) == (5, True), error
            cluster.start_node("n1", TODAY)
            cluster.wait_until_healthy(previous)


def shape(name: str, *, is_killed: bool, is_long: bool = True) -> object:
    marks = [pytest.mark.long] if is_long else []
    return pytest.param(name, is_killed, id=f"{name}-{'killed' if is_killed else 'stopped'}", marks=marks)


SHAPES = [
    shape("three voters", is_killed=True, is_long=False),
    *(shape(name, is_killed=is_killed) for name in ("five voters", "sole node") for is_killed in (False, True)),
    *(shape(name, is_killed=is_killed) for name in ("witness", "embedded", "shop") for is_killed in (False, True)),
]


@pytest.mark.parametrize(("name", "is_killed"), SHAPES)
@pytest.mark.timeout(900)
def test_no_call_fails_during_an_upgrade(name: str, is_killed: bool, previous: Tree, tmp_path: Path) -> None:
    """The leader goes first, so that old nodes must elect one of their own."""
    size = {"five voters": 5, "sole node": 1, "witness": 2}.get(name, 3)
    with Cluster(tmp_path, "shop" if name == "shop" else "ledger", size) as cluster:
        if name == "embedded":
            cluster.program = (PROGRAMS / "embedded_node.py",)
        start(cluster, previous)
        if name == "witness":
            cluster.join("n3", previous, is_witness=True)
            cluster.wait_until_healthy(previous)
        with under_load(cluster, old=previous, new=TODAY) as load:
            leader = cluster.status(TODAY)["leader"]
            nodes = sorted(cluster.addresses, key=lambda node: node != leader)
            minority = len(nodes) // 2
            for node in nodes[:minority]:
                restart(cluster, load, node, TODAY, is_killed=is_killed)
            assert cluster_version(cluster) == PREVIOUS.cluster_version
            finish_upgrade(cluster, load, nodes[minority:], is_killed=is_killed)


@pytest.mark.long
@pytest.mark.timeout(900)
def test_a_forgotten_learner_stops_and_loses_nothing(previous: Tree, tmp_path: Path) -> None:
    """The sole voter raises the version as soon as it is upgraded."""
    with Cluster(tmp_path, "ledger", 1) as cluster:
        start(cluster, previous)
        cluster.join("n2", previous, is_voter=False)
        with under_load(cluster, old=previous, new=TODAY) as load:
            cluster.may_exit = {"n2"}
            cluster.stop_node("n1")
            cluster.start_node("n1", TODAY)
            log = tmp_path / "n2.log"
            cluster.wait_until("n2 names the cause", lambda: "cluster versions up to" in log.read_text())
            load.wait_for_progress()
            finish_upgrade(cluster, load, ["n2"])


@pytest.mark.timeout(900)
def test_a_long_unflushed_log_without_results_replays_after_a_kill(
    tree_of: Callable[[Release], Tree], tmp_path: Path
) -> None:
    """The old nodes never flush. The new ones have a write buffer that those slots fill many times."""
    old = tree_of(LAST_CERTIFIED)
    with Cluster(tmp_path, "ledger", 3) as cluster:
        cluster.settings = "[node]\nflush_interval_s = 3600\n"
        start(cluster, old)
        expected = Expected.after({"count": "0"}, old.run(*cluster.workload("load", "old", UNFLUSHED_COMMANDS)))
        cluster.kill()
        (tmp_path / "n3" / REVEALED_FILE).unlink()  # as after a reboot, so this node replays while it serves
        cluster.settings = "[node]\nunflushed_keys_max = 100\n"
        cluster.start(TODAY)
        assert len(expected.acknowledged) == UNFLUSHED_COMMANDS
        check_state("ledger", dump_state(TODAY, cluster), expected)
        check_replicas_agree(cluster)
        cluster.stop()


@pytest.mark.timeout(900)
def test_the_upgrade_frees_a_cluster_that_has_halted_on_a_random_result(
    tree_of: Callable[[Release], Tree], tmp_path: Path
) -> None:
    old = tree_of(LAST_CERTIFIED)
    with Cluster(tmp_path, "ledger", 3) as cluster:
        cluster.state_machine = "ledger:Salted"
        cluster.init(old)
        cluster.configure()
        for node in cluster.addresses:  # nodes that doubt their own fingerprints would follow the leader's result
            config = tmp_path / f"{node}.toml"
            config.write_text(f'code_fingerprint = "same"\n{config.read_text()}')
            cluster.start_node(node, old)
        cluster.wait_until_healthy(old)
        before = old.run(*cluster.workload("step", "old", REPLIES_PER_STEP))
        stuck = cluster.spawn(old, "stuck.out", *cluster.workload("step", "salted", 1))
        cluster.wait_until("it halts", lambda: cluster.status(old)["verdict"] == "halted")
        stuck.kill()
        cluster.stop()
        cluster.start(TODAY)
        after = TODAY.run(*cluster.workload("step", "salted again", REPLIES_PER_STEP))
        expected = Expected.after({"count": "0"}, before + (tmp_path / "stuck.out").read_text() + after)
        assert len(expected.acknowledged) == 2 * REPLIES_PER_STEP
        check_state("ledger", dump_state(TODAY, cluster), expected)
        check_replicas_agree(cluster)
        cluster.stop()


@pytest.mark.timeout(900)
def test_an_archive_of_the_previous_release_goes_on_and_restores_to_both_sides_of_the_upgrade(
    previous: Tree, tmp_path: Path
) -> None:
    backup, points = tmp_path / "saved.backup", {}
    with Cluster(tmp_path, "ledger", 1) as cluster:
        start(cluster, previous)
        previous.replog("backup", "create", backup, "--endpoints", cluster.endpoints)
        for name, node, archiver in (("old", previous, previous), ("mixed", previous, TODAY), ("new", TODAY, TODAY)):
            if name == "new":
                cluster.stop()
                cluster.start(TODAY)
            node.run(*cluster.workload("step", name, REPLIES_PER_STEP))
            points[name] = cluster.status(node)["members"][0]["chosen_through"], dump_state(node, cluster)
            archive_log(archiver, cluster)
        cluster.stop()
    for name in ("mixed", "new"):
        slot, state = points[name]
        with Cluster(tmp_path / name, "ledger", 1) as cluster:
            source = ["--archive", tmp_path / "archive", "--slot", slot, "--state-machine", MACHINES["ledger"]]
            TODAY.replog("restore", backup, cluster.folder / "n1", "--node", "n1", *cluster.member_flags, *source)
            cluster.start(TODAY)
            assert dump_state(TODAY, cluster) == state
            cluster.stop()


@pytest.mark.timeout(900)
def test_a_new_cluster_refuses_the_previous_release(previous: Tree, tmp_path: Path) -> None:
    with Cluster(tmp_path, "ledger", 3) as cluster:
        cluster.init(TODAY)
        cluster.configure()
        cluster.start_node("n1", TODAY)
        cluster.start_node("n2", TODAY)
        with under_load(cluster, old=previous, new=TODAY) as load:
            cluster.start_node("n3", previous)
            refusal = (
                f"n3 runs replog {PREVIOUS.version}, which has cluster versions up to {PREVIOUS.cluster_version}, "
                f"but n1 runs replog {RELEASE}"
            )
            cluster.wait_until("n3 is refused", lambda: refusal in (tmp_path / "n1.log").read_text())
            restart(cluster, load, "n3", TODAY)


@pytest.mark.timeout(900)
def test_mixed_releases_found_a_cluster_that_both_can_join(previous: Tree, tmp_path: Path) -> None:
    with Cluster(tmp_path, "ledger", 3) as cluster:
        cluster.configure()
        for node, tree in (("n1", TODAY), ("n2", previous), ("n3", previous)):
            tree.replog("init", tmp_path / node, "--node", node, "--cluster", "compat", *cluster.member_flags)
            cluster.start_node(node, tree)
        with under_load(cluster, old=previous, new=TODAY) as load:
            for node, tree in (("n4", previous), ("n5", TODAY)):
                cluster.join(node, tree)
                load.wait_for_progress()
            assert cluster_version(cluster) == PREVIOUS.cluster_version


@pytest.mark.timeout(600)
def test_an_older_release_is_refused_and_upgrades_with_all_nodes_stopped(
    tree_of: Callable[[Release], Tree], tmp_path: Path
) -> None:
    """The operator first tries a rolling upgrade by mistake, which must lose nothing."""
    release = RELEASES[-2]
    old = tree_of(release)
    refusal = f"runs replog {release.version}"
    with Cluster(tmp_path, "ledger", 3) as cluster:
        start(cluster, old)
        assert refusal in TODAY.run("-c", SUBMIT, cluster.addresses["n1"])
        cluster.stop_node("n1")
        cluster.start_node("n1", TODAY)
        cluster.wait_until("n1 refuses its peers", lambda: refusal in (tmp_path / "n1.log").read_text())
        expected = Expected.after({"count": "0"}, old.run(*cluster.workload("step", "old", REPLIES_PER_STEP)))
        assert len(expected.acknowledged) == REPLIES_PER_STEP
        cluster.stop()
        cluster.start(TODAY)
        assert refusal in old.run("-c", SUBMIT, cluster.addresses["n1"])
        check_state("ledger", dump_state(TODAY, cluster), expected)
        check_replicas_agree(cluster)
        cluster.stop()
