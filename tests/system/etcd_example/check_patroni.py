"""Two PostgreSQL nodes under Patroni, with three gateways as their store. ``make etcd-example-patroni`` runs this."""

import base64
import json
import os
import pwd
import re
import secrets
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import psutil
import pytest

from tests.ports import reserved_ports

from .servers import (
    DEADLINE_S,
    ENVIRONMENT,
    NODES,
    ROOT,
    Endpoint,
    Gateways,
    Json,
    running_gateways,
    spawn,
    wait_for,
)

pytestmark = pytest.mark.timeout(1200)

TTL_S = 20
"""The shortest leader lease that Patroni allows."""
LEADER_KEY = "/service/test/leader"


class Installation:
    """Patroni and PostgreSQL in a temporary directory.

    PostgreSQL refuses to run as root, so root runs both as ``nobody``. That user may be unable to read the checkout
    and the Python that runs the tests, so it gets copies and Debian's Python.
    """

    def __init__(self, folder: Path) -> None:
        self.folder, self.password = folder, secrets.token_hex()
        self.as_user: dict[str, Any] = {"cwd": folder}
        python = sys.executable
        if os.geteuid() == 0:
            nobody = pwd.getpwnam("nobody")
            os.chown(folder, nobody.pw_uid, nobody.pw_gid)
            self.as_user |= {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}
            python = "/usr/bin/python3"
        self.python = str(folder / "venv/bin/python")
        subprocess.run([python, "-m", "venv", "--without-pip", folder / "venv"], check=True, umask=0o022)
        pins = ROOT / "constraints/patroni.txt"
        pip = [sys.executable, "-m", "pip", "--python", self.python, "install", "--quiet", "--no-compile"]
        pip += ["--disable-pip-version-check", "--require-hashes", "--use-pep517"]
        build_pins = folder / "build.txt"  # python-etcd has no wheel, and pip would build it with any setuptools
        build_pins.write_text(re.findall(r"^setuptools==.*\n(?: +--hash.*\n)+", pins.read_text(), re.MULTILINE)[0])
        for requirements in (build_pins, pins):
            subprocess.run([*pip, "--no-build-isolation", "--requirement", requirements], check=True, umask=0o022)

        tree = shutil.copytree(ROOT / ".venv/postgresql/usr", folder / "usr", symlinks=True)
        (self.bin,) = tree.glob("lib/postgresql/*/bin")
        libraries = os.pathsep.join(map(str, tree.glob("lib/*-linux-*")))
        self.environment = {**ENVIRONMENT, "HOME": str(folder), "LD_LIBRARY_PATH": libraries}


class Database:
    """One Patroni process and the PostgreSQL that it manages."""

    def __init__(self, name: str, installation: Installation, gateways: Gateways, ports: list[int]) -> None:
        self.name, self._installation = name, installation
        self._api, self._port = Endpoint(ports[0]), ports[1]
        self._data, self.log = installation.folder / name, installation.folder / f"{name}.log"
        api, address = (f"127.0.0.1:{port}" for port in ports)
        hba = ["host all all 127.0.0.1/32 scram-sha-256", "host replication all 127.0.0.1/32 scram-sha-256"]
        # With primary_start_timeout 0, Patroni fails over after a crash instead of restarting PostgreSQL in place.
        timing = {"ttl": TTL_S, "loop_wait": 2, "retry_timeout": 9, "primary_start_timeout": 0}
        config = {
            "scope": "test",
            "name": name,
            "etcd3": {"hosts": [f"127.0.0.1:{endpoint.port}" for endpoint in gateways.endpoints.values()]},
            "restapi": {"listen": api, "connect_address": api},
            "watchdog": {"mode": "off"},
            "bootstrap": {"dcs": timing | {"postgresql": {"use_pg_rewind": True}}, "initdb": ["data-checksums"]},
            "postgresql": {
                "listen": address,
                "connect_address": address,
                "data_dir": str(self._data),
                "bin_dir": str(installation.bin),
                "pgpass": str(installation.folder / f"{name}.pgpass"),
                "authentication": {
                    role: {"username": user, "password": installation.password}
                    for role, user in (("superuser", "postgres"), ("replication", "replicator"))
                },
                "pg_hba": hba,
                "basebackup": {"checkpoint": "fast"},
                "parameters": {"unix_socket_directories": "", "dynamic_shared_memory_type": "mmap"},
            },
        }
        self._config = installation.folder / f"{name}.yaml"
        self._config.write_text(json.dumps(config))
        self._config.chmod(0o644)  # the directory is private

    def start(self) -> None:
        command = [self._installation.python, "-m", "patroni", str(self._config)]
        self._patroni = spawn(command, self.log, env=self._installation.environment, **self._installation.as_user)

    def status(self) -> Json:
        assert self._patroni.poll() is None, self.log.read_text()
        return self._api.send("/patroni", method="GET")[1]

    def is_primary(self) -> bool:
        return self._api.send("/primary", method="GET")[0] == 200 and self.sql("select pg_is_in_recovery()") == "f"

    def is_streaming(self) -> bool:
        return self.status().get("replication_state") == "streaming"

    def sql(self, statement: str) -> str | None:
        """Return the output of a statement, or None if it failed."""
        installation = self._installation
        command = [installation.bin / "psql", "-XAt", "-h", "127.0.0.1", "-p", str(self._port), "-U", "postgres"]
        environment = {**installation.environment, "PGPASSWORD": installation.password}
        done = subprocess.run(
            [*command, "-c", statement], env=environment, capture_output=True, text=True, timeout=DEADLINE_S
        )
        return None if done.returncode else done.stdout.strip()

    def kill_postgres(self) -> None:
        """Send SIGKILL to the postmaster of this data directory, and to its children."""
        with suppress(FileNotFoundError, psutil.NoSuchProcess):
            postmaster = psutil.Process(int((self._data / "postmaster.pid").read_text().split()[0]))
            if postmaster.cwd() == str(self._data):  # otherwise the file is stale
                for process in (postmaster, *postmaster.children()):
                    with suppress(psutil.NoSuchProcess):
                        process.kill()

    def kill(self) -> None:
        """End Patroni and PostgreSQL as a power cut would."""
        self._patroni.kill()
        self._patroni.wait()
        self.kill_postgres()

    def stop(self) -> None:
        self._patroni.terminate()
        with suppress(subprocess.TimeoutExpired):
            self._patroni.wait(DEADLINE_S)
        self.kill()


