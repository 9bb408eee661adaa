"""The data of ``programs/catalog.py``, which a release leaves with pending timers and an unfinished migration."""

import copy
from typing import Any

from .cluster import MACHINES, MEMBER_AWAY, Cluster
from .programs.delayed_node import STEPS_MAX
from .releases import PROGRAMS, TODAY, Tree


def start_at_version_1(cluster: Cluster, tree: Tree) -> None:
    """Found the cluster with the first version of the service, and fill it. A restarted node gets the second."""
    cluster.state_machine = "catalog:Catalog"
    cluster.start(tree)
    tree.run(*cluster.workload("seed"))
    cluster.state_machine = MACHINES["catalog"]
    cluster.configure()


def start_with_pending_work(cluster: Cluster, tree: Tree) -> None:
    """Start and fill the cluster, and leave it in the middle of a table's migration to version 2."""
    cluster.program = (PROGRAMS / "delayed_node.py",)
    start_at_version_1(cluster, tree)
    cluster.stop()
    cluster.start(tree)
    words = ("upgrade", "activate", 2, "--endpoints", cluster.endpoints, "--timeout", 600)
    activation = cluster.spawn(tree, "activate.log", "-m", "replog", *words)
    output = cluster.folder / "activate.log"

    def is_stalled() -> bool:
        nonlocal activation
        if activation.poll() and MEMBER_AWAY in output.read_text():
            output.unlink()
            activation = cluster.spawn(tree, output.name, "-m", "replog", *words)
        return cluster.upgrade(tree, "status")["migration_steps"] == STEPS_MAX

    cluster.wait_until("the migration stalls", is_stalled)
    activation.kill()


def wait_for_pending_work(cluster: Cluster) -> None:
    """Wait until the migration has finished and the overdue timers have fired, although no client writes."""

    def is_migrated() -> bool:
        status = cluster.upgrade(TODAY, "status")
        if "was restored" in status["migration_error"]:  # a restored preparation waits for the operator
            cluster.upgrade(TODAY, "activate", 2)
        return status["machine_version"] == 2 and not status["is_migrating"]

    cluster.wait_until("the migration has finished", is_migrated)
    TODAY.run(*cluster.workload("await_alarm"))


def after_timers(state: dict[str, Any]) -> dict[str, Any]:
    """Return what a dump from before the short timers of ``catalog_client.seed`` must become when they have fired."""
    state = copy.deepcopy(state)
    catalog = state["catalog"]
    assert catalog["alarms"] == [], "the timers were not pending"
    catalog["alarms"] = [["'last to ring'", "1"]]
    catalog["kv"]["expiring"] = None
    locks = catalog["locks"]
    locks["freed"] = [None]
    locks["handed over"] = locks["handed over"][1:]
    taken, failed, delayed, _ = catalog["queue"]["jobs"]
    assert [job["state"] for job in (taken, failed, delayed)] == ["'taken'", "'delayed'", "'delayed'"]
    taken |= {"failures": "1", "error": "'the lease expired'"}
    for job in (taken, failed, delayed):
        job |= {"state": "'ready'", "until": None}
        job.pop("_since_ms", None)  # it becomes the time at which the timer fires
    catalog["queue"]["counts"] = {"delayed": 0, "ready": 4, "taken": 0, "dead": 0}
    return state
