"""Rolling upgrades of replog and of Python, with real processes under load. Only ``make compat`` collects this file."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import replog
from replog import blocking
from replog.apply.deploys.versions import NEWEST_CLUSTER_VERSION
from replog.wire.version_negotiation import RELEASE

from .catalog_data import start_at_version_1
from .cluster import WAIT_S_MAX, Cluster
from .datasets import Expected, check_replicas_agree, check_state, dump_state
from .other_python import VERSION, other_python
from .programs.ledger import Ledger
from .releases import RELEASES, ROOT, TODAY, Release, Tree, live_cases

each_release = pytest.mark.parametrize("release", live_cases(RELEASES[1:]))
"""The nodes of the first release connect to no others."""
NEED_FINALIZING = [release for release in RELEASES[1:] if release.needs_finalizing]
REPLIES_PER_STEP = 10
SUBMIT = """
import sys, trio, replog

async def main():
    async with replog.connect([sys.argv[1]]) as client:
        try:
            await client.submit(b"a:b", timeout=5.0)
        except replog.Unavailable as error:
            print(error)

trio.run(main)
"""


@pytest.fixture(scope="session")
def other() -> Tree:
    """Return today's code with another minor version of Python."""
    return Tree(ROOT, other_python())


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
        self._cluster.wait_until("every client makes progress", lambda: all(map(int.__ge__, self._replies(), goals)))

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


def assert_not_finalized(cluster: Cluster, release: Release) -> None:
    """Ask to finalize while a node runs ``release``, which must change nothing."""
    code, error = failure_of(TODAY, "upgrade", "finalize", "--endpoints", cluster.endpoints)
    versions = {one["versions"]["cluster_max"] for one in cluster.upgrade(TODAY, "status")["members"]}
    is_upgrade_not_begun = code == 0 and versions == {release.cluster_version}
    assert is_upgrade_not_begun or (code, f"runs replog {release.version}" in error) == (4, True), error
    assert cluster.upgrade(TODAY, "status")["cluster_version"] == release.cluster_version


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


# In CI, check_shop_upgrade.py rolls the oldest of these releases, whose only machine here is the ledger.
@pytest.mark.parametrize(
    ("release", "machine"),
    live_cases(RELEASES[1:], lambda release: release.services or ["ledger"], ["ledger", "events"]),
)
@pytest.mark.timeout(1800)
def test_rolling_upgrade_rollback_and_finalizing(
    release: Release, machine: str, tree_of: Callable[[Release], Tree], tmp_path: Path
) -> None:
    previous = tree_of(release)
    with Cluster(tmp_path, machine, 3) as cluster:
        start(cluster, previous)
        with under_load(cluster, old=previous, new=TODAY) as load:
            for node in cluster.addresses:
                assert_not_finalized(cluster, release)
                use_features(cluster, previous, TODAY)
                restart(cluster, load, node, TODAY)
            status = cluster.upgrade(TODAY, "status")
            assert status["cluster_version"] == release.cluster_version
            assert status["cluster_version_available"] == NEWEST_CLUSTER_VERSION
            use_features(cluster, previous, TODAY)
            for node in cluster.addresses:
                restart(cluster, load, node, previous, is_killed=node == "n2")
                if machine == "catalog" and node == "n1":  # both releases run the migration
                    assert not cluster.upgrade(TODAY, "activate", 2)["is_migrating"]
            for node in cluster.addresses:
                restart(cluster, load, node, TODAY, is_killed=node == "n3")

            assert cluster.upgrade(TODAY, "finalize")["has_changed"] == release.needs_finalizing
            cluster.stop_node("n1", is_killed=True)
            if release.needs_finalizing:
                code, error = failure_of(previous, "serve", "--config", tmp_path / "n1.toml")
                assert (code, "a newer release wrote this state" in error) == (5, True), error
            cluster.start_node("n1", TODAY if release.needs_finalizing else previous)
            cluster.wait_until_healthy(previous)
            load.wait_for_progress()
            use_features(cluster, previous, TODAY)
            again = cluster.upgrade(TODAY, "finalize")
            assert (again["has_changed"], again["cluster_version"]) == (False, NEWEST_CLUSTER_VERSION)


