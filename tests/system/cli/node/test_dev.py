"""``replog dev``: one command starts a cluster, shows it, and leaves nothing behind."""

import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, ClassVar, cast

import pytest

from replog import LocalCluster
from replog.cli.node.dev import REPLICAS_MAX, _Keeper, how_it_ended, last_failure
from replog.errors import ConfigError, Unavailable
from replog.local_cluster.workdir import machine_in
from replog.paxos.ballot import NodeId
from replog.storage.datadir.layout import REJOIN_FILE, DirectoryLock, read_identity
from tests.polling import wait_until
from tests.ports import base_port
from tests.unit.cli.conftest import Replog

pytestmark = [pytest.mark.slow, pytest.mark.processes]

DEADLINE_S = 60


class Dev:
    """A running ``replog dev --json``."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process
        self.seen: list[dict[str, Any]] = []

    def wait_until(self, holds: Callable[[dict[str, Any]], bool]) -> dict[str, Any]:
        """Return the next JSON line that satisfies ``holds``. Fail if the process exits first."""
        assert self.process.stdout is not None
        for line in self.process.stdout:
            self.seen.append(json.loads(line))
            if holds(self.seen[-1]):
                return self.seen[-1]
        raise AssertionError(f"ended with {self.process.wait()}; said {self.seen}")

    def press(self, key: str) -> None:
        assert self.process.stdin is not None
        self.process.stdin.write(key)
        self.process.stdin.flush()

    def stop(self, number: signal.Signals = signal.SIGINT) -> int:
        """Send the signal, parse the remaining output as JSON lines, and return the exit code."""
        assert self.process.stdout is not None
        self.process.send_signal(number)
        self.seen += map(json.loads, self.process.stdout)
        return self.process.wait(DEADLINE_S)


@contextmanager
def dev(*words: object, **variables: str) -> Iterator[Dev]:
    clean = {name: value for name, value in os.environ.items() if not name.startswith("REPLOG_")}
    with subprocess.Popen(
        [sys.executable, "-m", "replog", "dev", "--json", *(str(word) for word in words)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env={**clean, **variables},
    ) as process:
        try:
            yield Dev(process)
        finally:
            process.kill()


def healthy(fields: dict[str, Any]) -> bool:
    return bool(fields["verdict"] == "healthy")


def wait_gone(pids: list[int]) -> None:
    """Wait until all of these processes have exited."""
    wait_until(lambda: not any(Path(f"/proc/{pid}").exists() for pid in pids), f"the processes {pids} exit")


def test_dev_starts_a_cluster_restarts_a_killed_replica_and_stops(replog: Replog, tmp_path: Path) -> None:
    """``replog dev`` starts three replicas, restarts a killed one, and cleans up and exits with 0 on Ctrl-C.

    The replicas ignore ``REPLOG_DATA_DIR`` and ``REPLOG_BIND`` in the environment.
    """
    base = base_port(3)
    with dev("--base-port", base, TMPDIR=str(tmp_path), REPLOG_DATA_DIR="elsewhere", REPLOG_BIND="h:1") as cluster:
        first = cluster.wait_until(healthy)
        assert first["endpoints"] == [f"127.0.0.1:{base + offset}" for offset in range(3)]
        assert sorted(first["pids"]) == ["n1", "n2", "n3"]
        wait_until(lambda: healthy(replog("status", "--endpoints", first["endpoints"][1], "--json").fields))
        os.kill(first["pids"][first["leader"]], signal.SIGKILL)
        killed = cluster.wait_until(
            lambda fields: fields["remarks"] and fields["can_write"] and fields["leader"] != first["leader"]
        )
        log_path = Path(first["folder"]) / f"{first['leader']}.log"
        assert killed["verdict"] == "degraded"
        assert killed["remarks"] == [
            f"{first['leader']} has exited (SIGKILL); it restarts after 5 s; its log: {log_path}"
        ]
        again = cluster.wait_until(healthy)
        assert again["pids"][first["leader"]] != first["pids"][first["leader"]]
        assert cluster.stop() == 0
    wait_gone([*first["pids"].values(), *again["pids"].values()])
    assert list(tmp_path.iterdir()) == []


def test_an_explicit_data_directory_is_kept_and_reused(replog: Replog, tmp_path: Path) -> None:
    """A second run on the same relative ``--data-dir`` keeps the log, the cluster id and the state machine."""
    base = base_port()
    words = ("--replicas", 1, "--base-port", base, "--data-dir", os.path.relpath(tmp_path / "data"))
    with dev(*words, "--state-machine", "tests.unit.node.machines:Ledger") as cluster:
        first = cluster.wait_until(healthy)
        assert cluster.stop(signal.SIGTERM) == 0
    with dev(*words) as cluster:
        there = ("--endpoints", cluster.wait_until(healthy)["endpoints"][0])
        assert replog("query", "total", *there).code == 0  # wait until the new leader's barrier is chosen
        second = replog("status", "--json", *there).fields
        assert cluster.stop() == 0
    assert second["cluster_id"] == first["cluster_id"]
    assert machine_in(tmp_path / "data") == "tests.unit.node.machines:Ledger"
    refused = replog("dev", *words, "--state-machine", "shop_sm:Shop")
    assert refused.code == 2
    assert "tests.unit.node.machines:Ledger, so shop_sm:Shop cannot use" in refused.err
    assert second["members"][0]["chosen_through"] > first["members"][0]["chosen_through"]


def test_replicas_can_be_added_and_removed_at_runtime(replog: Replog, tmp_path: Path) -> None:
    """The ``+`` and ``-`` keys and ``replog member`` change the cluster. A removed node's process and data go away."""
    base = base_port(3)
    with dev("--replicas", 1, "--base-port", base, "--data-dir", tmp_path) as cluster:
        cluster.wait_until(healthy)
        cluster.press("++")
        grown = cluster.wait_until(lambda fields: healthy(fields) and fields["membership"]["version"] == 5)
        assert grown["endpoints"] == [f"127.0.0.1:{base + offset}" for offset in range(3)]
        cluster.press("-")
        cluster.wait_until(lambda fields: healthy(fields) and len(fields["pids"]) == 2)
        last = replog("member", "list", "--json", "--endpoints", grown["endpoints"][0]).fields["voters"][-1]
        assert replog("member", "remove", last, "--endpoints", grown["endpoints"][0]).code == 0
        alone = cluster.wait_until(lambda fields: healthy(fields) and len(fields["pids"]) == 1)
        wait_gone([pid for name, pid in grown["pids"].items() if name not in alone["pids"]])
        cluster.press("-")
        told = cluster.wait_until(lambda fields: fields["remarks"])
        assert told["remarks"] == ["-: the last replica cannot be removed; press Ctrl-C to stop it."]
        assert cluster.stop() == 0
    assert [path.name for path in tmp_path.iterdir() if path.is_dir()] == list(alone["pids"])


