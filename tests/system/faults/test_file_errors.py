"""Each file operation of a start, a verification, a backup and a restore fails once, with EIO and with EACCES.

An undisturbed run under strace lists the operations, and gives the right result. A disturbed run must give that result
too, or fail with a message. Either way, it must destroy nothing. ``make long`` tries every operation, and ``make slow``
a sample.
"""

import json
import os
import random
import re
import shutil
import socket
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import pytest

import replog
import replog.blocking
from replog.operations.backup import BackupFile
from replog.recipes import Store
from replog.storage.datadir.copy_mark import mark_as_copy
from replog.storage.datadir.inspection import verify
from replog.storage.datadir.layout import refuse_unstartable, write_origin
from replog.wire.addresses import split_address
from tests.fork_server import ForkedPopen
from tests.polling import wait_until
from tests.ports import reserved_ports

from .test_injected import skip_reason

pytestmark = [pytest.mark.injected, pytest.mark.processes]

MACHINE = "--state-machine=replog.recipes:Store"
ROWS = {f"key {number}": f"value {number}" for number in range(30)}
QUICK_START = {"REPLOG_PAXOS_HEARTBEAT_INTERVAL_S": "0.005"}
SAMPLE_SIZE = 3
CALLS = (
    "%file,%fstat,%fstatfs,getdents64,read,pread64,preadv,preadv2,write,writev,pwrite64,pwritev,pwritev2,"
    "fsync,fdatasync,fallocate,ftruncate,flock,mmap"
)
_LINE = re.compile(r"(\d+) +(\w+)\((.*)")
_SYNCS = ("fsync", "fdatasync")


class Operation(NamedTuple):
    """A thread's ``nth`` system call with this name on this path."""

    call: str
    path: str
    nth: int


class Outcome(NamedTuple):
    code: int
    stdout: str
    stderr: str


def command(*words: object, prefix: tuple[str, ...] = ("-m", "replog"), **variables: str) -> subprocess.Popen[str]:
    arguments = [sys.executable, "-P", *prefix, *map(str, words)]
    environment = os.environ | QUICK_START | variables
    return ForkedPopen(arguments, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=environment)


def finish(process: subprocess.Popen[str]) -> Outcome:
    try:
        stdout, stderr = process.communicate(timeout=120)
    finally:
        process.kill()
    return Outcome(process.returncode, stdout, stderr)


def succeed(*words: object) -> str:
    outcome = finish(command(*words))
    assert outcome.code == 0, outcome.stderr
    return outcome.stdout


@contextmanager
def running(*words: object) -> Iterator[subprocess.Popen[str]]:
    process = command(*words)
    try:
        yield process
    finally:
        process.terminate()
        finish(process)


def rows_of(node: subprocess.Popen[str], address: str) -> dict[str, str] | None:
    """Return the rows that a starting node serves, or None if it exits."""

    def is_settled() -> bool:
        options = replog.ClientOptions(timeout_s=0.5)
        with suppress(ConnectionError, replog.Unavailable):
            socket.create_connection(split_address(address)).close()  # a client would back off
            with replog.blocking.connect([address], options=options) as client:
                answers.append(client.call(Store.kv.scan))
        return bool(answers) or node.poll() is not None

    answers: list[dict[str, str]] = []
    wait_until(is_settled, "the node serves or exits", interval_s=0.01)
    return answers[0] if answers else None


def contents(folder: Path) -> dict[Path, bytes]:
    """Return every file but the locks, which a reader may change."""
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file() and "lock" not in path.name}


