"""Rolling upgrades of replog and of Python, with real processes under load. Only ``make compat`` collects this file."""

from __future__ import annotations

import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from replog.apply.deploys.versions import NEWEST_CLUSTER_VERSION
from replog.wire.version_negotiation import RELEASE

from .catalog_data import start_at_version_1
from .cluster import WAIT_S_MAX, Cluster
from .datasets import Expected, check_replicas_agree, check_state, dump_state
from .oldest_python import VERSION, oldest_python
from .releases import PREVIOUS, RELEASES, TODAY, Release, Tree

REPLIES_PER_STEP = 10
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


class Load:
    """Client processes that submit commands until they are told to stop. Each exits at its first failed call."""

    def __init__(self, cluster: Cluster, trees: dict[str, Tree]) -> None:
        self._cluster = cluster
        self._state = {"count": "0"} | dump_state(TODAY, cluster)
        self._stop_file = cluster.folder / "stop"
        self._clients = {
            cluster.folder / f"{name}.out": cluster.spawn(
                tree, f"{name}.out", *cluster.workload("until", name, self._stop_file)
            )
            for name, tree in trees.items()
        }

    def _replies(self) -> list[int]:
        for output, client in self._clients.items():
            assert client.poll() is None, f"a call failed:\n{output.read_text()[-3000:]}"
        return [output.read_text().count('"reply"') for output in self._clients]

    def wait_for_progress(self) -> None:
        """Wait until every client has received more replies."""
        goals = [count + REPLIES_PER_STEP for count in self._replies()]
        self._cluster.wait_until(
            "every client makes progress", lambda: all(map(int.__ge__, self._replies(), goals, strict=False))
        )

    def finish(self) -> Expected:
        """Stop the clients, check that no call failed, and return what the cluster must hold."""
        self._stop_file.touch()
        for output, client in self._clients.items():
            assert client.wait(WAIT_S_MAX) == 0, output.read_text()[-3000:]
        expected = Expected.after(self._state, "".join(output.read_text() for output in self._clients))
        assert sorted(expected.sent) == sorted(expected.acknowledged)
        return expected


@contextmanager
def under_load(cluster: Cluster, **clients: Tree) -> Iterator[Load]:
    """Run clients during the block. Then check that every reply is true, and that the replicas agree."""
    load = Load(cluster, clients)
    load.wait_for_progress()
    yield load
    expected = load.finish()
    check_state(cluster.machine, dump_state(TODAY, cluster), expected)
    check_replicas_agree(cluster)
    cluster.stop()


def restart(cluster: Cluster, load: Load, node: str, tree: Tree, *, is_killed: bool = False) -> None:
    cluster.stop_node(node, is_killed=is_killed)
    cluster.start_node(node, tree)
    cluster.wait_until_healthy(tree)
    load.wait_for_progress()


def failure_of(tree: Tree, *words: object) -> tuple[int, str]:
    """Run ``replog WORDS``, and return its exit code and its standard error."""
    with tree.start("-m", "replog", *words, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE) as process:
        try:
            errors = process.communicate(timeout=WAIT_S_MAX)[1]
        finally:
            process.kill()
    return process.returncode, " ".join(errors.split())


def assert_not_finalized(cluster: Cluster) -> None:
    """Ask to finalize while a node runs the previous release, which must change nothing."""
    code, error = failure_of(TODAY, "upgrade", "finalize", "--endpoints", cluster.endpoints)
    versions = {one["versions"]["cluster_max"] for one in cluster.upgrade(TODAY, "status")["members"]}
    is_upgrade_not_begun = code == 0 and versions == {PREVIOUS.cluster_version}
    assert is_upgrade_not_begun or (code, f"runs replog {PREVIOUS.version}" in error) == (4, True), error
    assert cluster.upgrade(TODAY, "status")["cluster_version"] == PREVIOUS.cluster_version


def use_features(cluster: Cluster, *clients: Tree) -> None:
    """Use timers, recipes, watches and rejections from each client, if the cluster's machine has them."""
    if cluster.machine in ("catalog", "events"):
        for tree in clients:
            tree.run(*cluster.workload("use_recipes"))


def start(cluster: Cluster, tree: Tree) -> None:
    cluster.init(tree)
    if cluster.machine == "catalog":
        start_at_version_1(cluster, tree)
    else:
        cluster.start(tree)
    if cluster.machine == "events":
        tree.run(*cluster.workload("seed"))


