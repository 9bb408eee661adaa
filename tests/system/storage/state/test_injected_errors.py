"""Each storage call of a flush or a snapshot install fails once. The process exits, and the state is intact.

Unlike the workload of ``tests/system/faults/test_injected.py``, this one creates its state and installs another.
"""

import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from replog.errors import Lacking, StorageError
from replog.storage.state.lmdb_store import LmdbStateStore
from tests.system.faults.test_injected import CALL, CALLS, FAULTS, skip_reason
from tests.system.faults.workload import AckReporter
from tests.unit.storage.power_cut import ROOT
from tests.unit.storage.state_cases import STEP_BYTES
from tests.unit.storage.state_writer import Acknowledged, check, write

pytestmark = [pytest.mark.slow, pytest.mark.injected]

COUNT = 40
PARTS = 7
"""Each part fails every seventh call. ``make slow`` runs the first part, and ``make long`` the others."""
EACH_PART = [0, *(pytest.param(part, marks=pytest.mark.long) for part in range(1, PARTS))]
FILES = ("data.mdb", "fresh/data.mdb", "incoming/data.mdb")
FLUSHES = 14
SOURCE_FLUSHES = 10

Words = Callable[[Path], list[str]]


def command(folder: Path, count: int, *more: str | Path) -> list[str]:
    return [sys.executable, "-m", "tests.unit.storage.state_writer", *map(str, (folder, "-", count, *more))]


def traced(state: Path, words: list[str], injection: list[str]) -> tuple[subprocess.CompletedProcess[str], list[str]]:
    """Run a writer under strace, and return its result and the trace of its storage calls on the state's files."""
    trace = state.with_suffix(".trace")
    strace = ["strace", "-f", "--seccomp-bpf", "-qq", "-o", str(trace), "-e", f"trace={','.join(CALLS)}", *injection]
    for file in FILES:
        strace += ["-P", str(state / file)]
    done = subprocess.run([*strace, *words], cwd=ROOT, capture_output=True, text=True, check=False)
    return done, trace.read_text().splitlines()


def fail_each_call(folder: Path, prepare: Callable[[Path], None], words: Words, fault: str, part: int) -> None:
    """Run the writer once for each of its first storage calls, with that call failing."""
    names, effect = FAULTS[fault]
    unhurt = folder / "unhurt"
    prepare(unhurt)
    done, lines = traced(unhurt, words(unhurt), [])
    assert done.returncode == 0, done.stderr
    calls = [found[1] for line in lines if (found := CALL.match(line))]
    places = [place for place, name in enumerate(calls) if name in names][:COUNT]
    assert len(places) == COUNT
    for place in places[part::PARTS]:
        name = calls[place]
        nth = calls[: place + 1].count(name)  # strace counts the calls of each name on their own
        state = folder / f"{place}-{name}-{nth}"
        prepare(state)
        _inject_fault(state, words(state), f"inject={name}:{effect}:when={nth}")
        shutil.rmtree(state)


def _inject_fault(state: Path, words: list[str], injection: str) -> None:
    done, lines = traced(state, words, ["-e", injection])
    injected = [line for line in lines if "INJECTED" in line]
    assert len(injected) == 1, injection
    if "error=ENOSPC" in injection and "fallocate" in injected[0]:
        # When preallocation fails for lack of space, the store asks for fewer blocks.
        assert done.returncode == 0, done.stderr
    else:
        expected = Lacking if "error=ENOSPC" in injection else StorageError
        assert done.returncode == expected.exit_code, f"{injection}: {done.returncode} {done.stderr}"
        assert str(state) in done.stderr
        assert "Traceback" not in done.stderr
    said = Acknowledged.read(done.stdout)
    through = check(state, said)
    store = LmdbStateStore.open(state, map_step_bytes=STEP_BYTES)
    write(store, AckReporter(os.devnull), 3)
    store.close()
    assert check(state, Acknowledged(flushed=through + 3)) == through + 3


@pytest.fixture(autouse=True)
def _can_inject() -> None:
    if skip_reason():
        pytest.skip(skip_reason())


@pytest.mark.parametrize("part", EACH_PART)
@pytest.mark.parametrize("fault", ["EIO", "ENOSPC"])
def test_a_storage_error_exits_the_process_and_leaves_a_consistent_state(
    quick_path: Path, fault: str, part: int
) -> None:
    """The process exits with code 5, or with code 3 for a full disk so that a supervisor restarts the node.

    The failing calls include those that create the state. Afterwards, the state matches one complete flush, which is no
    older than the last acknowledged one.
    """

    def prepare(state: Path) -> None:
        """Do nothing, so that the writer has to create the state."""

    fail_each_call(quick_path, prepare, lambda state: command(state, FLUSHES), fault, part)


@pytest.mark.parametrize("part", EACH_PART)
def test_a_storage_error_during_an_install_leaves_the_old_or_new_state(quick_path: Path, part: int) -> None:
    """The failing calls cover creating the incoming file, receiving chunks, finishing the install and later flushes."""
    source, old = quick_path / "source", quick_path / "old"
    for folder, count in ((source, SOURCE_FLUSHES), (old, 3)):
        subprocess.run(command(folder, count), cwd=ROOT, stdout=subprocess.DEVNULL, check=True)

    def prepare(state: Path) -> None:
        shutil.copytree(old, state)

    fail_each_call(quick_path, prepare, lambda state: command(state, FLUSHES, source), "EIO", part)