@pytest.mark.timeout(900)
def test_followers_of_two_releases_replace_a_killed_leader(tree_of: Callable[[Release], Tree], tmp_path: Path) -> None:
    """The releases may rank the candidates differently. The leader is first an old node, then a new one."""
    previous = tree_of(RELEASES[-1])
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
def test_rolling_change_of_python(tree_of: Callable[[Release], Tree], other: Tree, tmp_path: Path) -> None:
    """The first node changes its Python before the upgrade of replog is finalized, and the others afterwards."""
    previous = tree_of(NEED_FINALIZING[-1])
    with Cluster(tmp_path, "catalog", 3) as cluster:
        start(cluster, previous)
        with under_load(cluster, old=previous, new=TODAY) as load:
            for node, tree in (("n1", other), ("n2", TODAY), ("n3", TODAY)):
                restart(cluster, load, node, tree)
            assert cluster.upgrade(TODAY, "finalize")["has_changed"]
            for node in ("n2", "n3"):
                restart(cluster, load, node, other)
            members = cluster.upgrade(TODAY, "status")["members"]
            assert all(member["versions"]["python"].startswith(VERSION) for member in members)


@pytest.mark.parametrize("release", live_cases(NEED_FINALIZING))
@pytest.mark.timeout(900)
def test_a_new_cluster_mixes_pythons_and_refuses_an_older_release(
    release: Release, tree_of: Callable[[Release], Tree], other: Tree, tmp_path: Path
) -> None:
    previous = tree_of(release)
    with Cluster(tmp_path, "ledger", 3) as cluster:
        cluster.init(TODAY)
        cluster.configure()
        cluster.start_node("n1", TODAY)
        cluster.start_node("n2", other)
        with under_load(cluster, old=previous, new=other) as load:
            cluster.start_node("n3", previous)
            refusal = (
                f"n3 runs replog {release.version}, which has cluster versions up to {release.cluster_version}, "
                f"but n1 runs replog {RELEASE}"
            )
            cluster.wait_until("n3 is refused", lambda: refusal in (tmp_path / "n1.log").read_text())
            restart(cluster, load, "n3", TODAY)


@each_release
@pytest.mark.timeout(900)
def test_mixed_releases_found_a_cluster_that_both_can_join(
    release: Release, tree_of: Callable[[Release], Tree], tmp_path: Path
) -> None:
    previous = tree_of(release)
    with Cluster(tmp_path, "ledger", 2) as cluster:
        cluster.configure()
        for node, tree in (("n1", TODAY), ("n2", previous)):
            tree.replog("init", tmp_path / node, "--node", node, "--cluster", "compat", *cluster.member_flags)
            cluster.start_node(node, tree)
        with under_load(cluster, old=previous, new=TODAY) as load:
            for node, tree in (("n3", TODAY), ("n4", previous)):
                cluster.join(node, tree)
                load.wait_for_progress()
            assert_not_finalized(cluster, release)


@pytest.mark.timeout(600)
def test_follower_reads_and_min_slot_work_beside_release_0_1(
    tree_of: Callable[[Release], Tree], tmp_path: Path
) -> None:
    """Today's embedded replica follows a leader that serves no read index, and old nodes ignore ``min_slot``."""
    previous = tree_of(RELEASES[1])
    options = replog.ClientOptions(timeout_s=WAIT_S_MAX, follower_reads=True)
    with Cluster(tmp_path, "ledger", 3) as cluster:
        cluster.init(previous)
        cluster.start(previous)
        cluster.stop_node("n3")
        with blocking.open_replica(tmp_path / "n3.toml", Ledger(), options=options) as replica:
            for count, address in enumerate([*cluster.addresses.values()] * 3, 1):
                with blocking.connect([address], options=options) as client:
                    slot = replica.submit(b"a%d:" % count).slot
                    readers = (replica, client) if count % 2 else (client, replica)
                    replies = [reader.query(b"", consistency="stale", min_slot=slot) for reader in readers]
                    replies += [reader.query(b"") for reader in readers]
                    assert {json.loads(reply)["count"] for reply in replies} == {str(count)}
        assert "can't be decoded" not in (tmp_path / "n1.log").read_text() + (tmp_path / "n2.log").read_text()


@pytest.mark.timeout(600)
def test_a_client_of_the_first_release_is_told_to_upgrade(tree_of: Callable[[Release], Tree], tmp_path: Path) -> None:
    with Cluster(tmp_path, "ledger", 1) as cluster:
        cluster.init(TODAY)
        cluster.start(TODAY)
        assert f"n1 runs replog {RELEASE}" in tree_of(RELEASES[0]).run("-c", SUBMIT, cluster.endpoints)
        cluster.stop()