async def test_holding_the_add_key_cannot_exceed_the_replica_limit() -> None:
    """The replica count is capped, because a held key repeats 30 times a second and each replica is a process."""

    class Full:
        nodes = tuple(f"n{number}" for number in range(1, REPLICAS_MAX + 1))

    with pytest.raises(ConfigError, match="at most 9 replicas"):
        await _Keeper(cast("LocalCluster", Full()))._add()


@pytest.mark.parametrize(("code", "remark"), [(-signal.SIGKILL, ""), (0, ""), (5, "n1 exits on startup")])
async def test_a_replica_killed_during_startup_is_not_reported_as_failed(
    tmp_path: Path, code: int, remark: str
) -> None:
    """A replica that exits with an error during startup is reported as failed. A killed or stopped one is not."""

    class Ending:
        pids: ClassVar[dict[str, int]] = {}

        async def start(self, name: str) -> None:
            raise Unavailable(f"{name} ended with exit code {code}")

        def exit_code(self, name: str) -> int:
            return code

        def log_path(self, name: str) -> Path:
            return tmp_path / name

    keeper = _Keeper(cast("LocalCluster", Ending()))
    await keeper._start("n1")
    assert "".join(keeper.remarks()).startswith(remark)
    assert bool(keeper.remarks()) == bool(remark)


