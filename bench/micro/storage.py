"""Measure log commits and state flushes on this disk, with plain LMDB as the baseline.

This module opens replog's internal stores directly instead of running a replica.
"""

import functools
import itertools
import math
import os
import queue
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Any

import lmdb
from crc32c import crc32c

from bench.child_process import written_bytes
from bench.load.latencies import Latencies
from replog.paxos.ballot import Ballot, NodeId, Slot
from replog.paxos.effects import LogWrite
from replog.paxos.membership import Membership
from replog.paxos.messages import AcceptedSlot
from replog.storage.datadir.layout import format_directory, open_directory
from replog.storage.log.journal.store import JournaledLogStore
from replog.storage.log.space import LogLimits
from replog.storage.log.writer import LogWriter
from replog.storage.state.lmdb_store import LmdbStateStore

RECORD_BYTES = 200
BALLOT = Ballot(1, NodeId(1))
_MAP_BYTES = 8 * 2**30
_VALUE = b"v" * RECORD_BYTES
_STOP_S = 30.0

type Commit = Callable[[int], Callable[[], None]]
"""Prepares a number of records and returns a function that commits them. Only the returned function is timed."""


@contextmanager
def opened_log(folder: Path, *, has_journal: bool = False) -> Iterator[JournaledLogStore]:
    """Open a new log store. A node has the write-ahead journal. Without it, the store is comparable to plain LMDB."""
    node = NodeId(1)
    format_directory(folder, node=node, cluster=bytes(16), membership=Membership(version=1, voters=(node,)))
    directory = open_directory(folder)
    log = directory.open_log(LogLimits(journal=has_journal))
    try:
        log.recover()
        yield log
    finally:
        log.close()
        directory.close()


class Writes:
    """Generates the log writes of a stable leader: ascending slots, with each write marking earlier slots chosen."""

    def __init__(self) -> None:
        self._next = 1

    def next(self, records: int) -> LogWrite:
        first = self._next
        self._next += records
        slots = tuple(AcceptedSlot(Slot(number), BALLOT, crc32c(_VALUE), _VALUE) for number in range(first, self._next))
        return LogWrite(BALLOT if first == 1 else None, slots, Slot(first - 1))


@contextmanager
def log_commits(folder: Path, *, has_journal: bool = False) -> Iterator[Commit]:
    """Yield a ``Commit`` function that writes to replog's log store."""
    with opened_log(folder, has_journal=has_journal) as log:
        writes = Writes()

        def commit(records: int) -> Callable[[], None]:
            write = writes.next(records)
            return lambda: log.write([write])

        yield commit


@contextmanager
def plain_commits(folder: Path, *, is_joined: bool) -> Iterator[Commit]:
    """Yield a ``Commit`` function that appends the same records to plain LMDB, without checksums or log metadata.

    With ``is_joined``, one ``putmulti`` call writes all records, which is the fastest way. Otherwise each record gets
    its own ``put`` call, as in most programs.
    """
    folder.mkdir()
    env = lmdb.open(str(folder), map_size=_MAP_BYTES, sync=True, metasync=True, writemap=False)
    numbers = itertools.count()

    def commit(records: int) -> Callable[[], None]:
        pairs = [(number.to_bytes(8, "big"), _VALUE) for number in itertools.islice(numbers, records)]

        def put() -> None:
            with env.begin(write=True) as transaction:
                if is_joined:
                    transaction.cursor().putmulti(pairs, append=True)
                    return
                for key, value in pairs:
                    transaction.put(key, value, append=True)

        return put

    try:
        yield commit
    finally:
        env.close()


STORES: dict[str, Callable[[Path], AbstractContextManager[Commit]]] = {
    "replog log": log_commits,
    "replog log with journal": functools.partial(log_commits, has_journal=True),
    "plain LMDB, put": functools.partial(plain_commits, is_joined=False),
    "plain LMDB, putmulti": functools.partial(plain_commits, is_joined=True),
}


def measure_commits(store: str, folder: Path, records: int, seconds: float) -> dict[str, Any]:
    """Commit to a store for ``seconds``, and return commit latency, and CPU time and disk bytes per record."""
    with STORES[store](folder) as commit:
        for _ in range(20):
            commit(records)()
        written = written_bytes(os.getpid())
        durations = []
        cpu_s = 0.0
        spent_s = 0.0
        while spent_s < seconds:
            make_durable = commit(records)
            cpu_began = time.process_time()
            began = time.perf_counter()
            make_durable()
            durations.append(time.perf_counter() - began)
            spent_s += durations[-1]
            cpu_s += time.process_time() - cpu_began
        return {
            "store": store,
            "records_a_commit": records,
            **_commit_figures(durations, sum(durations)),
            "cpu_us_a_record": cpu_s * 1e6 / (len(durations) * records),
            "bytes_a_record": (written_bytes(os.getpid()) - written) / (len(durations) * records),
        }