@pytest.mark.parametrize("machine", ["catalog", pytest.param("events", marks=pytest.mark.long)])
@pytest.mark.timeout(1800)
def test_rolling_upgrade_rollback_and_finalizing(machine: str, previous: Tree, tmp_path: Path) -> None:
    with Cluster(tmp_path, machine, 3) as cluster:
        start(cluster, previous)
        with under_load(cluster, old=previous, new=TODAY) as load:
            for node in cluster.addresses:
                assert_not_finalized(cluster)
                use_features(cluster, previous, TODAY)
                restart(cluster, load, node, TODAY)
            status = cluster.upgrade(TODAY, "status")
            assert status["cluster_version"] == PREVIOUS.cluster_version
            assert status["cluster_version_available"] == NEWEST_CLUSTER_VERSION
            use_features(cluster, previous, TODAY)
            for node in cluster.addresses:
                restart(cluster, load, node, previous, is_killed=node == "n2")
                if machine == "catalog" and node == "n1":  # both releases run the migration
                    assert not cluster.upgrade(TODAY, "activate", 2)["is_migrating"]
            for node in cluster.addresses:
                restart(cluster, load, node, TODAY, is_killed=node == "n3")

            assert cluster.upgrade(TODAY, "finalize")["has_changed"] == PREVIOUS.needs_finalizing
            cluster.stop_node("n1", is_killed=True)
            if PREVIOUS.needs_finalizing:
                code, error = failure_of(previous, "serve", "--config", tmp_path / "n1.toml")
                assert (code, "a newer release wrote this state" in error) == (5, True), error
            cluster.start_node("n1", TODAY if PREVIOUS.needs_finalizing else previous)
            cluster.wait_until_healthy(previous)
            load.wait_for_progress()
            use_features(cluster, previous, TODAY)
            again = cluster.upgrade(TODAY, "finalize")
            assert (again["has_changed"], again["cluster_version"]) == (False, NEWEST_CLUSTER_VERSION)


@pytest.mark.timeout(900)
def test_followers_of_two_releases_replace_a_killed_leader(previous: Tree, tmp_path: Path) -> None:
    """The releases may rank the candidates differently. The leader is first an old node, then a new one."""
    with Cluster(tmp_path, "ledger", 3) as cluster:
        start(cluster, previous)
        with under_load(cluster, old=previous, new=TODAY) as load:
            restart(cluster, load, "n3", TODAY)
            for leader in ("n1", "n3"):
                TODAY.replog("leader", "transfer", leader, "--endpoints", cluster.endpoints, "--timeout", WAIT_S_MAX)
                cluster.stop_node(leader, is_killed=True)
                load.wait_for_progress()
                cluster.start_node(leader, TODAY)
                cluster.wait_until_healthy(TODAY)


@pytest.mark.timeout(1800)
def test_rolling_change_of_python(previous: Tree, tmp_path: Path) -> None:
    """Two nodes change their Python before replog, as the manual says. The third changes both at once."""
    oldest = Tree(previous.path, oldest_python(previous.path))
    with Cluster(tmp_path, "catalog", 3) as cluster:
        start(cluster, oldest)
        with under_load(cluster, old=oldest, new=TODAY) as load:
            restart(cluster, load, "n1", previous)
            members = cluster.upgrade(TODAY, "status")["members"]
            pythons = [member["versions"]["python"] for member in members]
            assert [python.startswith(VERSION) for python in pythons] == [False, True, True]
            for node, tree in (("n2", previous), ("n1", TODAY), ("n2", TODAY), ("n3", TODAY)):
                restart(cluster, load, node, tree)
            assert cluster.upgrade(TODAY, "finalize")["has_changed"]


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
    with Cluster(tmp_path, "ledger", 2) as cluster:
        cluster.configure()
        for node, tree in (("n1", TODAY), ("n2", previous)):
            tree.replog("init", tmp_path / node, "--node", node, "--cluster", "compat", *cluster.member_flags)
            cluster.start_node(node, tree)
        with under_load(cluster, old=previous, new=TODAY) as load:
            for node, tree in (("n3", TODAY), ("n4", previous)):
                cluster.join(node, tree)
                load.wait_for_progress()
            assert_not_finalized(cluster)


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
