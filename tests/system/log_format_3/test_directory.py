"""Migrating one directory of the first release: which commands do it, and what a crash or a full disk leaves."""

import errno
import json
import os
import shutil
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from replog import ReplicaConfig
from replog.apply.applier import Applier
from replog.errors import ConfigError, Damaged, Lacking, Refused, StorageError
from replog.node.transport.bind_checks import check_exposure
from replog.storage.datadir.first_release_migration import is_first_release
from replog.storage.datadir.inspection import inspect, verify
from replog.storage.datadir.layout import IDENTITY_FILE, ORIGIN_FILE, open_directory
from replog.storage.datadir.rejoin import RejoiningDirectory
from replog.storage.log.space import MIB, LogLimits
from replog.storage.state.interface import FIRST_RELEASE_KEY, REPLAYING
from replog.storage.state.lmdb_store import LmdbStateStore
from tests.system.faults.directories import ROOT, adopt
from tests.unit.storage.power_cut import PowerCut
from tests.unit.storage.test_old_formats import contents

from .tally import Tally

LIMITS = LogLimits(map_step_bytes=MIB, reserve_bytes=0, journal=False)


@pytest.fixture
def node(old: Path) -> Path:
    """A killed node with an open session, chosen slots that it has not applied, and a slot that it only accepted."""
    return old / "killed" / "n2"


def start(path: Path) -> tuple[object, ...]:
    """Open the directory as a node does, and return everything that it remembers."""
    with closing(open_directory(path)) as directory, closing(directory.open_log(LIMITS)) as log:
        recovered = log.recover()
        with closing(LmdbStateStore.open(directory.state_path)) as state:
            assert state.get_record(FIRST_RELEASE_KEY) == REPLAYING
            applier = Applier(Tally(), state)
            return recovered, applier.applied_through, applier.summary().sessions_open, list(state.scan(b"", None))


def start_copy(path: Path) -> tuple[object, ...]:
    return start(Path(shutil.copytree(path, path.with_name("copy"))))


def run(*words: object) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "replog", *map(str, words)]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)


def test_the_migration_keeps_the_promise_and_every_slot(node: Path) -> None:
    before = inspect(node, range(1000))
    assert before.log.accepted_count > 0
    assert start(node) == start(node)
    after = inspect(node, range(1000))
    assert not is_first_release(node)
    assert (after.identity, after.log.promise, after.log.slots) == (
        before.identity,
        before.log.promise,
        before.log.slots,
    )
    assert verify(node).findings == ()


@pytest.mark.slow
def test_reading_commands_leave_the_directory_unchanged(node: Path) -> None:
    before = contents(node)
    assert verify(node).findings == ()
    slots = json.loads(run("inspect", node, "--json").stdout)["log"]["slots"]
    assert {one["kind"] for slot in slots for one in slot["submissions"]} == {"commands"}
    with pytest.raises(Refused, match="first release"):
        RejoiningDirectory(node)
    assert contents(node) == before


def test_a_directory_in_use_is_not_migrated(node: Path) -> None:
    """The other process takes the lock as the first release does."""
    program = (
        "import fcntl, sys; lock = open(sys.argv[1]); fcntl.flock(lock, fcntl.LOCK_EX); print(flush=True); input()"
    )
    before = contents(node)
    words = [sys.executable, "-c", program, str(node / "lock")]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout is not None
        holder.stdout.readline()
        with pytest.raises(Refused, match="held by another process"):
            start(node)
        holder.communicate(b"\n")
    assert contents(node) == before


def test_a_copy_is_refused_before_it_is_migrated(node: Path) -> None:
    (node / ORIGIN_FILE).write_bytes(b"inode 1 generation 0\n")
    with pytest.raises(Refused, match="is a copy"):
        start(node)
    assert is_first_release(node)
    assert not (node / "migrated").exists()


def test_a_damaged_identity_file_does_not_skip_the_migration(node: Path) -> None:
    expected = start_copy(node)
    (node / IDENTITY_FILE).write_bytes(b"damaged")
    assert start(node) == expected


def test_a_directory_without_a_state_is_migrated(node: Path) -> None:
    shutil.rmtree(node / "state")
    assert start(node)[1:] == (0, 0, [])


def test_a_snapshot_install_that_was_interrupted_is_finished(old: Path) -> None:
    """The state came from a peer and the log ends below it, so the log's own values must not count as chosen."""
    behind = old / "killed" / "n3"
    shutil.copy(old / "killed" / "n2" / "state" / "data.mdb", behind / "state")
    start(behind)
    state = inspect(behind).state
    assert state is not None
    assert state.installed_through == state.applied_through > 0


@pytest.mark.slow
@pytest.mark.parametrize("call", ["fsync", "posix_fallocate", "pwrite"])
def test_a_full_disk_at_any_call_loses_nothing(node: Path, call: str, monkeypatch: pytest.MonkeyPatch) -> None:
    expected, real = start_copy(node), getattr(os, call)
    left = refused = 0

    def fill_up(*arguments: object) -> object:
        nonlocal left
        left -= 1
        if left < 0:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return real(*arguments)

    for allowed in range(100):
        path, left = Path(shutil.copytree(node, node.with_name("attempt"))), allowed
        with monkeypatch.context() as patch:
            patch.setattr(os, call, fill_up)
            try:
                start(path)
            except (Lacking, StorageError) as error:
                refused += 1
                assert not isinstance(error, Damaged)  # noqa: PT017 - not every call is fatal
        assert start(path) == expected
        shutil.rmtree(path)
        if left >= 0:
            break
    assert left >= 0
    assert refused > 0


@pytest.mark.slow
@pytest.mark.power_cut
def test_a_power_cut_after_any_storage_call_loses_nothing(node: Path, power_cut: PowerCut, quick_path: Path) -> None:
    expected = start_copy(node)
    shutil.copytree(node, power_cut.node, copy_function=shutil.copyfile)
    for path in (*power_cut.node.rglob("*"), power_cut.node, power_cut.mount):
        descriptor = os.open(path, os.O_RDONLY)
        os.fsync(descriptor)
        os.close(descriptor)
    moments = quick_path / "moments"
    moments.mkdir()
    power_cut.command(watch="/node", into=str(moments), count=150, stride=1)
    assert start(power_cut.node) == expected
    stages = set()
    for number in range(1, power_cut.command(report=True)["moments"] + 1):
        path = moments / str(number)
        adopt(path)
        stages.add(((path / "migrated").exists(), is_first_release(path)))
        assert start(path) == expected
    assert stages == {(False, True), (True, True), (True, False)}


@pytest.mark.slow
def test_an_old_directory_may_not_listen_beyond_loopback_without_tls(node: Path) -> None:
    """Nothing listens here: the addresses are only judged."""
    settings = node.with_name("n2.toml")
    members = ", ".join(f'n{number} = "127.0.0.1:710{number}"' for number in (1, 2, 3))
    settings.write_text(
        f'data_dir = "n2"\nbind = "0.0.0.0:7102"\nstate_machine = "shop_sm:Shop"\nmembers = {{{members}}}\n'
    )
    for is_pending in (True, False):
        report = json.loads(run("config", "check", settings, "--json").stdout)
        assert any("listens on 0.0.0.0" in problem for problem in report["problems"])
        assert any("Starting the node migrates it" in warning for warning in report["warnings"]) == is_pending
        start(node)
    with pytest.raises(ConfigError):
        check_exposure("n2", ["0.0.0.0"], ReplicaConfig(data_dir=node, members={"n2": "127.0.0.1:1"}))