def _commit_figures(durations: list[float], seconds: float) -> dict[str, Any]:
    latencies = Latencies.of_seconds(durations)
    return {
        "commits_per_s": len(durations) / seconds,
        "p50_ms": latencies.percentile_ms(50),
        "p99_ms": latencies.percentile_ms(99),
        "max_ms": latencies.max_ms,
    }


# --- the writer's thread beside a busy event loop ---


def measure_hand_over(
    folder: Path, *, switch_interval_s: float, is_threaded: bool, is_busy: bool, seconds: float
) -> dict[str, Any]:
    """Measure sequential writes through ``LogWriter`` while the calling thread is busy or idle.

    ``computed_share`` in the result is the calling thread's work rate during the writes, relative to its rate without
    them.
    """
    alone_per_s = _computed_per_s() if is_busy else 0.0
    before = sys.getswitchinterval()
    sys.setswitchinterval(switch_interval_s)
    try:
        with opened_log(folder) as log:
            durations, computed = _write_one_by_one(log, seconds, is_threaded=is_threaded, is_busy=is_busy)
    finally:
        sys.setswitchinterval(before)
    return {
        "writer": "thread" if is_threaded else "inline",
        "event_loop": "busy" if is_busy else "idle",
        "switch_interval_ms": switch_interval_s * 1e3,
        **_commit_figures(durations, seconds),
        "computed_share": computed / seconds / alone_per_s if is_busy else None,
    }


def _write_one_by_one(
    log: JournaledLogStore, seconds: float, *, is_threaded: bool, is_busy: bool
) -> tuple[list[float], int]:
    """Write one record at a time. Return each write's time until known durable, and the units of busy work done."""
    answers: queue.SimpleQueue[int] = queue.SimpleQueue()
    failures: list[BaseException] = []
    writer = LogWriter(log, on_durable=answers.put, on_failure=failures.append)
    writer.start()
    writes = Writes()
    durations = []
    computed = 0
    until = time.perf_counter() + seconds
    for ticket in itertools.count(1):
        began = time.perf_counter()
        if began >= until or failures:
            break
        write = writes.next(1)
        if not is_threaded and writer.write_inline(write, is_fast_below_s=math.inf):
            answers.put(ticket)
        else:
            writer.submit(ticket, write)
        while is_busy and answers.empty():
            _compute()
            computed += 1
        answers.get(timeout=_STOP_S)
        durations.append(time.perf_counter() - began)
    writer.close()
    if failures:
        raise failures[0]
    return durations, computed


def _compute() -> None:
    """Simulate about ten microseconds of event-loop CPU work."""
    for number in range(100):
        number.bit_length()


def _computed_per_s() -> float:
    until = time.perf_counter() + 0.2
    count = 0
    while time.perf_counter() < until:
        _compute()
        count += 1
    return count / 0.2


# --- the state ---


def measure_flush(folder: Path, changed: int, rounds: int) -> list[dict[str, Any]]:
    """Modify ``changed`` keys in a state store and flush them to disk, ``rounds`` times. Return one row per round."""
    folder.mkdir()
    store = LmdbStateStore.open(folder)
    found = []
    try:
        for number in range(1, rounds + 1):
            found.append({"changed_keys": changed, **_flush_once(store, folder, changed, number)})
    finally:
        store.close()
    return found


def _flush_once(store: LmdbStateStore, folder: Path, changed: int, number: int) -> dict[str, Any]:
    began = time.perf_counter()
    for key in range(changed):
        store.write({b"key-%08d" % key: b"%08d" % number + _VALUE})
    put_s = time.perf_counter() - began
    written = written_bytes(os.getpid())
    cpu = time.process_time()
    began = time.perf_counter()
    assert store.begin_flush(Slot(number))
    thread = threading.Thread(target=store.flush)
    thread.start()
    thread.join()
    store.end_flush()
    return {
        "put_us_a_key": put_s * 1e6 / changed,
        "flush_ms": (time.perf_counter() - began) * 1e3,
        "flush_cpu_us_a_key": (time.process_time() - cpu) * 1e6 / changed,
        "bytes_a_key": (written_bytes(os.getpid()) - written) / changed,
    }
