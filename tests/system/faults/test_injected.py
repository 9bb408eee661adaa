"""Each storage call of a workload fails once with each possible error, and the process exits with the right code.

``strace`` replaces the kernel's result, so the real code runs down to the system call. An injected short write reports
partial success but writes nothing, which is the harder case.
"""

import re
import shutil
import subprocess
from functools import cache
from pathlib import Path

import pytest

from replog.errors import Lacking, StorageError
from replog.storage.datadir.layout import open_directory
from replog.storage.log.journal.file import JOURNAL_FILE, read_journal
from replog.storage.log.journal.format import BLOCK_BYTES, FIRST_BLOCK, SECTOR_BYTES, STAMP

from .acknowledged import Acknowledged, check_log, check_state
from .directories import ROOT, adopt, formatted, workload
from .workload import AckReporter, run

COUNT = 40
SLOTS = 14
WRITES = ("pwrite64", "pwritev", "write", "writev")
CALLS = (*WRITES, "fdatasync", "fsync", "fallocate", "ftruncate")
FAULTS = {
    "EIO": (CALLS, "error=EIO"),
    "ENOSPC": (CALLS, "error=ENOSPC"),
    "short": (WRITES, "retval=100"),
}
CALL = re.compile(r"\d+ +(\w+)\(")
BLOCKS_AHEAD = re.compile(r"\d+ +(fallocate\(|pwrite64\(\d+<[^>]+>, \"(\\x00)+\")")
NEW_JOURNAL = re.compile(rf"\d+ +pwrite64\(\d+<[^>]+/{JOURNAL_FILE}\.partial>")
"""A write of a new journal's blank blocks (J21) or header. It allocates space, so a short one means a full disk."""


@cache
def skip_reason() -> str:
    """Return why faults cannot be injected on this machine, or "" if they can."""
    strace = shutil.which("strace")
    if strace is None:
        return "no strace (Debian: strace)"
    tried = subprocess.run([strace, "-f", "-o", "/dev/null", "true"], capture_output=True, text=True, check=False)
    return "" if tried.returncode == 0 else f"strace can't trace here: {tried.stderr.strip()}"


@pytest.fixture(
    scope="module", params=[pytest.param((), marks=pytest.mark.slow), ("--journal",)], ids=["lmdb", "journal"]
)
def words(request: pytest.FixtureRequest) -> tuple[str, ...]:
    """Provide the workload's extra arguments: none, or ``--journal``."""
    told: tuple[str, ...] = request.param
    return told


@pytest.fixture(scope="module")
def storage_calls(tmp_path_factory: pytest.TempPathFactory, words: tuple[str, ...]) -> list[str]:
    """Return the names of the workload's storage system calls, in order. The order is deterministic."""
    if skip_reason():
        pytest.skip(skip_reason())
    folder = tmp_path_factory.mktemp("unhurt")
    done, lines = traced(formatted(folder / "node"), [], words)
    assert done.returncode == 0, done.stderr
    return [found[1] for line in lines if (found := CALL.match(line))]


def traced(
    directory: Path, injection: list[str], words: tuple[str, ...]
) -> tuple[subprocess.CompletedProcess[str], list[str]]:
    """Run the workload under strace, tracing only the calls on the LMDB data files and the journal."""
    trace = directory.with_suffix(".trace")
    # -x prints binary data in hex. An octal escape has one to three digits, so `\0` would also match the byte `\001`.
    strace = ["strace", "-f", "--seccomp-bpf", "-qqxy", "-o", str(trace), "-e", f"trace={','.join(CALLS)}", *injection]
    for folder in ("log", "state"):
        strace += ["-P", str(directory / folder / "data.mdb")]
    for name in (JOURNAL_FILE, f"{JOURNAL_FILE}.partial"):
        strace += ["-P", str(directory / "log" / name)]
    command = [*strace, *workload(directory, SLOTS, words=words)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    return done, trace.read_text().splitlines()


@pytest.mark.injected
@pytest.mark.parametrize(
    ("first", "end"),
    [
        (0, 3),
        pytest.param(3, 6, marks=pytest.mark.slow),
        pytest.param(6, 10, marks=pytest.mark.long),
        *(pytest.param(first, first + 10, marks=pytest.mark.long) for first in range(10, COUNT, 10)),
    ],
)
@pytest.mark.parametrize(
    "fault", [one if one == "EIO" else pytest.param(one, marks=pytest.mark.slow) for one in FAULTS]
)
def test_a_failed_storage_call_exits_and_loses_no_acknowledged_write(
    quick_path: Path, storage_calls: list[str], words: tuple[str, ...], fault: str, first: int, end: int
) -> None:
    """A failed storage call makes the process exit with code 5, or 3 for a full disk.

    Every acknowledged write survives, and the directory can be used again.
    """
    names, effect = FAULTS[fault]
    places = [place for place, name in enumerate(storage_calls) if name in names][:COUNT]
    assert len(places) == COUNT
    original = formatted(quick_path / "original")
    for place in places[first:end]:
        name = storage_calls[place]
        nth = storage_calls[: place + 1].count(name)  # strace counts each system call separately
        directory = quick_path / f"{place}-{name}-{nth}"
        shutil.copytree(original, directory)
        adopt(directory)
        _inject_fault(directory, f"inject={name}:{effect}:when={nth}", words)


def _inject_fault(directory: Path, injection: str, words: tuple[str, ...]) -> None:
    done, lines = traced(directory, ["-e", injection], words)
    injected = [line for line in lines if "INJECTED" in line]
    assert len(injected) == 1, injection
    is_without_journal = bool(words) and not (directory / "log" / JOURNAL_FILE).exists()
    is_cut_short = "retval=" in injection and NEW_JOURNAL.match(injected[0])
    is_full = ("error=ENOSPC" in injection or is_cut_short) and is_without_journal and done.returncode == 0
    if is_full or ("error=EIO" not in injection and BLOCKS_AHEAD.match(injected[0])):
        # A failed or partial preallocation is not a failed commit, so the workload continues with the space it has.
        # If there is no space to create the journal, the workload runs without one.
        assert done.returncode == 0, done.stderr
    else:
        expected = Lacking if "error=ENOSPC" in injection else StorageError
        assert done.returncode == expected.exit_code, f"{injection}: {done.returncode} {done.stderr}"
        assert re.search(r"(data.mdb|journal): a write failed|journal can't be made", done.stderr), done.stderr
        assert "Traceback" not in done.stderr
    _check_stamps(directory / "log" / JOURNAL_FILE)
    said = Acknowledged.read(done.stdout)
    last = check_log(directory, said).chosen_through
    check_state(directory, said)
    _check_can_append(directory, said)
    assert last <= said.slot + 1


def _check_stamps(journal: Path) -> None:
    """Check that a journal that is marked as stamped has a stamp in every sector."""
    if journal.exists():
        ring, data = read_journal(journal, None)
        sectors = range(FIRST_BLOCK * BLOCK_BYTES, len(data), SECTOR_BYTES)
        unstamped = [offset for offset in sectors if data.startswith(bytes(STAMP.size), offset)]
        assert not (ring.is_stamped and unstamped), f"{len(unstamped)} sectors of a marked journal have no stamp"


def _check_can_append(directory: Path, said: Acknowledged) -> None:
    """Check that the workload can append to the same directory after the fault."""
    held = open_directory(directory)
    more = directory.with_suffix(".said")
    try:
        run(held, AckReporter(str(more)), 4)
    finally:
        held.close()
    now = Acknowledged.read(more.read_text())
    assert now.slot >= said.slot + 4
    check_log(directory, now)
    check_state(directory, now)
