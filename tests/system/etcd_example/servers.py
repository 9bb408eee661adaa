"""Gateway and etcd processes on free loopback ports, and a client of their JSON API."""

import base64
import http.client
import json
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import replog
import replog.blocking
from replog.process.operating_system import parent_death_hook
from tests.polling import wait_until
from tests.ports import reserved_ports

ROOT = Path(__file__).parents[3]
DEADLINE_S = 120.0
NODES = ("n1", "n2", "n3")
ENVIRONMENT = {"PATH": "/usr/bin:/bin", "LC_ALL": "C.UTF-8"}
"""All that a child inherits, so that no proxy, ``ETCD_``, ``PATRONI_`` or ``PG`` variable can redirect it."""

Json = dict[str, Any]
UNREACHABLE = (OSError, http.client.HTTPException, replog.Unavailable)
wait_for = partial(wait_until, deadline_s=DEADLINE_S, interval_s=0.1, ignoring=UNREACHABLE)


def b64(text: str | bytes) -> str:
    return base64.b64encode(text.encode() if isinstance(text, str) else text).decode()


def spawn(command: list[str], log: Path, **options: Any) -> subprocess.Popen[bytes]:
    """Start a process that cannot outlive the tests."""
    with log.open("ab") as output:
        options = {"env": ENVIRONMENT, "stdin": subprocess.DEVNULL, "stdout": output, "stderr": output, **options}
        return subprocess.Popen(command, preexec_fn=parent_death_hook(), **options)


class Endpoint:
    """One server's JSON API."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.url = f"http://127.0.0.1:{port}"

    @contextmanager
    def _response(self, method: str, path: str, body: Any) -> Iterator[http.client.HTTPResponse]:
        with closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=DEADLINE_S)) as connection:
            connection.request(method, path, json.dumps(body) if isinstance(body, dict) else body)
            with connection.getresponse() as response:
                yield response

    def send(self, path: str, body: Any = None, method: str = "POST") -> tuple[int, Json]:
        """Send a dict as JSON, or any other body as it is. Return the status and the parsed response."""
        with self._response(method, path, body) as response:
            return response.status, json.loads(response.read())

    def call(self, name: str, **fields: Any) -> Json:
        status, response = self.send(f"/v3/{name}", fields)
        assert status == 200, response
        return response

    def get(self, key: str, **fields: Any) -> Json | None:
        return next(iter(self.call("kv/range", key=b64(key), **fields).get("kvs", [])), None)

    def put(self, key: str, value: str, **fields: Any) -> int:
        return int(self.call("kv/put", key=b64(key), value=b64(value), **fields)["header"]["revision"])

    @contextmanager
    def watch(self, **fields: Any) -> Iterator[Iterator[Json]]:
        """Create a watch, and give the responses that follow its confirmation."""
        with self._response("POST", "/v3/watch", {"create_request": fields}) as response:
            results = (json.loads(line)["result"] for line in response)
            assert next(results)["created"]
            yield results

    def is_healthy(self) -> bool:
        return self.send("/health", method="GET")[0] == 200


def events_of(results: Iterator[Json]) -> Iterator[Json]:
    return (event for result in results for event in result["events"])


class Gateways:
    """Three gateway processes, started as the example's README says."""

    def __init__(self, folder: Path, ports: list[int]) -> None:
        self.folder = folder
        self.addresses = {node: f"127.0.0.1:{port}" for node, port in zip(NODES, ports[:3], strict=True)}
        self.endpoints = {node: Endpoint(port) for node, port in zip(NODES, ports[3:], strict=True)}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        lines = [f'{node} = "{address}"' for node, address in self.addresses.items()]
        (folder / "cluster.toml").write_text("\n".join(["[members]", *lines]))
        for node in NODES:
            replog.format_directory(folder / node, node=node, members=NODES, cluster="gateway")

    def start(self, *nodes: str) -> None:
        for node in nodes:
            command = [sys.executable, "-m", "etcd_gateway", f"--config={self.folder / 'cluster.toml'}"]
            command += [f"--data-dir={self.folder / node}", f"--port={self.endpoints[node].port}"]
            self.processes[node] = spawn(command, self.folder / f"{node}.log", cwd=ROOT / "examples")
        for node in nodes:
            wait_for(lambda node=node: self._is_serving(node))

    def _is_serving(self, node: str) -> bool:
        assert self.processes[node].poll() is None, self.log(node)
        return self.endpoints[node].is_healthy()

    def stop(self, node: str, how: signal.Signals = signal.SIGKILL) -> int:
        self.processes[node].send_signal(how)
        return self.processes[node].wait(DEADLINE_S)

    def log(self, node: str) -> str:
        return (self.folder / f"{node}.log").read_text()

    def leader(self) -> str:
        with replog.blocking.connect(list(self.addresses.values())) as client:
            return wait_for(lambda: client.status().leader)

    def make_leader(self, node: str) -> None:
        def has_become_leader() -> bool:
            with suppress(replog.Refused, replog.OutcomeUnknown):
                client.transfer_leadership(node)
            return client.status().leader == node

        with replog.blocking.connect(list(self.addresses.values())) as client:
            wait_for(has_become_leader)


@contextmanager
def running_gateways(folder: Path) -> Iterator[Gateways]:
    with ExitStack() as stack:
        gateways = Gateways(folder, reserved_ports(6, stack))
        try:
            gateways.start(*NODES)
            yield gateways
        finally:
            for node in gateways.processes:
                gateways.stop(node)
    for node in NODES:
        assert "Traceback" not in gateways.log(node), gateways.log(node)


@contextmanager
def running_etcd(folder: Path) -> Iterator[Endpoint]:
    """Run a one-member cluster of the etcd that ``make etcd-example`` has unpacked."""
    with ExitStack() as stack:
        client, peer = map(Endpoint, reserved_ports(2, stack))
        command = [str(ROOT / ".venv/etcd/usr/bin/etcd"), f"--data-dir={folder / 'etcd'}", "--name=etcd"]
        command += [f"--listen-client-urls={client.url}", f"--advertise-client-urls={client.url}"]
        command += [f"--listen-peer-urls={peer.url}", f"--initial-advertise-peer-urls={peer.url}"]
        process = stack.enter_context(spawn([*command, f"--initial-cluster=etcd={peer.url}"], folder / "etcd.log"))
        stack.callback(process.kill)

        def is_serving() -> bool:
            assert process.poll() is None, (folder / "etcd.log").read_text()
            return client.is_healthy()

        wait_for(is_serving)
        yield client
