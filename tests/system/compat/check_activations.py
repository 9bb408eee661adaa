"""Today's code takes over the activations that release 0.4 has left unfinished. Only ``make compat`` collects this."""

import itertools
import json
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from replog.apply.applier import Applier
from replog.storage.state.memory_store import MemoryStateStore
from tests.verification.changes.deployment import classes_of, pair_of, small_steps

from .cluster import WAIT_S_MAX, Cluster
from .datasets import check_replicas_agree
from .programs.delayed_node import STEPS_MAX
from .releases import LAST_CERTIFIED, PROGRAMS, RELEASES, TODAY, Release, Tree

pytestmark = pytest.mark.timeout(900)
ROWS = 400


@pytest.fixture
def old(tree_of: Callable[[Release], Tree]) -> Tree:
    return tree_of(next(release for release in RELEASES if release.cluster_version == 12))


@pytest.fixture
def cluster(old: Tree, tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(tmp_path, "amounts", 3) as cluster:
        cluster.init(old)
        cluster.start(old)
        amounts(cluster, old, ROWS)
        yield cluster


def amounts(cluster: Cluster, tree: Tree, *rows: int) -> list[str]:
    return json.loads(tree.run(PROGRAMS / "amounts.py", cluster.endpoints, *rows))


def deploy(cluster: Cluster, tree: Tree, name: str) -> None:
    cluster.stop()
    cluster.state_machine = f"amounts:{name}"
    cluster.start(tree)


def test_a_dry_run_that_was_killed_halfway_ends_without_an_activation(cluster: Cluster, old: Tree) -> None:
    before = amounts(cluster, old)
    program = cluster.program
    cluster.program = (PROGRAMS / "delayed_node.py",)
    deploy(cluster, old, "Corrected")
    words = ("upgrade", "activate", "--dry-run", "--endpoints", cluster.endpoints, "--timeout", WAIT_S_MAX)
    dry_run = cluster.spawn(old, "dry_run.log", "-m", "replog", *words)
    cluster.wait_until("the dry run stalls", lambda: cluster.upgrade(old, "status")["migration_steps"] == STEPS_MAX)
    dry_run.kill()
    cluster.kill()
    cluster.program = program
    cluster.start(TODAY)
    cluster.wait_until("it has passed", lambda: cluster.upgrade(TODAY, "status")["activation_phase"] == "passed")
    tried = cluster.upgrade(TODAY, "activate", "--dry-run")
    assert cluster.upgrade(TODAY, "activate", "--dry-run") == tried
    assert not cluster.upgrade(TODAY, "abort")["has_changed"]
    deploy(cluster, TODAY, "Texts")
    assert amounts(cluster, TODAY) == before
    check_replicas_agree(cluster)


def test_a_paused_preparation_is_corrected_and_backed_up_again(cluster: Cluster, old: Tree, tmp_path: Path) -> None:
    def activate(tree: Tree, *words: object) -> None:
        flags = ("--endpoints", cluster.endpoints, "--timeout", WAIT_S_MAX)
        tree.run("-m", "replog", "upgrade", "activate", *words, *flags, exit_codes=(4,))

    deploy(cluster, old, "Faulty")
    activate(old, "--backup", backup := tmp_path / "before.backup")
    taken = backup.read_bytes()
    cluster.kill()
    cluster.start(TODAY)
    amounts(cluster, TODAY, ROWS + 3)
    check_replicas_agree(cluster)
    activate(TODAY)
    deploy(cluster, TODAY, "Corrected")
    assert "amounts[0]" in cluster.upgrade(TODAY, "status")["migration_error"]
    assert cluster.upgrade(TODAY, "activate", "--backup", backup)["backup"] is None
    assert backup.read_bytes() == taken
    assert amounts(cluster, TODAY) == list(map(str, range(ROWS + 3)))
    check_replicas_agree(cluster)


def test_generated_histories_replay_with_the_same_digests(old: Tree, tree_of: Callable[[Release], Tree]) -> None:
    """They have logged dry runs, paused preparations, dropped tables, handlers and lossy conversions."""
    histories = old.run(PROGRAMS / "histories.py", tree_of(LAST_CERTIFIED).path, 100, is_fresh=True).splitlines()
    assert histories
    for seed, slots in map(json.loads, histories):
        store = MemoryStateStore()
        for build, same_code in itertools.groupby(slots, key=lambda slot: slot[0]):
            applier = Applier(classes_of(pair_of(seed))._service(build)(), store)
            with small_steps():
                for _, value, digest in same_code:
                    applier.apply(applier.applied_through + 1, bytes.fromhex(value))
                    assert applier.digest.hex() == digest, (seed, applier.applied_through)
            assert applier.begin_flush()
            applier.flush()
            applier.end_flush()