class Site:
    """A stopped node with ``ROWS``, its archive, and a backup from each third of its writes.

    The node was restored, so only its state has the first rows. ``reset`` makes a fresh copy of all that in ``here``.
    """

    def __init__(self, folder: Path, address: str) -> None:
        self.address = address
        self.member = f"--member=n1={address}"
        self.endpoints = f"--endpoints={address}"
        self.here = folder / "here"
        self.node = self.here / "node"
        self.backups = self.here / "backups"
        self.archive = self.here / "archive"
        self.trace = folder / "trace"
        self._original = folder / "original"
        self._fill(folder)
        (self.here / "tmp").mkdir()
        self.here.rename(self._original)

    def _fill(self, folder: Path) -> None:
        keys = list(ROWS)
        succeed("init", folder / "first", "--node=n1", "--cluster=test", self.member)
        with self.serving(folder / "first"):
            self._put(keys[:10])
            succeed("backup", "create", folder / "first.backup", self.endpoints)
        succeed("restore", folder / "first.backup", self.node, self.member)
        with self.serving(self.node):
            for some in (keys[10:15], keys[15:20], keys[20:]):
                succeed("backup", "create", self.backups, self.endpoints)
                self._put(some)
                self._archive()

    def _put(self, keys: list[str]) -> None:
        with replog.blocking.connect([self.address]) as client:
            for key in keys:
                client.call(Store.kv.put, key, ROWS[key])

    def _archive(self) -> None:
        before = len(list(self.archive.glob("*.segment")))
        with running("archive", self.archive, "--every=0.3", self.endpoints):
            wait_until(lambda: len(list(self.archive.glob("*.segment"))) > before, "a segment is written")

    @contextmanager
    def serving(self, directory: Path) -> Iterator[dict[str, str]]:
        """Run an undisturbed node, and yield its rows."""
        with running("serve", f"--data-dir={directory}", MACHINE) as node:
            rows = rows_of(node, self.address)
            assert rows is not None, node.stderr.read()
            yield rows

    def reset(self) -> None:
        shutil.rmtree(self.here, ignore_errors=True)
        shutil.copytree(self._original, self.here)
        write_origin(self.node)


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    if skip_reason():
        pytest.skip(skip_reason())
    memory = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="replog-test-", dir=memory))
        yield Site(Path(folder), f"127.0.0.1:{reserved_ports(1, stack)[0]}")


type Start = Callable[..., subprocess.Popen[str]]
"""Starts a command under strace."""


def start(site: Site, traced: Start) -> tuple[Outcome, object]:
    node = traced("serve", f"--data-dir={site.node}", MACHINE)
    rows = rows_of(node, site.address)
    node.terminate()
    outcome = finish(node)
    assert rows == ROWS or (rows is None and outcome.code != 0)
    assert "run `replog init" not in outcome.stderr
    with site.serving(site.node) as later_rows:
        assert later_rows == ROWS
    return outcome, rows


def start_of_a_copy(site: Site, traced: Start) -> tuple[Outcome, object]:
    log = site.node / "log/data.mdb"
    Path(shutil.copy(log, site.here / "copy")).replace(log)
    return _refused_start(site, traced)


def start_of_a_marked_copy(site: Site, traced: Start) -> tuple[Outcome, object]:
    mark_as_copy(site.node, "its original runs")
    return _refused_start(site, traced)


def _refused_start(site: Site, traced: Start) -> tuple[Outcome, object]:
    node = traced("serve", f"--data-dir={site.node}", MACHINE)
    rows = rows_of(node, site.address)
    node.terminate()
    outcome = finish(node)
    assert rows is None
    with pytest.raises(replog.Refused):
        refuse_unstartable(site.node)
    return outcome, rows


def _read_only(site: Site, traced: Start, *words: object) -> tuple[Outcome, object]:
    before = contents(site.here)
    outcome = finish(traced(*words, "--json"))
    assert before.items() <= contents(site.here).items()
    report = json.loads(outcome.stdout)
    report.pop("warnings", None)
    return outcome, report


def verification(site: Site, traced: Start) -> tuple[Outcome, object]:
    return _read_only(site, traced, "verify", site.node)


def backup_verification(site: Site, traced: Start) -> tuple[Outcome, object]:
    return _read_only(site, traced, "backup", "verify", site.backups)


def archive_verification(site: Site, traced: Start) -> tuple[Outcome, object]:
    return _read_only(site, traced, "archive", site.archive, "--check")


def backup(site: Site, traced: Start, *options: str) -> tuple[Outcome, object]:
    """Replace an older backup. Afterwards the file is one of the two."""
    target = min(site.backups.iterdir()).rename(site.here / "latest.backup")
    old = target.read_bytes()
    with site.serving(site.node):
        outcome = finish(traced("backup", "create", target, site.endpoints, *options))
    with BackupFile(target) as file:
        file.check()
    return outcome, target.read_bytes() != old


def backup_from_the_directory(site: Site, traced: Start) -> tuple[Outcome, object]:
    outcome = backup(site, traced, f"--directory={site.node}")
    assert not verify(site.node).findings
    return outcome


