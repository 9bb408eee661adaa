"""Read the deployment files in examples/, and compute what a container engine would run."""

import json
import re
import shlex
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import attrs
import yaml

ROOT = Path(__file__).parents[3]
EXAMPLES = ROOT / "examples"
NAMESPACE = "default"


@attrs.frozen(kw_only=True)
class Container:
    """One container.

    Attributes:
        names: The DNS names under which others reach it.
        volume: Where its own volume is mounted, if it has one.
        claims: Where it mounts each PersistentVolumeClaim that it names.
        secret: The name of its Secret and where that is mounted, if it has one.
        secret_mode: The permissions of the Secret's files.
    """

    hostname: str
    names: tuple[str, ...]
    command: tuple[str, ...]
    environment: Mapping[str, str]
    volume: str = ""
    claims: Mapping[str, str] = attrs.field(factory=dict)
    secret: tuple[str, str] | None = None
    secret_mode: int = 0o644


def dockerfile() -> list[tuple[str, str]]:
    """Return each instruction of the Dockerfile with its arguments."""
    lines = (EXAMPLES / "Dockerfile").read_text().replace("\\\n", " ").splitlines()
    return [(line.split()[0], line.split(None, 1)[1]) for line in lines if line and not line.startswith("#")]


def _image() -> tuple[list[str], list[str], dict[str, str]]:
    """Return the image's entry point, default arguments and variables. PATH is the test's own."""
    last = dict(dockerfile())
    variables = dict(word.split("=", 1) for word in shlex.split(last["ENV"]) if not word.startswith("PATH="))
    return json.loads(last["ENTRYPOINT"]), json.loads(last["CMD"]), variables


def health_command() -> list[str]:
    return json.loads(dict(dockerfile())["HEALTHCHECK"].partition("CMD")[2])


def compose() -> dict[str, Any]:
    return yaml.safe_load((EXAMPLES / "compose.yaml").read_text())


def compose_containers() -> list[Container]:
    entry_point, arguments, variables = _image()
    return [
        Container(
            hostname=service["hostname"],
            names=(name,),
            command=(*entry_point, *service.get("command", arguments)),
            environment=variables | service["environment"],
            volume=service["volumes"][0].split(":")[1],
        )
        for name, service in compose()["services"].items()
    ]


def resource(kind: str, name: str = "replog") -> dict[str, Any]:
    documents = [one for path in EXAMPLES.glob("kubernetes*.yaml") for one in yaml.safe_load_all(path.read_text())]
    (found,) = [one for one in documents if one["kind"] == kind and one["metadata"]["name"] == name]
    return found


def replica_pod(ordinal: int) -> Container:
    """Return the StatefulSet's pod with this ordinal."""
    stateful_set = resource("StatefulSet")
    name, service = f"{stateful_set['metadata']['name']}-{ordinal}", stateful_set["spec"]["serviceName"]
    names = (f"{name}.{service}", f"{name}.{service}.{NAMESPACE}.svc", service)
    return _pod(name, names, stateful_set["spec"]["template"]["spec"])


def admin_pod() -> Container:
    return _pod("replog-admin", (), resource("Deployment", "replog-admin")["spec"]["template"]["spec"])


def archiver_pod() -> Container:
    return _pod("replog-archiver", (), resource("Deployment", "replog-archiver")["spec"]["template"]["spec"])


def backup_pod() -> Container:
    job = resource("CronJob", "replog-backup")["spec"]["jobTemplate"]
    return _pod("replog-backup", (), job["spec"]["template"]["spec"])


def maintenance_pod() -> Container:
    return _pod("replog-maintenance", (), resource("Pod", "replog-maintenance")["spec"])


def probe(kind: str) -> tuple[int, str]:
    """Return the port and the path of a replica pod's probe."""
    (container,) = resource("StatefulSet")["spec"]["template"]["spec"]["containers"]
    request = container[kind]["httpGet"]
    return next(port["containerPort"] for port in container["ports"] if port["name"] == request["port"]), request[
        "path"
    ]


def _pod(name: str, names: tuple[str, ...], spec: Mapping[str, Any]) -> Container:
    (container,) = spec["containers"]
    entry_point, arguments, variables = _image()
    fields, own = {"metadata.name": name, "metadata.namespace": NAMESPACE}, {}
    for entry in container["env"]:  # a reference sees only the entries before it
        text = entry["value"] if "value" in entry else fields[entry["valueFrom"]["fieldRef"]["fieldPath"]]
        own[entry["name"]] = re.sub(r"\$\((\w+)\)", lambda match: own[match[1]], text)
    mounts = {mount["name"]: mount["mountPath"] for mount in container["volumeMounts"]}
    claims = {
        volume["persistentVolumeClaim"]["claimName"]: mounts[volume["name"]]
        for volume in spec["volumes"]
        if "persistentVolumeClaim" in volume
    }
    pod = Container(
        hostname=name,
        names=names,
        command=(
            *container.get("command", entry_point),
            *container.get("args", [] if "command" in container else arguments),
        ),
        environment=variables | own,
        volume=mounts.get("data", ""),
        claims=claims,
    )
    for volume in spec["volumes"]:
        if secret := volume.get("secret"):
            mounted = (secret["secretName"], mounts[volume["name"]])
            return attrs.evolve(pod, secret=mounted, secret_mode=secret["defaultMode"])
    return pod
