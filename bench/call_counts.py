"""Read how many Python calls, task steps and system calls other processes have made."""

import json
import shutil
import subprocess
from collections import Counter
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from pathlib import Path

import attrs
import trio

from .child_process import started
from .errors import ChildFailed
from .load import python_call_counter

_PERF = ("perf", "stat", "--field-separator=,", "--event=raw_syscalls:sys_enter")
_PERF_S_MAX = 30.0


@attrs.define
class Counts:
    """The work that some processes did.

    Attributes:
        calls: Python calls by function, named ``directory/file.py:function``.
        task_steps: How often an event loop resumed a task.
        system_calls: None if this machine cannot count them.
        seconds: The time in which they did it.
    """

    calls: Counter[str] = attrs.field(factory=Counter)
    task_steps: int = 0
    system_calls: int | None = None
    seconds: float = 0.0

    def subtract(self, idle: Counts) -> None:
        """Remove the work that periodic timers would have done in the same time without any load."""
        scale = self.seconds / idle.seconds
        self.calls -= Counter({name: round(count * scale) for name, count in idle.calls.items()})
        self.task_steps -= round(idle.task_steps * scale)
        if self.system_calls is not None and idle.system_calls is not None:
            self.system_calls -= round(idle.system_calls * scale)


def install_probe(folder: Path) -> None:
    """Make every Python process that has ``folder`` on its ``PYTHONPATH`` count its calls."""
    shutil.copy(python_call_counter.__file__, folder / "sitecustomize.py")


def can_count_system_calls() -> bool:
    """Return whether ``perf`` is installed and may read the kernel's tracepoints, which usually needs root."""
    if shutil.which(_PERF[0]) is None:
        return False
    return subprocess.run([*_PERF, "true"], capture_output=True, check=False).returncode == 0


@asynccontextmanager
async def counting(pids: Iterable[int], folder: Path, *, has_perf: bool) -> AsyncIterator[Counts]:
    """Count the work of processes during an ``async with`` block. The yielded value is complete after the block.

    Args:
        pids: The processes, which must run the probe.
        folder: The directory that was passed to ``install_probe``.
        has_perf: Whether to count system calls too.
    """
    pids = list(pids)
    counts = Counts()
    before = await _read_probes(pids, folder)
    began_s = trio.current_time()
    if has_perf:
        async with _counting_system_calls(pids, folder, counts):
            yield counts
    else:
        yield counts
    counts.seconds = trio.current_time() - began_s
    after = await _read_probes(pids, folder)
    counts.calls = after.calls - before.calls
    counts.task_steps = after.task_steps - before.task_steps


async def _read_probes(pids: Iterable[int], folder: Path) -> Counts:
    counts = Counts()
    for pid in pids:
        try:
            async with await trio.open_unix_socket(folder / f"{pid}.sock") as stream:
                report = json.loads(b"".join([chunk async for chunk in stream]))
        except (OSError, trio.BrokenResourceError) as error:
            raise ChildFailed(f"cannot read the call counts of process {pid}: {error}") from error
        counts.task_steps += report["task_steps"]
        for file, function, count in report["calls"]:
            counts.calls[f"{'/'.join(Path(file).parts[-2:])}:{function}"] += count
    return counts


@asynccontextmanager
async def _counting_system_calls(pids: Iterable[int], folder: Path, counts: Counts) -> AsyncIterator[None]:
    """Run ``perf stat``, which counts for as long as its command runs. That command waits for a line on stdin."""
    command = [*_PERF, f"--pid={','.join(map(str, pids))}", "--log-fd=1", "sh", "-c", "echo counting; read line"]
    with started(command, log_path=folder / "perf.log", has_pipes=True) as perf:
        await perf.read_line(_PERF_S_MAX)
        yield
        perf.say("stop")
        counts.system_calls = int((await perf.read_line(_PERF_S_MAX)).partition(b",")[0])
