"""A node imports nothing once it serves.

A later import could run inside a command, without a free descriptor, or after pip has replaced the files.
"""

import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import pytest
import trio

import replog
from replog.local_cluster.cluster import replica_environment
from replog.operations.backup.create import take_backup
from replog.paxos.membership import Membership
from replog.storage.datadir.layout import format_directory
from tests.polling import wait_until
from tests.ports import reserved_ports

from .import_recorder import Seats, Taken

pytestmark = [pytest.mark.processes, pytest.mark.slow]

DEADLINE_S = 120
SERVE = ["-m", "replog", "serve", "--config", "replica.toml"]
EMBED = [
    "-c",
    """
import signal, sys, replog
from tests.system.node.import_recorder import RecordedSeats

signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
with replog.blocking.open_replica("replica.toml", RecordedSeats()) as replica:
    print('"serving"', file=sys.stderr, flush=True)
    signal.sigwait([signal.SIGTERM])
    replica.call(RecordedSeats.hold, "local")
    replica.call(RecordedSeats.has_expired, "local")
    replica.status()
""",
]


@contextmanager
def running_node(folder: Path, program: list[str]) -> Iterator[None]:
    """Run a node during the block, and stop it cleanly. Then check that it has imported nothing since it served."""
    log, imports = folder / "log.txt", folder / "imports.txt"
    with log.open("w") as stderr:
        process = subprocess.Popen([sys.executable, *program], cwd=folder, env=replica_environment(), stderr=stderr)
    try:
        wait_until(lambda: '"serving"' in log.read_text() or process.poll() is not None)
        assert process.poll() is None, log.read_text()
        at_start = imports.read_text()
        assert at_start
        yield
        process.terminate()
        assert process.wait(DEADLINE_S) == 0, log.read_text()
    finally:
        process.kill()
        process.wait()
    assert imports.read_text().removeprefix(at_start).split() == [], folder.name


def elect(client: replog.blocking.Client, name: str, endpoint: str) -> None:
    def is_elected() -> bool:
        if trio.run(replog.ask_status, endpoint).role == "leader":
            return True
        client.transfer_leadership(name)
        return False

    wait_until(is_elected, interval_s=0.1, ignoring=(replog.ReplogError,))


def test_a_node_imports_nothing_after_it_has_begun_to_serve(tmp_path: Path) -> None:
    names = ("n1", "n2", "n3")
    addresses = [f"127.0.0.1:{port}" for port in reserved_ports(6)]
    endpoints = dict(zip(names, addresses[:3], strict=True))
    admins = dict(zip(names, addresses[3:], strict=True))
    members = ", ".join(f'{name} = "{endpoint}"' for name, endpoint in endpoints.items())
    membership = Membership(version=1, voters=(1, 2, 3))
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with ExitStack() as stack:
        for node, name in enumerate(names, 1):
            folder = tmp_path / name
            folder.mkdir()
            format_directory(folder / "data", node=node, cluster=bytes(range(16)), membership=membership)
            (folder / "replica.toml").write_text(
                'data_dir = "data"\nstate_machine = "tests.system.node.import_recorder:RecordedSeats"\n'
                f'members = {{{members}}}\nadmin.address = "{admins[name]}"\n'
            )
            # The embedded node stops first, while its own command can still find a quorum.
            stack.enter_context(running_node(folder, EMBED if name == "n3" else SERVE))
        client = stack.enter_context(replog.blocking.connect(list(endpoints.values())))
        patient = client.with_options(timeout=DEADLINE_S)
        for name in names:
            elect(client, name, endpoints[name])
            patient.call(Seats.hold, name)
            wait_until(partial(patient.call, Seats.has_expired, name))
            with pytest.raises(Taken):
                patient.call(Seats.hold, name)
            with pytest.raises(replog.CommandFailed):
                patient.call(Seats.fail)
            for path in ("", "page.js", "metrics", "livez", "status.json", "history.json"):
                opener.open(f"http://{admins[name]}/{path}", timeout=DEADLINE_S).close()
            trio.run(partial(take_backup, list(endpoints.values()), tmp_path / f"{name}.backup", node=name))
