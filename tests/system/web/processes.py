"""Real web processes on one port, and a client that retries unanswered requests as the page's script does."""

import http.client
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.cookies import SimpleCookie
from pathlib import Path
from urllib.parse import urlencode

from replog import LocalCluster
from tests.ports import reserved_ports

from .asgi_clients import Answer

PATIENCE_S = 120.0
"""Only ends a test that hangs. On a busy machine the web processes can take most of a minute to start."""
HEADERS = {"sec-fetch-site": "same-origin", "content-type": "application/x-www-form-urlencoded"}


class WebProcesses:
    """A group of ``count`` web processes that share one port."""

    def __init__(self, cluster: LocalCluster, count: int = 2) -> None:
        self.port = reserved_ports(1)[0]
        self.payments = cluster.folder / "payments.jsonl"
        self._secret = cluster.folder / "secret"
        self._secret.write_text("s" * 40)
        self._endpoints = ",".join(cluster.endpoints)
        self._folder = cluster.folder
        self.running = [self.start() for _ in range(count)]

    def start(self) -> subprocess.Popen[bytes]:
        command = [sys.executable, "-m", "shop_sm", "serve", "--shared-port", "--port", str(self.port)]
        command += [
            "--endpoints",
            self._endpoints,
            "--secret-file",
            str(self._secret),
            "--payments",
            str(self.payments),
        ]
        with (self._folder / "web.log").open("ab") as log:
            return subprocess.Popen(command, stdout=log, stderr=log)

    def kill_one(self) -> None:
        """Kill the oldest web process with SIGKILL and start a replacement."""
        victim = self.running.pop(0)
        victim.kill()
        victim.wait()
        self.running.append(self.start())

    def end(self) -> None:
        for process in self.running:
            process.kill()
            process.wait()


@contextmanager
def web_processes(cluster: LocalCluster, count: int = 2) -> Iterator[WebProcesses]:
    """Run web processes for the duration of a ``with`` block."""
    web = WebProcesses(cluster, count)
    try:
        yield web
    finally:
        web.end()


class Shopper:
    """A simulated browser that runs in its own thread. ``retries`` counts the requests that it had to resend."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._cookies: dict[str, str] = {}
        self.retries = 0

    def get(self, url: str) -> Answer:
        return self._persist("GET", url, b"")

    def post(self, url: str, **form: str) -> Answer:
        return self._persist("POST", url, urlencode(form).encode())

    def _persist(self, method: str, url: str, body: bytes) -> Answer:
        until_s = time.monotonic() + PATIENCE_S
        while True:
            try:
                answer = self._send(method, url, body)
                if answer.status not in (503, 504) or time.monotonic() > until_s:
                    return answer
            except OSError, http.client.HTTPException:
                if time.monotonic() > until_s:
                    raise
            self.retries += 1
            time.sleep(0.1)

    def _send(self, method: str, url: str, body: bytes) -> Answer:
        connection = http.client.HTTPConnection("127.0.0.1", self._port, timeout=PATIENCE_S)
        cookies = {"cookie": "; ".join(f"{name}={value}" for name, value in self._cookies.items())}
        try:
            connection.request(method, url, body, HEADERS | cookies)
            response = connection.getresponse()
            for name, morsel in SimpleCookie("; ".join(response.headers.get_all("set-cookie") or ())).items():
                self._cookies[name] = morsel.value
            headers = {name.lower(): value for name, value in response.getheaders()}
            return Answer(response.status, headers, response.read())
        finally:
            connection.close()


def captured(ledger: Path) -> set[str]:
    """Return the references of the payments that the provider captured."""
    import json

    lines = ledger.read_text().splitlines() if ledger.exists() else []
    return {one["reference"] for one in map(json.loads, lines) if one["what"] == "captured"}
