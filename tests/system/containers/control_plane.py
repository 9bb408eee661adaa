"""A real Kubernetes control plane on loopback. No kubelet runs, so its hosts exist only as objects."""

import json
import os
import secrets
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from replog.ports import free_ports

PROGRAMS = ("etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubectl", "openssl")
DEADLINE_S = 180.0


def until(condition: Callable[[], object]) -> None:
    deadline_s = time.monotonic() + DEADLINE_S
    while not condition():
        assert time.monotonic() < deadline_s, "the condition did not come true"
        time.sleep(0.3)


class ControlPlane:
    """Runs ``kubectl`` against the control plane whose files are in ``folder``."""

    def __init__(self, folder: Path) -> None:
        self.environment = {**os.environ, "KUBECONFIG": str(folder / "config"), "KUBECACHEDIR": str(folder / "cache")}

    def run(self, *arguments: str, text: str = "") -> subprocess.CompletedProcess[str]:
        command = ["kubectl", *arguments]
        return subprocess.run(command, input=text, env=self.environment, capture_output=True, text=True, check=False)

    def kubectl(self, *arguments: str, text: str = "") -> str:
        done = self.run(*arguments, text=text)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def create(self, kind: str, metadata: dict[str, Any], **rest: Any) -> None:
        self.kubectl(
            "create", "-f", "-", text=json.dumps({"apiVersion": "v1", "kind": kind, "metadata": metadata} | rest)
        )

    def add_host(self, name: str, *, is_tainted: bool = False) -> None:
        self.create(
            "Node",
            {"name": name, "labels": {"kubernetes.io/hostname": name}},
            spec={"taints": [{"key": "reserved", "effect": "NoSchedule"}] if is_tainted else []},
            status={"allocatable": {"cpu": "8", "memory": "16Gi", "pods": "10"}},
        )

    def add_volume(self, name: str) -> None:
        spec = {"capacity": {"storage": "10Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": f"/{name}"}}
        self.create("PersistentVolume", {"name": name}, spec=spec)

    def pods(self) -> dict[str, Any]:
        return {pod["metadata"]["name"]: pod for pod in json.loads(self.kubectl("get", "pods", "-o", "json"))["items"]}

    def set_ready(self, pod: str, is_ready: bool) -> None:
        status = {"phase": "Running", "conditions": [{"type": "Ready", "status": str(is_ready)}]}
        self.kubectl("patch", "pod", pod, "--subresource=status", "--type=merge", "-p", json.dumps({"status": status}))


@contextmanager
def running_control_plane(folder: Path) -> Iterator[ControlPlane]:
    *etcd_ports, port = free_ports(3)
    etcd, peer = (f"http://127.0.0.1:{etcd_port}" for etcd_port in etcd_ports)
    token, plane = secrets.token_hex(), ControlPlane(folder)
    (folder / "tokens").write_text(f"{token},test,1,system:masters\n")
    subprocess.run(["openssl", "genrsa", "-out", folder / "key"], check=True, capture_output=True)
    server = {"server": f"https://127.0.0.1:{port}", "certificate-authority": str(folder / "certs/apiserver.crt")}
    config = {
        "current-context": "test",
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "clusters": [{"name": "test", "cluster": server}],
        "users": [{"name": "test", "user": {"token": token}}],
    }
    (folder / "config").write_text(json.dumps(config))
    with ExitStack() as stack:
        log = stack.enter_context((folder / "log").open("w"))

        def start(command: str) -> None:
            process = stack.enter_context(subprocess.Popen(command.split(), cwd=folder, stdout=log, stderr=log))
            stack.callback(process.kill)

        start(
            f"etcd --unsafe-no-fsync --listen-client-urls {etcd} --advertise-client-urls {etcd} "
            f"--listen-peer-urls {peer} --initial-advertise-peer-urls {peer} --initial-cluster default={peer}"
        )
        start(
            f"kube-apiserver --etcd-servers {etcd} --bind-address 127.0.0.1 --secure-port {port} --cert-dir certs "
            "--advertise-address 127.0.0.1 --endpoint-reconciler-type none --service-cluster-ip-range 10.96.0.0/24 "
            "--token-auth-file tokens --service-account-issuer test --service-account-key-file key "
            "--service-account-signing-key-file key --disable-admission-plugins ServiceAccount,TaintNodesByCondition"
        )
        until(lambda: (folder / "certs/apiserver.crt").exists() and not plane.run("get", "ns", "default").returncode)
        common = "--kubeconfig config --leader-elect=false --secure-port 0"
        start(f"kube-scheduler {common}")
        start(
            f"kube-controller-manager {common} --controllers statefulset,disruption,persistentvolume-binder "
            "--pvclaimbinder-sync-period 1s"
        )
        yield plane