async def test_a_restarting_replica_is_shown_without_an_exit_status(tmp_path: Path) -> None:
    """A replica that is starting again is shown as restarting, without an exit status, which is no longer known."""
    told = []

    class Starting:
        nodes = ("n1",)
        pids: ClassVar[dict[str, int]] = {}

        async def start(self, name: str) -> None:
            self.pids[name] = 7
            told.extend(keeper.remarks())

        def exit_code(self, name: str) -> int | None:
            return None if name in self.pids else -signal.SIGKILL

        def log_path(self, name: str) -> Path:
            return tmp_path / name

    keeper = _Keeper(cast("LocalCluster", Starting()))
    keeper._ended_at_s["n1"] = 0.0
    assert keeper.remarks() == [f"n1 has exited (SIGKILL); it restarts after 5 s; its log: {tmp_path}/n1"]
    await keeper._start("n1")
    assert told == [f"n1 is restarting; its log: {tmp_path}/n1"]
    assert keeper.remarks() == []


@pytest.mark.parametrize("becoming", ["nobody", "another node", "on its way"])
async def test_a_removed_nodes_directory_is_kept_if_a_rejoin_reuses_it(tmp_path: Path, becoming: str) -> None:
    """A removed node's directory is kept if ``replog rejoin`` has given it, or is giving it, to another node."""
    cluster = LocalCluster(tmp_path, {NodeId(1): "127.0.0.1:1", NodeId(2): "127.0.0.1:2"}, "shop_sm:Shop", {})
    cluster._format()
    if becoming == "another node":
        (tmp_path / "n1").rename(tmp_path / "n2 before")
        (tmp_path / "n2").rename(tmp_path / "n1")
    elif becoming == "on its way":
        (tmp_path / "n1" / REJOIN_FILE).touch()
    await cluster.forget("n1")
    assert (tmp_path / "n1").exists() is (becoming != "nobody")


def test_an_empty_or_corrupt_cluster_id_file_is_rewritten(tmp_path: Path) -> None:
    """An empty or corrupt cluster-id file, as a full disk can leave, is rewritten to match the nodes' identity."""
    cluster = LocalCluster(tmp_path, {NodeId(1): "127.0.0.1:1"}, "shop_sm:Shop", {})
    for torn in ("", "zz"):
        (tmp_path / "cluster-id").write_text(torn)
        cluster._format()
        identity = read_identity(tmp_path / "n1")
        assert identity is not None
        assert (len(identity.cluster), identity.cluster.hex()) == (16, (tmp_path / "cluster-id").read_text())


def test_a_second_dev_on_one_directory_is_refused_before_it_writes(replog: Replog, tmp_path: Path) -> None:
    """A second ``replog dev`` on the same directory is refused before it overwrites the first one's configuration."""
    with dev("--replicas", 1, "--base-port", base_port(), "--data-dir", tmp_path) as cluster:
        cluster.wait_until(healthy)
        before = (tmp_path / "n1.toml").read_text()
        second = replog("dev", "--replicas", 1, "--base-port", base_port(), "--data-dir", tmp_path)
        assert (second.code, (tmp_path / "n1.toml").read_text()) == (4, before), second.err
        assert f"is held by another process (id {cluster.process.pid})" in second.err
        assert cluster.stop() == 0


def test_output_to_a_pipe_is_plain_text(tmp_path: Path) -> None:
    """On a pipe, the output has the endpoints, data directory, usage hints and verdict, without escape codes."""
    base = base_port()
    words = [sys.executable, "-m", "replog", "dev", "--replicas", "1", "--base-port", str(base)]
    with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as process:
        try:
            assert process.stdout is not None
            lines = []
            for line in process.stdout:
                lines.append(line.rstrip("\n"))
                if "HEALTHY" in line:
                    break
            process.send_signal(signal.SIGINT)
            assert process.wait(DEADLINE_S) == 0
        finally:
            process.kill()
    assert lines[0] == f"endpoints  127.0.0.1:{base}"
    assert lines[1].startswith("data       in /")
    assert lines[1].endswith(" (deleted on exit)")
    assert f"try it     export REPLOG_ENDPOINTS=127.0.0.1:{base}" in lines
    assert "\x1b" not in "".join(lines)


