"""``replog gateway`` as a process, alone and in ``replog dev``."""

import http.client
import json
import os
import signal
import ssl
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
from anyio.from_thread import BlockingPortal

from replog import LocalCluster, TlsOptions, local_cluster
from tests.certificates import cluster_certificates
from tests.polling import DEADLINE_S, wait_until
from tests.ports import base_port

from .http_caller import HttpCaller, gateway_process

pytestmark = [pytest.mark.slow, pytest.mark.processes]
BANK = "tests.unit.gateway.bank:Bank"
CALLERS = 8


def test_keyed_retries_take_effect_once_while_the_leader_and_a_gateway_are_killed(portal: BlockingPortal) -> None:
    """Each caller counts up. It sends every call to both gateways, so each result is also checked as a repeat."""
    done, stop = [0] * CALLERS, threading.Event()

    def count_up(number: int, gateways: list[HttpCaller]) -> None:
        while not stop.is_set():
            results: list[int] = []
            while len(results) < 2:
                gateways.reverse()
                with suppress(OSError, http.client.HTTPException):
                    reply = gateways[0].call("count", f"{number}-{done[number]}", name=str(number))
                    assert reply.status in (200, 502, 503, 504), reply
                    results += [reply.json] if reply.status == 200 else []
            assert results == [done[number] + 1] * 2
            done[number] += 1

    def wait_for_progress() -> None:
        goals = [count + 5 for count in done]
        wait_until(lambda: all(map(int.__ge__, done, goals, strict=False)) or any(caller.done() for caller in callers))

    with ExitStack() as stack:
        pool = stack.enter_context(ThreadPoolExecutor(CALLERS))
        cluster = stack.enter_context(portal.wrap_async_context_manager(local_cluster(state_machine=BANK)))
        (victim, first), (_, second) = (stack.enter_context(gateway_process(cluster.endpoints)) for _ in range(2))
        callers = [pool.submit(count_up, number, [HttpCaller(first), HttpCaller(second)]) for number in range(CALLERS)]
        try:
            wait_for_progress()
            portal.call(cluster.kill, portal.call(cluster.leader))
            victim.kill()
            wait_for_progress()
        finally:
            stop.set()
        for caller in callers:
            caller.result(DEADLINE_S)
        assert HttpCaller(second).call("all_counts").json == {str(number): count for number, count in enumerate(done)}


def test_sigterm_ends_the_streams_and_exits_with_0(cluster: LocalCluster) -> None:
    with gateway_process(cluster.endpoints) as (process, url), HttpCaller(url).watch("accounts") as events:
        next(events)
        process.send_signal(signal.SIGTERM)
        assert list(events) == []
        assert process.wait(DEADLINE_S) == 0


def test_https_with_a_token(cluster: LocalCluster, tmp_path: Path) -> None:
    (tmp_path / "tokens").write_text('[ann]\ntoken = "0123456789abcdef"\nroles = ["read"]\n')
    tls = TlsOptions.in_folder(cluster_certificates(tmp_path / "pki", "ab" * 16, nodes=1) / "n1")
    options = ["--tokens", str(tmp_path / "tokens"), "--cert", str(tls.certificate), "--key", str(tls.key)]
    with gateway_process(cluster.endpoints, *options) as (_, url):
        context = ssl.create_default_context(cafile=tls.ca)
        context.check_hostname = False  # a node's certificate names no host
        address = url.removeprefix("https://")
        with closing(http.client.HTTPSConnection(address, timeout=DEADLINE_S, context=context)) as connection:
            connection.request("GET", "/openapi.json", headers={"authorization": "Bearer 0123456789abcdef"})
            assert json.load(connection.getresponse())["info"]["title"] == "RiskyBank"


def test_a_gateway_with_a_client_certificate_needs_tokens(tmp_path: Path) -> None:
    folder = cluster_certificates(tmp_path / "pki", "ab" * 16, nodes=1) / "n1"
    command = [sys.executable, "-m", "replog", "gateway", "--listen", "127.0.0.1:0", "--endpoints", "127.0.0.1:1"]
    environment = os.environ | {"REPLOG_TLS": str(folder)}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert (done.returncode, "--tokens" in done.stderr) == (2, True)


@contextmanager
def dev(*options: str, before: str = "") -> Iterator[dict[str, Any]]:
    """Run ``replog dev`` after the Python statement ``before``, and yield its first report."""
    program = f"import sys\n{before}\nfrom replog.cli import main\nmain()"
    command = [sys.executable, "-c", program, "dev", "--json", "--replicas", "1", "--base-port", str(base_port())]
    with subprocess.Popen([*command, *options], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as process:
        try:
            yield json.loads(process.stdout.readline())
        finally:
            process.terminate()
        assert process.wait(DEADLINE_S) == 0


def test_dev_serves_a_gateway() -> None:
    with dev("--state-machine", BANK) as report:
        assert HttpCaller(report["gateway"]).call("count").json == 1


def test_dev_runs_without_the_extra() -> None:
    with dev("--state-machine", BANK, before="sys.modules['uvicorn'] = None") as report:
        assert (report["gateway"], list(report["pids"])) == (None, ["n1"])
