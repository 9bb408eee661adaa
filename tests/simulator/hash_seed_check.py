"""Replays a log in subprocesses with other hash seeds, to detect a deterministic machine that depends on set order.

The iteration order of a set of strings depends on PYTHONHASHSEED, which is random for each process. All replicas of a
simulation share one process, so they agree on an order on which real replicas would differ. The log is therefore
replayed under fixed hash seeds, and the digests after each slot are compared.

``python -m tests.simulator.hash_seed_check`` is the subprocess. It reads logs from standard input until end of file.
"""

import atexit
import os
import struct
import subprocess
import sys
from contextlib import suppress
from typing import IO

import attrs
import msgspec

from replog.apply.applier import Applier
from replog.apply.sessions.session_table import SessionOptions
from replog.errors import Lacking
from replog.paxos.ballot import Slot
from replog.storage.state.memory_store import MemoryStateStore

from .checkers.judge import replay_machine
from .workload import NONDETERMINISM_HINT, load_workload

HASH_SEEDS = {"1": "EAST-24", "2": "WEST+24"}
"""The PYTHONHASHSEED and TZ of each subprocess. The time zones shift the local date by a day in each direction."""
_LENGTH = struct.Struct(">I")


class _Log(msgspec.Struct):
    """A replay request. ``values`` holds the values of slots 1, 2 and so on."""

    state_machine: str | None
    sessions: dict[str, int]
    values: list[bytes]


class _Process:
    """A replay subprocess with a fixed hash seed and time zone."""

    def __init__(self, hash_seed: str, zone: str) -> None:
        self.path = _path()
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": self.path, "TZ": zone}
        self._process = subprocess.Popen(
            [sys.executable, "-P", "-m", __name__], stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment
        )
        atexit.register(self.close)

    def digests(self, log: _Log) -> list[bytes]:
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        _write(self._process.stdin, msgspec.msgpack.encode(log))
        answer = _read(self._process.stdout)
        if answer is None:
            raise RuntimeError(
                "the subprocess that replays logs under another PYTHONHASHSEED exited; see its output above"
            )
        return msgspec.msgpack.decode(answer, type=list[bytes])

    def close(self) -> None:
        atexit.unregister(self.close)
        if self._process.stdin is not None:
            with suppress(BrokenPipeError):
                self._process.stdin.close()
        if self._process.stdout is not None:
            self._process.stdout.close()
        self._process.wait()


def _path() -> str:
    """Return ``sys.path`` as an absolute PYTHONPATH. An empty entry, as in a notebook, means the working directory."""
    return os.pathsep.join(map(os.path.abspath, sys.path))


_processes: dict[str, _Process] = {}


def digests_under_hash_seeds(
    state_machine: str | None, sessions: SessionOptions, values: list[bytes]
) -> list[tuple[str, list[bytes]]]:
    """Replay ``values`` under each hash seed, and return the hash seeds with their digests after each slot.

    Raises:
        Lacking: A subprocess could not be started.
    """
    log = _Log(state_machine, attrs.asdict(sessions), values)
    found: list[tuple[str, list[bytes]]] = []
    for hash_seed, zone in HASH_SEEDS.items():
        if hash_seed in _processes and _processes[hash_seed].path != _path():  # it would not find a new module
            _processes.pop(hash_seed).close()
        if hash_seed not in _processes:
            try:
                _processes[hash_seed] = _Process(hash_seed, zone)
            except OSError as error:
                raise Lacking(
                    f"cannot start the subprocess that replays the log under another hash seed: {error}. This is not "
                    "an invariant violation. Raise this process's resource limits, then run the seeds again."
                ) from error
        found.append((hash_seed, _processes[hash_seed].digests(log)))
    return found


def explain_difference(
    state_machine: str | None, sessions: SessionOptions, values: list[bytes], hash_seed: str, digests: list[bytes]
) -> str:
    """Return a hint about the likely cause of ``digests`` differing from the cluster's digests.

    The log is replayed again under the same hash seed. If that reproduces ``digests``, set order is the likely cause.
    Otherwise the state machine has another source of nondeterminism.
    """
    process = _Process(hash_seed, "UTC")
    try:
        again = process.digests(_Log(state_machine, attrs.asdict(sessions), values))
    finally:
        process.close()
    return (
        f"does apply iterate over a set, or call hash()? (PYTHONHASHSEED={hash_seed})"
        if again == digests
        else NONDETERMINISM_HINT
    )


def _write(stream: IO[bytes], data: bytes) -> None:
    stream.write(_LENGTH.pack(len(data)) + data)
    stream.flush()


def _read(stream: IO[bytes]) -> bytes | None:
    header = stream.read(_LENGTH.size)
    if len(header) < _LENGTH.size:
        return None
    return stream.read(int(_LENGTH.unpack(header)[0]))


def _replay(log: _Log) -> list[bytes]:
    machine = replay_machine(load_workload(log.state_machine).machine())
    applier = Applier(machine, MemoryStateStore(), SessionOptions(**log.sessions))
    digests: list[bytes] = []
    for slot, value in enumerate(log.values, 1):
        applier.apply(Slot(slot), value)
        digests.append(applier.digest if applier.applied_through == slot else b"")  # a delta may await more parts
    return digests


def _serve() -> None:
    """Answer replay requests. Redirect the state machine's prints to standard error, away from the replies."""
    with os.fdopen(os.dup(1), "wb") as answers:
        os.dup2(2, 1)
        while (data := _read(sys.stdin.buffer)) is not None:
            _write(answers, msgspec.msgpack.encode(_replay(msgspec.msgpack.decode(data, type=_Log))))


if __name__ == "__main__":
    _serve()
