"""Uses an installed replog as a user would: ``python smoke.py core`` or ``python smoke.py extras``.

The script runs in an empty folder outside the checkout, so it imports nothing from the tests.
"""

import asyncio
import importlib
import json
import os
import pkgutil
import re
import subprocess
import sys
import time
import urllib.error
import urllib.request
from contextlib import suppress
from pathlib import Path

import trio

import replog
import replog.blocking
import shop_sm
from replog.ports import free_ports

BIN = Path(sys.executable).parent
TIMEOUT_S = 300
MACHINE = "smoke:Echo"
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Echo(replog.StateMachine):
    """Stores the last command and returns it."""

    def apply(self, state: replog.State, command: replog.Command) -> bytes:
        state.put(b"last", command.payload)
        return command.payload

    def query(self, view: replog.StateView, request: bytes) -> bytes:
        return view.get(b"last", b"")


def run(line: str, variables: dict[str, str] | None = None, *, exit_code: int = 0) -> str:
    """Run an installed command, check its exit code and return its stdout."""
    print("$", line, flush=True)
    program, *arguments = line.split()
    environment = os.environ | (variables or {})
    done = subprocess.run(
        [BIN / program, *arguments], env=environment, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
    )
    assert done.returncode == exit_code, done.stdout + done.stderr
    assert not re.search("Traceback|ResourceWarning", done.stderr), done.stderr
    return done.stdout


def fetch(request: str | urllib.request.Request) -> str:
    with HTTP.open(request, timeout=TIMEOUT_S) as response:
        return response.read().decode()


async def use_cluster(folder: str, *, has_extras: bool = False) -> None:
    """Use a cluster through the client and the CLI. With the extras, use TLS and tracing."""
    async with replog.local_cluster(replicas=3, state_machine=MACHINE, data_dir=folder, tls=has_extras) as cluster:
        options = replog.ClientOptions(tracing=has_extras)
        async with replog.connect(cluster.endpoints, tls=cluster.tls, options=options) as client:
            assert (await client.submit(b"first", timeout=TIMEOUT_S)).reply == b"first"
        with replog.blocking.connect(cluster.endpoints, tls=cluster.tls) as blocking:
            assert blocking.query(b"", timeout=TIMEOUT_S) == b"first"
        variables = dict(cluster.variables)
        assert run("replog submit second", variables).strip() == "second"
        assert run("replog query last", variables).strip() == "second"
        assert "n3" in run("replog status", variables)
        assert json.loads(run("replog status --json", variables))["schema"]
        run("replog member list", variables)
        run(f"replog backup create {folder}.backup", variables)
        run(f"replog backup verify {folder}.backup")
    run(f"replog inspect {folder}/n1")
    run(f"replog verify {folder}/n1")


def check_core() -> None:
    run("replog --version")
    for command in ("replog", "replog serve", "replog member", "replog cert", "shop", "shop order"):
        assert "Usage" in run(f"{command} --help")
    run("replog status --no-such-flag", exit_code=2)
    run("replog completion bash")
    pretty_log = "from replog.cli.kit.logging_setup import configure_logging; configure_logging('info', 'pretty')"
    subprocess.run([sys.executable, "-c", pretty_log], check=True)  # `replog serve` on a terminal
    run("shop demo")
    trio.run(use_cluster, "with-trio")
    run("replog sim --state-machine replog.recipes:Store --seeds 0:2 --steps 200 --jobs 1")


def check_extras() -> None:
    for package in (replog, shop_sm):
        for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            if not module.name.endswith("__main__"):
                importlib.import_module(module.name)
    asyncio.run(use_cluster("with-tls", has_extras=True))
    check_web()


def check_web() -> None:
    """Start the web shop over TLS replicas, read pages and register a customer."""
    (port,) = free_ports(1)
    url = f"http://127.0.0.1:{port}"
    arguments = ["dev", "--replicas", "1", "--web", "1", "--tls", "--port", str(port)]
    print("$ shop", *arguments, flush=True)
    with subprocess.Popen([BIN / "shop", *arguments], stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL) as shop:
        try:
            deadline_s, page = time.monotonic() + TIMEOUT_S, ""
            while not page:
                assert shop.poll() is None, "shop dev has exited"
                assert time.monotonic() < deadline_s, "the shop does not answer"
                time.sleep(0.2)
                with suppress(urllib.error.URLError, ConnectionError):
                    page = fetch(url)
            assert "<html" in page
            assert json.loads(fetch(f"{url}/api/openapi.json"))["paths"]
            customer = json.dumps({"name": "Ann", "password": "correct horse"}).encode()
            request = urllib.request.Request(f"{url}/api/customers", customer, {"Content-Type": "application/json"})
            assert json.loads(fetch(request))["token"]
        finally:
            shop.terminate()


if __name__ == "__main__":
    {"core": check_core, "extras": check_extras}[sys.argv[1]]()