@pytest.fixture(scope="module")
def gateways(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Gateways]:
    with running_gateways(tmp_path_factory.mktemp("gateways")) as gateways:
        yield gateways


@pytest.fixture(scope="module")
def databases(gateways: Gateways, request: pytest.FixtureRequest) -> Iterator[list[Database]]:
    with ExitStack() as stack:
        installation = Installation(Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="patroni-"))).resolve())
        databases = [Database(name, installation, gateways, reserved_ports(2, stack)) for name in ("db1", "db2")]
        for database in databases:
            database.start()
            stack.callback(database.stop)
        yield databases
        if request.session.testsfailed:
            print(*(database.log.read_text() for database in databases), sep="\n")


def settled(databases: list[Database]) -> tuple[Database, Database]:
    """Wait for a primary and a standby that streams from it, and return them."""
    orders = [(databases[0], databases[1]), (databases[1], databases[0])]
    return wait_for(lambda: next((pair for pair in orders if pair[1].is_streaming() and pair[0].is_primary()), None))


def replicate_a_row(primary: Database, standby: Database) -> str:
    """Write a row, wait until the standby has it, and return a query that counts it."""
    token = secrets.token_hex()
    assert primary.sql(f"create table if not exists tokens (token text); insert into tokens values ('{token}')")
    query = f"select count(*) from tokens where token = '{token}'"
    wait_for(lambda: standby.sql(query) == "1")
    return query


def test_killing_the_leader_of_replog_causes_no_failover(gateways: Gateways, databases: list[Database]) -> None:
    """Each gateway is killed as the leader, so one of them is the gateway that the primary's Patroni is using."""
    primary, standby = settled(databases)
    identity = "select pg_postmaster_start_time(), pg_is_in_recovery(), timeline_id from pg_control_checkpoint()"
    before, leader_key = primary.sql(identity), gateways.endpoints["n1"].get(LEADER_KEY)
    assert before
    assert leader_key
    for node in NODES:
        gateways.make_leader(node)
        gateways.stop(node)
        until_s = time.monotonic() + TTL_S + 2  # a lease that was not renewed has expired by then
        while time.monotonic() < until_s:
            replicate_a_row(primary, standby)
            time.sleep(1)
        gateways.start(node)
        assert gateways.endpoints[node].get(LEADER_KEY) == leader_key
    assert primary.sql(identity) == before
    assert settled(databases) == (primary, standby)


@pytest.mark.parametrize("victim", ["PostgreSQL", "PostgreSQL and Patroni"])
def test_killing_the_primary_promotes_the_standby(victim: str, gateways: Gateways, databases: list[Database]) -> None:
    """A live Patroni deletes its leader key. That of a dead one must expire with its lease."""
    primary, standby = settled(databases)
    query = replicate_a_row(primary, standby)
    if victim == "PostgreSQL":
        primary.kill_postgres()
    else:
        primary.kill()
    killed_s = time.monotonic()
    wait_for(standby.is_primary)
    print(f"\nkilled {victim}: {standby.name} was promoted after {time.monotonic() - killed_s:.0f} s", end=" ")
    assert standby.sql(query) == "1"
    leader_key = gateways.endpoints["n1"].get(LEADER_KEY)
    assert leader_key
    assert base64.b64decode(leader_key["value"]).decode() == standby.name

    if victim != "PostgreSQL":
        primary.start()
    assert settled(databases) == (standby, primary)
    replicate_a_row(standby, primary)
