"""A test process that flushes a state as fast as it can.

``python -m tests.unit.storage.state_writer FOLDER SAID COUNT [SOURCE]``

It continues from the state in ``FOLDER``, flushes ``COUNT`` times, and appends a line to the file ``SAID`` (``-`` for
stdout) after each flush. With ``SOURCE``, it first installs a snapshot of the state in that directory. A flush's
contents depend only on its slot, so a test can check afterwards that data, records and position agree. Errors give the
same exit codes as in a node.
"""

import os
import sys
from pathlib import Path

import attrs
import lmdb

import replog.storage.state.environment
from replog.errors import ReplogError
from replog.storage.state.lmdb_store import LmdbStateStore
from tests.system.faults.workload import AckReporter

from .state_cases import STEP_BYTES, Contents, contents, flush, transfer

ROWS = 200
CHANGED = 40
CHUNK_BYTES = 64 * 1024


def expected_contents(through: int) -> Contents:
    """Return the contents that the state must have after the flushes up to the slot ``through``."""
    data: dict[bytes, bytes] = {}
    for slot in range(max(1, through - ROWS), through + 1):
        for key, value in changes(slot).items():
            if value is None:
                data.pop(key, None)
            else:
                data[key] = value
    return data, {b"meta": b"%d" % through} if through else {}, through


def changes(slot: int) -> dict[bytes, bytes | None]:
    """Return the changes for one slot. Every row changes again within ``ROWS`` slots, and some are deleted."""
    changed: dict[bytes, bytes | None] = {}
    for step in range(CHANGED):
        number = (slot + step * 5) % ROWS
        changed[b"row/%03d" % number] = None if (slot + step) % 7 == 0 else b"%d" % slot * (1 + step * 10)
    return changed


def put_changes(store: LmdbStateStore, slot: int) -> None:
    for key, value in changes(slot).items():
        if value is None:
            store.write({key: None})
        else:
            store.write({key: value})
    store.put_record(b"meta", b"%d" % slot)


def write(store: LmdbStateStore, said: AckReporter, count: int) -> None:
    """Perform ``count`` flushes, and report each one."""
    for slot in range(store.durable_through + 1, store.durable_through + 1 + count):
        put_changes(store, slot)
        flush(store, slot)
        said.say("flushed", slot)


def install(store: LmdbStateStore, said: AckReporter, source_path: Path) -> None:
    """Install a snapshot of the state in ``source_path``."""
    source = LmdbStateStore.open(source_path, map_step_bytes=STEP_BYTES)
    snapshot = source.open_snapshot()
    transfer(snapshot, store, CHUNK_BYTES)
    store.finish_install(snapshot.applied_through)
    said.say("installed", snapshot.applied_through)
    source.close()


@attrs.frozen
class Acknowledged:
    """The last flush and the last install that the writer process reported as durable."""

    flushed: int = 0
    installed: int = 0

    @classmethod
    def read(cls, text: str) -> Acknowledged:
        """Parse the writer's output, ignoring an unterminated last line."""
        lines = [line.split() for line in text.splitlines(keepends=True) if line.endswith("\n")]
        return cls(**{word: int(number) for word, number in lines})


def check(path: Path, said: Acknowledged) -> int:
    """Check that the state is consistent and includes all acknowledged flushes, and return its slot."""
    store = LmdbStateStore.open(path, map_step_bytes=STEP_BYTES)
    try:
        through = store.durable_through
        assert through >= max(said.flushed, said.installed), f"{said} was acknowledged, the state stands at {through}"
        assert contents(store) == expected_contents(through)
        place, damaged = store.scrub(b"")
        while place and not damaged:
            place, damaged = store.scrub(place)
        assert not damaged
    finally:
        store.close()
    return through


def leave_out_syncs() -> None:
    """Disable LMDB's fsync, so that tests can show that they detect lost writes."""

    def careless(path: Path, map_bytes: int, *, is_readonly: bool = False) -> lmdb.Environment:
        return lmdb.open(str(path), map_size=map_bytes, max_dbs=2, create=False, sync=False, lib_version=0)

    replog.storage.state.environment.open_environment = careless
    os.fsync = lambda fd: None


def main(words: list[str]) -> int:
    """Run the writer, and return its exit code."""
    path, said_path, count, *more = words
    if "--careless" in more:
        more.remove("--careless")
        leave_out_syncs()
    said = AckReporter(said_path)
    try:
        store = LmdbStateStore.open(Path(path), map_step_bytes=STEP_BYTES)
        for source in more:
            install(store, said, Path(source))
        write(store, said, int(count))
        store.close()
    except ReplogError as error:
        print(f"error: {error}", file=sys.stderr)
        return error.exit_code
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
