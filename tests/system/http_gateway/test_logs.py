"""A log's stream, and the commands that feed and follow it through pipes."""

import json
import signal
import subprocess
import sys
from itertools import islice

import pytest

from replog.gateway import Caller
from tests.polling import DEADLINE_S, wait_until

from .http_caller import HttpCaller

pytestmark = [pytest.mark.slow, pytest.mark.processes]


def test_a_stream_begins_at_the_oldest_record_and_resumes_exactly(http):
    last = http.call("notes.extend", values=["gone", "a\n\ndata: b", "c"]).json
    http.call("notes.trim", through=last - 2)
    with http.watch("notes") as events:
        seen = list(islice(events, 2))
        http.call("notes.append", value="d" * 500_000)
        seen.append(next(events))
    assert seen == [{"id": one["cursor"], "data": one} for one in http.call("notes.read", after=last - 2).json]
    for query, headers in [(last - 1, {}), (seen[0]["id"], {}), (0, {"last-event-id": seen[0]["id"]})]:
        with http.watch(f"notes?after={query}", headers) as events:
            assert list(islice(events, 2)) == seen[1:]


def test_a_stream_that_cannot_begin_gets_a_status(http, start_gateway):
    http.call("notes.trim", through=(last := http.call("notes.append", value="a").json))
    statuses = {"notes?after=0": 409, f"notes?after={last + 1}": 409, "_audit": 404, "note": 404}
    statuses |= dict.fromkeys(("notes?after=x", "notes?key=1", "notes?limit=1"), 400)
    replies = {path: http.request("GET", f"/watch/{path}", None, {"accept": "text/event-stream"}) for path in statuses}
    assert {path: reply.status for path, reply in replies.items()} == statuses
    assert replies["notes?after=0"].json["fields"] == {"first_position": last + 1}
    assert http.call("_audit.read", is_cli=True).status == 404
    writer = HttpCaller(start_gateway(authenticate=lambda _: Caller("ann", ["write"])))
    assert (writer.request("GET", "/watch/notes").status, writer.call("notes.trim", through=0).status) == (403, 200)


def test_a_revoked_caller_loses_its_stream(start_gateway, monkeypatch):
    monkeypatch.setattr("replog.gateway.streams.HEARTBEAT_INTERVAL_S", 0.05)
    callers = [Caller("ann", ["read"])]
    with HttpCaller(start_gateway(authenticate=lambda _: callers[-1])).watch("notes") as events:
        callers.append(None)
        assert list(events)[-1]["data"]["status"] == 401


def test_a_stream_that_is_not_read_is_ended(start_gateway, monkeypatch):
    monkeypatch.setattr("replog.gateway.streams.CALLER_STREAMS_MAX", 1)
    monkeypatch.setattr("replog.gateway.streams.READ_WITHIN_S", 0.05)
    http, text = HttpCaller(start_gateway()), "x" * 200_000
    with http.watch("notes"):
        wait_until(lambda: http.call("notes.append", value=text) and http.request("HEAD", "/watch/notes").status == 200)


def test_openapi_describes_an_event_as_a_record(http):
    paths = http.request("GET", "/openapi.json").json["paths"]
    event = paths["/watch/notes"]["get"]["responses"]["200"]["content"]["text/event-stream"]["schema"]
    page = paths["/call/notes.read"]["post"]["responses"]["200"]["content"]["application/json"]["schema"]
    assert (event, "/watch/_audit" in paths) == (page["items"], False)


def test_a_line_passes_through_open_pipes_at_once(cluster):
    def start(*words):
        command = [sys.executable, "-m", "replog", "log", *words, "--json", "--endpoints", cluster.endpoints[0]]
        return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)

    with start("append", "_audit") as append, start("tail", "_audit", "-f") as tail:
        try:
            append.stdin.write(b"1\n2")
            assert json.loads(tail.stdout.readline())["value"] == 1
            tail.stdout.close()
            append.stdin.write(b"\n3")
            assert tail.wait(DEADLINE_S) == 141
            append.send_signal(signal.SIGINT)
            assert (append.wait(DEADLINE_S), json.load(append.stdout)["lines"]) == (130, 2)
        finally:
            append.kill()
            tail.kill()