def pruning(site: Site, traced: Start) -> tuple[Outcome, object]:
    """A renamed backup keeps its segments, so only the oldest backup and the segments before the second may go."""
    oldest, second, _ = sorted(site.backups.iterdir())
    second.rename(site.backups / "kept.bak")
    may_go = {oldest, min(site.archive.glob("*.segment"))}
    before = contents(site.here)
    outcome = finish(traced("backup", "prune", site.backups, "--keep=1y", f"--archive={site.archive}"))
    assert before.keys() - contents(site.here).keys() <= may_go
    return outcome, None


def restore(site: Site, traced: Start) -> tuple[Outcome, object]:
    """After a failure, the directory is complete, or the same command succeeds."""
    restored = site.here / "restored"
    words = ("restore", min(site.backups.iterdir()), restored, site.member, f"--archive={site.archive}", MACHINE)
    before = contents(site.here)
    outcome = finish(traced(*words))
    assert before.items() <= contents(site.here).items()
    try:
        refuse_unstartable(restored)
    except replog.Refused:
        assert outcome.code != 0
        succeed(*words)
    with site.serving(restored) as rows:
        assert rows == ROWS
    return outcome, None


def restore_without_the_last_segment(site: Site, traced: Start) -> tuple[Outcome, object]:
    (site.archive / "aside").mkdir()
    max(site.archive.glob("*.segment")).rename(site.archive / "aside/last")
    words = (min(site.backups.iterdir()), site.here / "restored", site.member, f"--archive={site.archive}", MACHINE)
    return finish(traced("restore", *words)), None


def restore_over_a_node(site: Site, traced: Start) -> tuple[Outcome, object]:
    return _read_only(site, traced, "restore", min(site.backups.iterdir()), site.node, site.member)


SUCCEEDING = (
    start, verification, backup_verification, archive_verification, backup, backup_from_the_directory, pruning, restore,
)  # fmt: skip
REFUSED = (start_of_a_copy, start_of_a_marked_copy, restore_without_the_last_segment, restore_over_a_node)
type Scenario = Callable[[Site, Start], tuple[Outcome, object]]


def run(site: Site, scenario: Scenario, *options: str) -> tuple[Outcome, object]:
    """Run a scenario on fresh files. Return its traced command's outcome, and its result."""
    prefix = (str(Path(__file__).with_name("traced_command.py")), "-o", str(site.trace), *options, "--")
    site.reset()
    return scenario(site, lambda *words: command(*words, prefix=prefix, TMPDIR=str(site.here / "tmp")))


def operations_in(site: Site) -> list[Operation]:
    """Return the operations of the last trace on the site's files."""
    own_path = re.compile(rf'[<"]({re.escape(str(site.here))}[^>"]*)')
    counts = Counter[tuple[str, str, str]]()
    operations = []
    for thread, call, arguments in _LINE.findall(site.trace.read_text()):
        if path := own_path.search(arguments.partition(") = ")[0]):
            counts[thread, call, path[1]] += 1
            operations.append(Operation(call, path[1], counts[thread, call, path[1]]))
    return list(dict.fromkeys(operations))


@pytest.mark.parametrize(
    "sample_size", [pytest.param(SAMPLE_SIZE, marks=pytest.mark.slow), pytest.param(None, marks=pytest.mark.long)]
)
@pytest.mark.parametrize("error", ["EIO", "EACCES"])
@pytest.mark.parametrize("scenario", [*SUCCEEDING, *REFUSED], ids=lambda scenario: scenario.__name__)
@pytest.mark.timeout(3600)
def test_a_failed_file_operation_destroys_nothing_and_gives_no_wrong_result(
    site: Site, scenario: Scenario, error: str, sample_size: int | None
) -> None:
    undisturbed, right = run(site, scenario, "-e", f"trace={CALLS}")
    assert (undisturbed.code == 0) == (scenario in SUCCEEDING), undisturbed.stderr
    operations = operations_in(site)
    if sample_size:
        operations = random.Random(error).sample(operations, sample_size)
    injected_count = 0
    faults = []
    for operation in operations:
        call, path, nth = operation
        injection = ("-P", path, "-e", f"trace={call}", "-e", f"inject={call}:error={error}:when={nth}")
        try:
            outcome, result = run(site, scenario, *injection)
            assert "Traceback" not in outcome.stderr, outcome.stderr
            assert outcome.code != 0 or (scenario in SUCCEEDING and result == right), outcome
        except AssertionError as fault:
            faults.append(f"{operation}: {fault}")
        injected_count += "INJECTED" in site.trace.read_text()
    assert not faults, "\n".join(faults)
    assert injected_count > len(operations) / 2, "the runs differ too much from the undisturbed one"