def test_a_port_in_use_is_named_in_a_usage_error(replog: Replog) -> None:
    """A port that is in use, most likely by a running cluster, is named in a usage error."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        done = replog("dev", "--base-port", port)
    assert done.code == 2
    assert f"port {port} can't be used (Address already in use)" in done.err


@pytest.mark.parametrize(
    ("words", "mentions"),
    [
        (("--replicas", "0"), "--replicas 0"),
        (("--base-port", "65535"), "--base-port 65535"),
        (("--state-machine", "no_such_module:Shop"), "No module named 'no_such_module'"),
        (("--state-machine", "", "--base-port", "0"), "--base-port 0"),  # the empty name means the default
    ],
)
def test_invalid_options_are_reported_directly(replog: Replog, words: tuple[str, ...], mentions: str) -> None:
    """Invalid options are reported directly, instead of in the log files of the replicas."""
    done = replog("dev", *words)
    assert done.code == 2
    assert mentions in done.err


def test_a_replicas_exit_code_or_signal_is_described() -> None:
    """A signal is shown by name and an exit code with its meaning. A code that replog does not define is "unknown"."""
    assert [how_it_ended(code) for code in (-9, 5, 77)] == [
        "SIGKILL",
        "exit code 5: damaged",
        "exit code 77: unknown",
    ]


def test_a_replicas_failure_reason_is_read_from_its_log(tmp_path: Path) -> None:
    """The reason comes from a ``failed`` event on the log's last line. Any other or missing log gives no reason."""
    path = tmp_path / "n1.log"
    assert last_failure(path) == ""
    for last, reason in (
        ('{"event": "failed", "reason": "the disk is full"}', "the disk is full"),
        ('{"event": "stopped"}', ""),
        ("Killed", ""),
        ("[]", ""),
        ("", ""),
    ):
        path.write_text('{"event": "failed", "reason": "an earlier life"}\n' * bool(last) + last)
        assert last_failure(path) == reason


@pytest.mark.parametrize("name", ["n1", "n1.toml", "n1.log", "cluster-id", "lock"])
def test_symbolic_links_in_the_directory_are_refused(replog: Replog, tmp_path: Path, name: str) -> None:
    """Symbolic links in the directory are refused, because they could redirect a write to any other file."""
    elsewhere = tmp_path / "elsewhere"
    folder = tmp_path / "data"
    folder.mkdir()
    (folder / name).symlink_to(elsewhere)
    refused = replog("dev", "--replicas", 1, "--base-port", base_port(), "--data-dir", folder)
    assert (refused.code, "is a symbolic link" in refused.err) == (2, True), refused.err
    assert not elsewhere.exists()
    assert [path.name for path in folder.iterdir()] == [name]


def test_a_world_writable_directory_is_refused(replog: Replog, tmp_path: Path) -> None:
    """A world-writable directory is refused, because another user could add a symbolic link after the check."""
    tmp_path.chmod(0o777)
    refused = replog("dev", "--replicas", 1, "--base-port", base_port(), "--data-dir", tmp_path)
    assert (refused.code, "is world-writable" in refused.err) == (2, True), refused.err
    assert list(tmp_path.iterdir()) == []


def test_a_path_that_is_not_valid_utf8_is_refused(replog: Replog, tmp_path: Path) -> None:
    """A path that is not valid UTF-8 is refused, because the replicas' configuration files could not contain it."""
    refused = replog("dev", "--replicas", 1, "--base-port", base_port(), "--data-dir", tmp_path / "d\udcff")
    assert (refused.code, "UTF-8" in refused.err) == (2, True), refused.err


def test_an_existing_cluster_ignores_the_replicas_option(replog: Replog, tmp_path: Path) -> None:
    """An existing cluster keeps its members regardless of ``--replicas``, and the message gives the real count."""
    LocalCluster(tmp_path, {NodeId(1): "127.0.0.1:1"}, "shop_sm:Shop", {})._format()
    lock = DirectoryLock(tmp_path)  # so that nothing is started
    said = replog("dev", "--replicas", 5, "--base-port", base_port(5), "--data-dir", tmp_path).err
    lock.release()
    assert "starting 1 replica ..." in said


def test_the_directory_name_may_contain_special_characters(tmp_path: Path) -> None:
    """The directory name may contain emoji, quotes, backslashes and control characters."""
    with dev(
        "--replicas", 1, "--base-port", base_port(), "--data-dir", tmp_path / "\U0001f375 \x7f'\"\\ [x]"
    ) as cluster:
        cluster.wait_until(healthy)
        assert cluster.stop() == 0
