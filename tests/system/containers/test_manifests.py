"""Properties of the deployment files that only an orchestrator would exercise."""

import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from .manifests import ROOT, compose, dockerfile, replica_pod, resource

DNS_CACHE_S = 30


@pytest.mark.slow
def test_unready_pods_are_started_and_can_find_each_other() -> None:
    """No pod is ready before the cluster is founded, and founding needs every founder."""
    stateful_set, service = resource("StatefulSet")["spec"], resource("Service")
    assert stateful_set["podManagementPolicy"] == "Parallel"
    assert stateful_set["serviceName"] == service["metadata"]["name"]
    assert (service["spec"]["clusterIP"], service["spec"]["publishNotReadyAddresses"]) == ("None", True)
    founders = replica_pod(0).environment["REPLOG_BOOTSTRAP_FOUNDERS"].split(",")
    assert founders == [f"{replica_pod(ordinal).names[1]}:7101" for ordinal in range(stateful_set["replicas"])]


def test_the_service_and_the_disruption_budget_select_the_replicas() -> None:
    labels, budget = resource("StatefulSet")["spec"]["template"]["metadata"]["labels"], resource("PodDisruptionBudget")
    assert resource("Service")["spec"]["selector"] == budget["spec"]["selector"]["matchLabels"] == labels
    assert budget["spec"]["maxUnavailable"] == 1


def test_only_evictions_restart_pods() -> None:
    """A ``RollingUpdate`` of parallel pods deletes a ready pod while another is down."""
    assert resource("StatefulSet")["spec"]["updateStrategy"] == {"type": "OnDelete"}


def test_a_new_pod_is_ready_only_after_dns_caches_have_dropped_its_old_address() -> None:
    (container,) = resource("StatefulSet")["spec"]["template"]["spec"]["containers"]
    assert container["readinessProbe"]["initialDelaySeconds"] > DNS_CACHE_S


@pytest.mark.parametrize("name", ["replog-admin", "replog-archiver"])
def test_a_tool_pod_can_be_drained_and_does_not_count_as_a_replica(name: str) -> None:
    deployment = resource("Deployment", name)["spec"]
    labels = deployment["template"]["metadata"]["labels"]
    assert labels == deployment["selector"]["matchLabels"] != resource("Service")["spec"]["selector"]
    assert not [volume for volume in deployment["template"]["spec"]["volumes"] if "emptyDir" in volume]


def test_the_backup_volume_is_never_needed_on_two_hosts() -> None:
    archiver = resource("Deployment", "replog-archiver")["spec"]
    job = resource("CronJob", "replog-backup")["spec"]["jobTemplate"]["spec"]
    (term,) = job["template"]["spec"]["affinity"]["podAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    assert term == {"topologyKey": "kubernetes.io/hostname", "labelSelector": archiver["selector"]}
    assert archiver["strategy"] == {"type": "Recreate"}


def test_the_founders_get_a_host_each_and_tainted_hosts_do_not_count() -> None:
    stateful_set = resource("StatefulSet")["spec"]
    (spread,) = stateful_set["template"]["spec"]["topologySpreadConstraints"]
    assert (spread["maxSkew"], spread["minDomains"]) == (1, stateful_set["replicas"])
    assert (spread["whenUnsatisfiable"], spread["nodeTaintsPolicy"]) == ("DoNotSchedule", "Honor")


def test_each_compose_service_has_its_own_volume_and_waits_for_no_other() -> None:
    services = compose()["services"].values()
    assert sorted(service["volumes"][0].split(":")[0] for service in services) == sorted(compose()["volumes"])
    assert not [service for service in services if "depends_on" in service or "ports" in service]


@pytest.mark.long
def test_the_files_that_the_dockerfile_copies_build_the_package(tmp_path: Path) -> None:
    for instruction, arguments in dockerfile():
        if instruction == "COPY" and not arguments.startswith("--from"):
            *sources, target = arguments.split()
            for source in sources:
                (shutil.copytree if (ROOT / source).is_dir() else shutil.copy)(ROOT / source, tmp_path / target)
    subprocess.run([sys.executable, "-m", "hatchling", "build", "-t", "wheel"], cwd=tmp_path, check=True)
    (wheel,) = tmp_path.glob("dist/*.whl")
    with zipfile.ZipFile(wheel) as archive:
        assert {"replog/operations/bootstrap/decision.py", "shop_sm/shop.py"} <= set(archive.namelist())
