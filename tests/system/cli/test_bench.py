"""``replog bench`` against a real replica. Its state must agree with the report."""

import json
import signal
import subprocess
import sys
from collections.abc import Iterator

import pytest
from anyio.from_thread import start_blocking_portal

import replog as library
from tests.polling import wait_until
from tests.unit.cli.conftest import Replog

pytestmark = [pytest.mark.processes, pytest.mark.slow]

WITHOUT_THE_BENCH_GROUP = """
import sys
sys.modules.update(dict.fromkeys(["bench", "hdrh", "matplotlib", "numpy", "psutil"]))
from replog.cli import main
main()
"""


class Odd(library.Rejected):
    pass


class Tally(library.Service):
    counts = library.Table[str, int]()

    @library.command
    def add(self, name: str, number: int) -> None:
        if number == 3:
            raise ValueError("on purpose")
        if number % 2:
            raise Odd
        self.counts[name] = self.count(name) + 1

    @library.query
    def count(self, name: str) -> int:
        return self.counts.get(name, 0)


@pytest.fixture(scope="module")
def endpoint() -> Iterator[str]:
    starting = library.local_cluster(replicas=1, state_machine=f"{__name__}:Tally")
    with start_blocking_portal("trio") as portal, portal.wrap_async_context_manager(starting) as cluster:
        yield cluster.endpoints[0]


@pytest.fixture(autouse=True)
def of_this_cluster(endpoint: str, replog: Replog, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("REPLOG_ENDPOINTS", endpoint)


def test_every_call_is_counted_once(replog: Replog) -> None:
    done = replog("bench", "add", "name=mixed", "number={n}", "--seconds", 0.2, "--json")
    found = done.fields
    calls = found["successes"] + found["rejections"] + found["errors"]
    assert found["successes"] == calls // 2 == int(replog("call", "count", "name=mixed").out)
    assert (found["rejections_by_name"].keys(), found["errors_by_name"]) == ({"Odd"}, {"CommandFailed": 1})
    assert done.code == 6
    assert "on purpose" in done.err


@pytest.mark.parametrize(("words", "code"), [("count name=a --stale", 0), ("add name=a number=1", 4), ("--query x", 4)])
def test_the_exit_code_says_whether_calls_succeeded(replog: Replog, words: str, code: int) -> None:
    done = replog("bench", *words.split(), "--seconds", 0.05)
    assert (done.code, "p99" in done.out) == (code, code == 0)


def test_ctrl_c_ends_the_run_with_an_exact_report(replog: Replog) -> None:
    words = ["bench", "add", "name=stopped", "number=2", "--seconds", "120", "--json"]
    with subprocess.Popen([sys.executable, "-c", WITHOUT_THE_BENCH_GROUP, *words], stdout=subprocess.PIPE) as child:
        wait_until(lambda: int(replog("call", "count", "name=stopped").out))
        child.send_signal(signal.SIGINT)
        found = json.loads(child.communicate()[0])
    assert child.returncode in (130, -signal.SIGINT)
    assert found["successes"] == int(replog("call", "count", "name=stopped").out)
