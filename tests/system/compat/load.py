"""Clients of several releases that keep a cluster busy while its nodes restart."""

from collections.abc import Iterator
from contextlib import contextmanager

from replog.apply.deploys.versions import NEWEST_CLUSTER_VERSION

from .catalog_data import start_at_version_1
from .cluster import WAIT_S_MAX, Cluster
from .datasets import Expected, check_replicas_agree, check_state, dump_state
from .releases import TODAY, Tree

REPLIES_PER_STEP = 10


class Load:
    """Client processes that submit commands until they are told to stop. Each exits at its first failed call."""

    def __init__(self, cluster: Cluster, trees: dict[str, Tree]) -> None:
        self._cluster = cluster
        self._state = dump_state(TODAY, cluster)
        if cluster.machine != "shop":
            self._state.setdefault("count", "0")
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


def start(cluster: Cluster, tree: Tree) -> None:
    cluster.init(tree)
    if cluster.machine == "catalog":
        start_at_version_1(cluster, tree)
    else:
        cluster.start(tree)
    if cluster.machine in ("events", "shop"):
        tree.run(*cluster.workload("seed"))


def cluster_version(cluster: Cluster) -> int:
    return cluster.upgrade(TODAY, "status")["cluster_version"]


def finish_upgrade(cluster: Cluster, load: Load, nodes: list[str], *, is_killed: bool = False) -> None:
    """Upgrade the remaining ``nodes``. Once a quorum is new, an election may raise the version and stop the others."""
    cluster.may_exit = set(nodes)
    for node in nodes:
        cluster.stop_node(node, is_killed=is_killed)
        cluster.start_node(node, TODAY)
        cluster.wait_until_caught_up(node)
        load.wait_for_progress()
    cluster.wait_until("the version is raised", lambda: cluster_version(cluster) == NEWEST_CLUSTER_VERSION)
    cluster.wait_until_healthy(TODAY)
