"""A small HTTP client for the tests, and ``replog gateway`` as a process."""

import http.client
import json
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from typing import Any, NamedTuple

from tests.polling import DEADLINE_S


class Reply(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    json: Any

    @property
    def problem(self) -> tuple[int, str]:
        """The status and the last word of the type, after checking that this is a problem document."""
        assert self.headers["content-type"] == "application/problem+json", self
        assert self.json["status"] == self.status
        return self.status, self.json["type"].rpartition(":")[2]


class HttpCaller:
    def __init__(self, url: str, headers: Mapping[str, str] = {}) -> None:
        self.url, self._headers = url, headers
        self.address, _, prefix = url.removeprefix("http://").partition("/")
        self._prefix = f"/{prefix}" if prefix else ""

    @contextmanager
    def _response(
        self, verb: str, path: str, body: Any, headers: Mapping[str, str]
    ) -> Iterator[http.client.HTTPResponse]:
        with closing(http.client.HTTPConnection(self.address, timeout=DEADLINE_S)) as connection:
            connection.request(verb, self._prefix + path, body, {**self._headers, **headers})
            with connection.getresponse() as response:
                yield response

    def request(self, verb: str, path: str, body: Any = None, headers: Mapping[str, str] = {}) -> Reply:
        with self._response(verb, path, body, headers) as response:
            return Reply(response.status, response.headers, json.loads(response.read() or "null"))

    def post(self, method: str, body: Any, headers: Mapping[str, str] = {}) -> Reply:
        return self.request("POST", f"/call/{method}", body, {"content-type": "application/json", **headers})

    def call(self, method: str, key: str = "", /, **arguments: Any) -> Reply:
        return self.post(method, json.dumps(arguments), {"idempotency-key": key} if key else {})

    @contextmanager
    def watch(self, table: str, headers: Mapping[str, str] = {}) -> Iterator[Iterator[dict[str, Any]]]:
        with self._response("GET", f"/watch/{table}", None, headers) as response:
            assert (response.status, response.headers["content-type"]) == (200, "text/event-stream")
            yield _events(response)


def _events(response: http.client.HTTPResponse) -> Iterator[dict[str, Any]]:
    fields: dict[str, Any] = {}
    for line in response:
        name, _, value = line.decode().rstrip("\n").partition(": ")
        if value:
            fields[name] = json.loads(value) if name == "data" else value
        elif fields:
            yield fields
            fields = {}


@contextmanager
def gateway_process(
    endpoints: Sequence[str], *options: str, port: int = 0
) -> Iterator[tuple[subprocess.Popen[str], str]]:
    """Run ``replog gateway``, by default on a free port, and yield the process and its URL."""
    command = [sys.executable, "-m", "replog", "gateway", "--listen", f"127.0.0.1:{port}", "--json", *options]
    with subprocess.Popen([*command, "--endpoints", ",".join(endpoints)], stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process, json.loads(process.stdout.readline())["url"]
        finally:
            process.kill()
