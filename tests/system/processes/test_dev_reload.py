"""``replog dev --reload`` follows a developer through an editing session, and prints its nodes' warnings."""

import json
import re
import signal
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest

import replog.blocking
from tests.polling import wait_until
from tests.ports import base_port

pytestmark = pytest.mark.processes

APP = """\
import os, time
import replog

class App(replog.Service{version}):
    totals = replog.Table[str, {row}]()

    @replog.command
    def add(self) -> int:
        from rules import STEP
        self.totals["a"] = {row}(int(self.totals.get("a", 0)) + STEP)
        return int(self.totals["a"])

    @replog.command
    def nap(self) -> None:
        time.sleep(0.2)
"""


def save(path: Path, text: str) -> None:
    """Replace a file in one step, so that the reloader never sees it empty."""
    path.with_suffix(".new").write_text(text)
    path.with_suffix(".new").replace(path)


@pytest.mark.slow
def test_an_editing_session(tmp_path: Path) -> None:
    app, rules, screen = tmp_path / "app.py", tmp_path / "rules.py", tmp_path / "screen"
    app.write_text(APP.format(version="", row="int"))
    rules.write_text("STEP = 1")
    position = 0

    def expect(*texts: str) -> None:
        nonlocal position
        for text in texts:
            wait_until(lambda: text in screen.read_text()[position:], f"{screen} shows {text!r}")  # noqa: B023
            position = screen.read_text().index(text, position) + len(text)

    def call(method: str) -> object:
        done = subprocess.run([*command, "call", method, "--endpoints", endpoint], capture_output=True, check=True)
        return json.loads(done.stdout or "null")

    def press(key: bytes) -> None:
        assert process.stdin is not None
        process.stdin.write(key)
        process.stdin.flush()

    port = base_port()
    command, endpoint = [sys.executable, "-m", "replog"], f"127.0.0.1:{port}"
    options = ["--state-machine", "app:App", "--replicas", "1", "--base-port", str(port), "--no-gateway", "--reload"]
    with (
        screen.open("w") as out,
        subprocess.Popen(
            [*command, "dev", *options], cwd=tmp_path, stdin=subprocess.PIPE, stdout=out, stderr=out
        ) as process,
    ):
        try:
            expect("HEALTHY")
            page = re.findall(r"http://127\.0\.0\.1:\d+/", screen.read_text())[0]
            call("nap")
            expect("NondeterminismWarning: app.py:15 calls time.sleep() in a command", "slow command: nap took")
            assert call("add") == 1

            save(rules, "STEP = 5")  # only a command imports it
            expect("rules.py changed", "starting", "HEALTHY")
            assert call("add") == 6

            save(app, "class App(")
            expect("syntax error", "waiting for the next change")
            save(app, APP.format(version="", row="str"))
            expect("cannot start", "totals", "press e")

            save(app, APP.format(version=", version=2", row="int"))
            expect("version 2 is not active yet")
            press(b"a")
            with replog.blocking.connect([endpoint]) as client:
                wait_until(lambda: client.upgrade_status().machine_version == 2, "version 2 is active")
            assert call("add") == 11

            press(b"e")
            expect("previous-1", "HEALTHY")
            assert call("add") == 5
            with urllib.request.urlopen(page, timeout=60) as status_page:  # its address has survived every restart
                assert status_page.status == 200
            process.send_signal(signal.SIGTERM)
            assert process.wait(60) == 0
        finally:
            process.kill()


@pytest.mark.slow
def test_without_reload_the_error_is_the_reason_that_a_node_has_logged(tmp_path: Path) -> None:
    replog.format_directory(tmp_path / "data" / "n1", node="n1", members={"n1": "127.0.0.1:1"}, cluster="dev")
    (tmp_path / "data" / "n1" / "log" / "data.mdb").write_bytes(b"")
    (tmp_path / "data" / "n1.toml").write_text('members = {n1 = "127.0.0.1:1"}')
    (tmp_path / "data" / "n1.log").write_text("an earlier run\n")
    words = ["dev", "--no-gateway", "--data-dir", "data", "--replicas", "1", "--base-port", str(base_port())]
    done = subprocess.run([sys.executable, "-m", "replog", *words], cwd=tmp_path, capture_output=True, text=True)
    assert (done.returncode, "an earlier run" in done.stderr) == (3, False), done.stderr
    assert "the replicas cannot start: " in done.stderr
