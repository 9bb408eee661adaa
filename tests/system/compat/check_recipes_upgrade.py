"""A rolling upgrade under the workers and lock holders of two releases. Only ``make compat`` collects this file."""

from collections import Counter
from pathlib import Path
from subprocess import Popen

import pytest

import replog
from replog import blocking

from .cluster import WAIT_S_MAX, Cluster
from .datasets import check_replicas_agree
from .load import finish_upgrade
from .programs.crew import Crew
from .releases import PROGRAMS, TODAY, Tree

PROGRAM = PROGRAMS / "crew.py"


class Crews:
    """A process of each release that pushes jobs, runs jobs and counts under a lock. Each exits at an error."""

    def __init__(self, cluster: Cluster, **trees: Tree) -> None:
        self._cluster, self._stop_file = cluster, cluster.folder / "stop"
        self._processes: dict[Path, Popen[str]] = {}
        for name, tree in trees.items():
            output = f"{name}.out"
            process = cluster.spawn(tree, output, PROGRAM, cluster.endpoints, "work", self._stop_file)
            self._processes[cluster.folder / output] = process

    def _steps(self) -> list[Counter[str]]:
        for output, process in self._processes.items():
            assert process.poll() is None, output.read_text()[-3000:]
        return [Counter(output.read_text().split()) for output in self._processes]

    def wait_for_progress(self) -> None:
        """Wait until every process has done more of each kind of work."""
        before = self._steps()

        def has_progressed() -> bool:
            pairs = zip(before, self._steps(), strict=True)
            return all(new[step] >= old[step] + 2 for old, new in pairs for step in ("pushed", "ran", "counted"))

        self._cluster.wait_until("the workers and holders of each release make progress", has_progressed)

    def finish(self, client: blocking.Client) -> None:
        """Stop the processes. Check that every job ran once, and that no two holders overlapped."""
        self._stop_file.touch()
        self._cluster.wait_until("no more jobs come", lambda: all(steps["stopped"] for steps in self._steps()))
        self._cluster.wait_until("the queue is empty", lambda: not any(client.call(Crew.tasks.counts).values()))
        self._stop_file.with_suffix(".drained").touch()
        for output, process in self._processes.items():
            assert process.wait(WAIT_S_MAX) == 0, output.read_text()[-3000:]
        lines = [line for output in self._processes for line in output.read_text().splitlines()]
        assert client.call(Crew.all_runs) == {int(line.split()[1]): 1 for line in lines if line.startswith("pushed")}
        assert client.call(Crew.count) == lines.count("counted")


@pytest.mark.timeout(1800)
def test_jobs_and_locks_go_on_through_a_rollback_and_an_upgrade(previous: Tree, tmp_path: Path) -> None:
    options = replog.ClientOptions(timeout_s=WAIT_S_MAX)
    with Cluster(tmp_path, "crew", 2) as cluster:
        cluster.init(previous)
        cluster.start(previous)
        previous.run(PROGRAM, cluster.endpoints, "park")
        cluster.join("n3", TODAY)  # the earlier release has never described the tables of this node
        crews = Crews(cluster, old=previous, new=TODAY)

        def restart(node: str, tree: Tree) -> None:
            cluster.stop_node(node)
            cluster.start_node(node, tree)
            cluster.wait_until_healthy(TODAY)
            crews.wait_for_progress()

        with blocking.connect(cluster.endpoints.split(","), options=options) as client:
            crews.wait_for_progress()
            restart("n3", previous)
            restart("n1", TODAY)
            finish_upgrade(cluster, crews, ["n2", "n3"])
            crews.wait_for_progress()
            assert [job.value == job.state for job in client.call(Crew.parked.scan)] == [True] * 4
            previous.run(PROGRAM, cluster.endpoints, "resume")
            assert [client.call(Crew.parked.push, "keyed", key="k") for _ in range(2)] == [5, 5]
            once = client.with_options(idempotency_key="k")
            assert once.call(Crew.parked.push, "once") == 6
            restart("n2", TODAY)
            assert once.call(Crew.parked.push, "once") == 6
            crews.finish(client)
            assert client.call(Crew.parked._finish_and_take, [], [], [], [], 0) == ([], [])
        check_replicas_agree(cluster)
        cluster.stop()
