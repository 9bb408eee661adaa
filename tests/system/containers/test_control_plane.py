"""What Kubernetes does with examples/kubernetes.yaml and the rollout script.

The tests are skipped unless ``etcd``, ``kubectl`` and Kubernetes' API server, scheduler and controller manager are on
``PATH``. conda-forge has them.
"""

import os
import shutil
import signal
import subprocess
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from .control_plane import DEADLINE_S, PROGRAMS, ControlPlane, running_control_plane, until
from .manifests import EXAMPLES

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(not all(map(shutil.which, PROGRAMS)), reason=f"needs {', '.join(PROGRAMS)}"),
]


@pytest.fixture
def plane(tmp_path: Path) -> Iterator[ControlPlane]:
    """Return a cluster with the manifest applied, a tainted host and two other hosts."""
    with running_control_plane(tmp_path) as plane:
        for name in ("tainted", "a", "b"):
            plane.add_host(name, is_tainted=name == "tainted")
        for number in range(5):
            plane.add_volume(f"volume-{number}")
        plane.kubectl("apply", "-f", str(EXAMPLES / "kubernetes.yaml"))
        yield plane


def pods_per_host(plane: ControlPlane) -> list[int]:
    hosts = Counter(pod["spec"].get("nodeName") for pod in plane.pods().values())
    return sorted(count for host, count in hosts.items() if host)


def test_no_host_gets_a_majority_and_a_tainted_host_blocks_no_pod(plane: ControlPlane) -> None:
    until(lambda: "topology spread constraints" in str(plane.pods()) and sum(pods_per_host(plane)) >= 2)
    assert pods_per_host(plane) == [1, 1]
    plane.add_host("c")
    until(lambda: pods_per_host(plane) == [1, 1, 1])
    plane.kubectl("scale", "statefulset", "replog", "--replicas=5")
    until(lambda: pods_per_host(plane) == [1, 2, 2])


@contextmanager
def deploying(plane: ControlPlane, image: str, output: Path) -> Iterator[subprocess.Popen[bytes]]:
    plane.kubectl("set", "image", "statefulset/replog", f"replog={image}")
    with output.open("w") as file:
        script = EXAMPLES / "kubernetes-rollout.sh"
        process = subprocess.Popen([script], env=plane.environment, stdout=file, stderr=file, start_new_session=True)
    try:
        yield process
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def terminating(plane: ControlPlane) -> list[str]:
    return [name for name, pod in plane.pods().items() if "deletionTimestamp" in pod["metadata"]]


def finish_restart(plane: ControlPlane, *, is_ready: bool) -> str:
    """Do the kubelet's part for the next evicted pod, and return its name."""
    until(lambda: terminating(plane))
    (name,) = terminating(plane)
    plane.kubectl("delete", "pod", name, "--force")
    until(lambda: plane.pods().get(name, {}).get("spec", {}).get("nodeName"))
    plane.set_ready(name, is_ready)
    return name


def test_a_deploy_never_takes_a_second_pod_down(plane: ControlPlane, tmp_path: Path) -> None:
    output = tmp_path / "output"
    plane.add_host("c")
    until(lambda: pods_per_host(plane) == [1, 1, 1])
    for name in plane.pods():
        plane.set_ready(name, name != "replog-1")

    with deploying(plane, "bad", output):
        assert finish_restart(plane, is_ready=False) == "replog-1"
        rounds = output.read_text().count("up to date")
        until(lambda: output.read_text().count("up to date") >= rounds + 2)
        assert not terminating(plane)

    with deploying(plane, "good", output) as script:
        restarted = [finish_restart(plane, is_ready=True) for _ in range(3)]
        assert restarted == ["replog-1", "replog-0", "replog-2"]
        assert script.wait(DEADLINE_S) == 0
    assert {pod["spec"]["containers"][0]["image"] for pod in plane.pods().values()} == {"good"}
