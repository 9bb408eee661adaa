"""After ``replog init``, ``join`` or ``restore``, a node starts without a configuration file."""

import json
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.polling import wait_until
from tests.ports import reserved_ports

pytestmark = [pytest.mark.processes, pytest.mark.slow]

REPLOG = (sys.executable, "-m", "replog")
Serve = Callable[[str], subprocess.Popen[bytes]]


def run(line: str, code: int | None = 0) -> subprocess.CompletedProcess[str]:
    done = subprocess.run([*REPLOG, *line.split()], capture_output=True, text=True, timeout=120, check=False)
    assert code in (None, done.returncode), done.stderr
    return done


def wait_for_members(address: str, count: int) -> None:
    def is_healthy() -> bool:
        report = json.loads(run(f"status --json --endpoints {address}", None).stdout)
        return (report["verdict"], len(report["members"])) == ("healthy", count)

    wait_until(is_healthy)


@pytest.fixture
def serve(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Serve]:
    monkeypatch.chdir(tmp_path)
    with ExitStack() as stack:

        def start(directory: str) -> subprocess.Popen[bytes]:
            command = [*REPLOG, "serve", "--data-dir", directory, "--state-machine", "shop_sm:Shop"]
            node = stack.enter_context(subprocess.Popen(command))
            stack.callback(node.kill)
            return node

        yield start


def test_a_founded_a_joined_and_a_restored_node_need_no_file(serve: Serve) -> None:
    first, second, third = (f"127.0.0.1:{port}" for port in reserved_ports(3))
    run(f"init n1 --node n1 --member n1={first}")
    founder = serve("n1")
    wait_for_members(first, 1)
    run(f"join n2 --address {second} --learner --endpoints {first}")
    serve("n2")
    founder.kill()
    founder.wait()
    serve("n1")
    wait_for_members(first, 2)
    run(f"backup create saved.backup --endpoints {first}")
    run(f"restore saved.backup restored --node n1 --member n1={third}")
    serve("restored")
    wait_for_members(third, 1)
