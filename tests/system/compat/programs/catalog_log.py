"""Write a log of calls to ``catalog`` with whichever replog is on ``PYTHONPATH``: ``catalog_log.py FILE``.

The file has one JSON object a slot, with the slot's value and the digest and replies that this release computed. Time
is simulated, so a release always writes the same file.
"""

from __future__ import annotations

import json
import sys
from datetime import timedelta
from decimal import Decimal
from typing import Any

import attrs
import msgspec
from catalog import LONG, SHORT, Book, Catalog, CatalogV2, CatalogV3, Chapter, Isbn, Size
from catalog_samples import BOOKS, EAST, KEYS, NOON, UNSORTED, VALUES
from client_replies import replies_in

from replog.apply.applier import Applier
from replog.apply.submission_format import ActivateMachine, Commands, FoundCluster, MigrateStep, OpenSession, Tick
from replog.paxos.values import Batch, encode_value
from replog.storage.state.memory_store import MemoryStateStore

try:
    from replog.apply.deploys.versions import NEWEST_CLUSTER_VERSION
except ModuleNotFoundError:  # release 0.2
    from replog.apply.versions import NEWEST_CLUSTER_VERSION
try:
    from replog.service.calls.method_lookup import method_of
except ModuleNotFoundError:  # before release 0.13
    from replog.service.method_lookup import method_of

KEY = b"the only session"
SECOND = timedelta(seconds=1)
MILLISECOND = timedelta(milliseconds=1)


class Log:
    """Applies slots to one replica in memory, and records them."""

    def __init__(self, machine: Any) -> None:
        self.slots: list[dict[str, Any]] = []
        self._store, self._time_ms = MemoryStateStore(), int(NOON.timestamp()) * 1000
        self._applier, self._machine = Applier(machine(), self._store), machine.__name__
        self._session = self._sequence = 0
        self.append("found the cluster", FoundCluster(NEWEST_CLUSTER_VERSION, 1))

    def append(self, label: str, submission: msgspec.Struct) -> list[Any]:
        value = encode_value(Batch(self._time_ms, [msgspec.msgpack.encode(submission)]))
        outcomes = self._applier.apply(self._applier.applied_through + 1, value)
        slot = {"label": label, "machine": self._machine, "value": value.hex()}
        self.slots.append(slot | {"replies": replies_in(outcomes), "digest": self._applier.digest.hex()})
        return outcomes

    def submit(self, label: str, *payloads: bytes) -> None:
        if not self._session:
            self._session, self._sequence = self.append("open a session", OpenSession(KEY))[-1][1].session, 1
        self.append(label, Commands(self._session, self._sequence, self._sequence, list(payloads), KEY))
        assert len(self.slots[-1]["replies"]) == len(payloads), label
        self._sequence += len(payloads)

    def call(self, method: Any, *args: Any, **kwargs: Any) -> None:
        """Put a call into the log. That works for a query too, whose result commands may depend on."""
        codec = method_of(method)
        self.submit(codec.name, codec.encode_call(args, kwargs))

    def advance(self, duration: timedelta) -> None:
        """Move log time, and let the timers that are due fire in one slot."""
        self._time_ms += duration // MILLISECOND
        self.append(f"timers after {duration}", Tick())
        if duration > timedelta(hours=1):  # the session has expired
            self._session = 0

    def deploy(self, machine: Any) -> None:
        assert self._applier.begin_flush()
        self._applier.flush()
        self._applier.end_flush()
        self._applier, self._machine = Applier(machine(), self._store), machine.__name__

    def migrate(self) -> bool:
        """Run the next step of the migration. Return False if it has ended or is paused."""
        versions = self._applier.versions
        if versions.migration is None or versions.migration.error:
            return False
        version = getattr(versions, "newest_machine", versions.machine)  # release 0.2 has no preparation
        self.append("migration step", MigrateStep(version, versions.migration.steps))
        return True

    def save(self, path: str) -> None:
        with open(path, "w") as file:
            file.writelines(json.dumps(slot) + "\n" for slot in self.slots)

    @property
    def is_migrating(self) -> bool:
        return self._applier.versions.migration is not None


def use_tables(log: Log) -> None:
    for number, book in BOOKS.items():
        log.call(Catalog.add, number, book)
        log.call(Catalog.show, book)
    log.call(Catalog.look_up)
    log.call(Catalog.add, 5, Book("Twin", Isbn("978-1")))
    log.call(Catalog.add, 1, attrs.evolve(BOOKS[1], copies=3))
    log.call(Catalog.add_or_skip, {7: Book("New", Isbn("978-7")), 6: Book("Twin", Isbn("978-4")), 8: BOOKS[1]})
    log.call(Catalog.reprice, "ann", Decimal("1.1"))
    log.call(Catalog.annotate, 2, "stored")
    log.call(Catalog.annotate, 2, "lost", is_stored=False)
    for number in (4, 4):
        log.call(Catalog.remove, number)
    log.call(Catalog.add, 6, Book("No longer a twin", Isbn("978-4")))
    log.call(Catalog.look_up)
    log.call(Catalog.all_books)
    for value in VALUES:
        log.call(Catalog.keep, "one", value)
    log.call(Catalog.keep, "all", *VALUES, z=1, a=2)
    log.call(Catalog.show_sets, 1, UNSORTED, frozenset({40, 9, 16}), {32, 7, 0})
    log.call(Catalog.kept)
    log.call(Catalog.forget)
    for key in (*KEYS, (b"", Decimal("NaN"), *KEYS[0][2:])):
        log.call(Catalog.count_key, key)
    log.call(Catalog.mixed_keys)
    log.call(Catalog.record, "a", "aa")
    log.call(Catalog.ledger_page, "")


def reject_and_fail(log: Log) -> None:
    rejections = ("empty", "text", "text with a set", "list of a set", "values", "attributes", "fields")
    for kind in (*rejections, "not encodable", "no rejection"):
        log.call(Catalog.reject, kind, 1, UNSORTED)
    mistakes = ("result type", "row type", "key type", "long key", "attribute")
    for kind in (*mistakes, "naive time", "timer of a query", "timer arguments", "none"):
        log.call(Catalog.misbehave, kind)
    log.call(Catalog.write_in_query)
    requests = (
        ["unknown", {}],
        ["remove", {}],
        ["remove", {"number": "1"}],
        ["remove", {"number": True}],
        ["remove", {"number": 1, "unknown": 1}],
        ["add", {"number": 9, "book": {}}],
        ["add", {"number": 9, "book": {"title": "x", "unknown": 1}}],
        ["add", {"number": 9, "book": {"title": "x", "cover": "PAPER"}}],
        ["add", {"number": 9, "book": {"title": "x", "size": {"width": 1}, "editions": [2, 1, 2]}}],
        ["counter.next", {}, 1, 1, "a later field"],
        ["counter.next", {}, 9, 9],
        ["kv._expire", {"key": "missing"}],
        ["?methods", {}],
    )
    log.submit("requests that no client would encode", b"", b"\xc1", *map(msgspec.msgpack.encode, requests))


def use_timers(log: Log) -> None:
    for name in ("b", "a", "rejected", "failing", "cancelled", "moved", "n" * 300):
        log.call(Catalog.set_alarm, name, SECOND)
    log.call(Catalog.set_alarm, "cancelled", None)
    log.call(Catalog.set_alarm, "never set", None)
    log.call(Catalog.set_alarm, "moved", 3 * SECOND)
    log.call(Catalog.set_alarm, "rounded up", timedelta(microseconds=1001))
    log.call(Catalog.set_alarm, "past", -SECOND)
    log.call(Catalog.set_alarm, "at", (NOON + 2 * SECOND).astimezone(EAST))
    log.call(Catalog.set_alarm, "periodic", SECOND, 2)
    log.call(Catalog.set_alarm, "pending", LONG)
    log.call(Catalog.set_reminder, SECOND, NOON, Decimal("1.0"))
    log.call(Catalog.set_reminder, 2 * SECOND, NOON.astimezone(EAST), Decimal("1.00"))
    log.call(Catalog.set_reminder, SECOND, NOON, Decimal(2))
    log.call(Catalog.set_reminder, None, NOON.astimezone(EAST), Decimal("2.0"))
    for duration in (MILLISECOND, MILLISECOND, SECOND, SECOND, SECOND):
        log.advance(duration)
        log.call(Catalog.alarms_rung)
    log.call(Catalog.kept)


def use_kv(log: Log) -> None:
    kv = Catalog.kv
    for position, value in enumerate(VALUES):
        log.call(kv.put, f"value/{position:02}", value)
    log.call(kv.put, "a", 1, expect=0)
    log.call(kv.put, "a", 2, expect=0)
    log.call(kv.put, "a", 3, expect=len(VALUES) + 1)
    log.call(kv.put, "k" * 600, 1)
    for expected in (None, 2, 3, 4.0):
        log.call(kv.compare_and_set, "a", expected, 4)
    log.call(kv.compare_and_set, "value/00", None, 1)
    log.call(kv.compare_and_set, "b", None, 1, SECOND)
    for key, ttl in (("c", SECOND), ("d", SECOND), ("d", None), ("e", SECOND), ("f", timedelta.max), ("g", -SECOND)):
        log.call(kv.put, key, key, ttl)
    for key, expect in (("e", 1), ("e", None), ("e", None), ("e", 0), ("e", 5)):
        log.call(kv.delete, key, expect)
    log.call(Catalog.sizes.put, "typed", Size(1, 2), SECOND)
    log.call(Catalog.sizes.compare_and_set, "typed", Size(1, 2), Size(3))
    for _ in range(2):
        for key in ("a", "c", "f", "missing"):
            log.call(kv.get, key)
            log.call(kv.entry, key)
        log.call(kv.scan)
        log.advance(SECOND)
    log.call(kv.scan, "value/", "value/03", 4)
    log.call(kv.scan, limit=10_001)
    log.call(Catalog.sizes.entry, "typed")


def use_locks(log: Log) -> None:
    locks = Catalog.locks

    def look() -> None:
        log.call(locks.holder, "door")
        log.call(locks.waiters, "door")

    look()
    log.call(locks.acquire, "door", "ann", label="host 1")
    log.call(locks.acquire, "door", "bob")
    for owner, seconds in (("bob", 30), ("cy", 2), ("di", 40), ("ed", 50), ("bob", 35)):
        log.call(locks.acquire, "door", owner, seconds * SECOND, True, owner.upper())
    log.call(locks.acquire, "door", "ann", 5 * SECOND, label="ignored")
    log.call(locks.acquire, "gate", "ann", timedelta(0))
    log.call(locks.acquire, "gate", "ann", timedelta.max)
    for name, token, ttl in (("door", 1, 4 * SECOND), ("door", 2, SECOND), ("door", 1, -SECOND), ("free", 1, SECOND)):
        log.call(locks.renew, name, token, ttl)
        log.call(locks.check, name, token)
        log.call(Catalog.write_fenced, name, token)
    for _ in range(2):  # a waiter expires, and then the holder
        log.advance(2 * SECOND)
        look()
    for owner in ("di", "ann", "bob", "ed", "ed"):
        log.call(locks.release, "door", owner)
        look()
    log.call(locks.acquire, "door", "ann")


def use_queues(log: Log) -> None:
    queue, slow = Catalog.queue, Catalog.slow_queue

    def look() -> None:
        codec = method_of(queue.get)
        log.submit(codec.name, *(codec.encode_call((job,), {}) for job in range(1, 9)))
        log.call(queue.counts)
        log.call(queue.dead)

    for delay in (None, SECOND, -SECOND, timedelta.max):  # write_fenced has pushed the jobs 1 and 2
        log.call(queue.push, Chapter(f"after {delay}"), delay)
    look()
    for taker in ("t1", "t1", "", "t3"):
        log.call(queue.take, taker)
    for method in (queue.extend, queue.release, queue.ack, queue.fail):
        log.call(method, 1, 2)
        log.call(method, 99, 1)
    log.advance(SECOND)
    log.call(queue.extend, 1, 1)
    log.call(queue.ack, 2, 1)
    for taker in ("t3", "t3", "", "unknown"):
        log.call(queue.withdraw, taker)
    log.call(queue.release, 1, 1)
    look()
    for attempt in (2, 3, 4):  # the backoff doubles up to its limit, and then the job is dead
        log.call(queue.take, f"try {attempt}")
        log.call(queue.fail, 1, attempt, "é" * 1200 if attempt == 3 else f"error {attempt}")
        look()
        log.advance(SHORT * 2)
    log.call(queue.dead, -1)
    for round_ in range(5):  # leases expire until a job is dead
        log.call(queue.take, f"late {round_}")
        log.advance(SHORT)
        look()
        if round_ == 0:
            log.call(queue.withdraw, "late 0")
        if round_ == 1:
            log.call(queue.take, "late 1")
            log.advance(SHORT)
    log.call(queue.dead, 1)
    for job in (1, 1, 6, 99):
        log.call(queue.requeue, job)
    log.call(queue.take)
    for job in (1, 3, 5, 6, 99):
        log.call(queue.discard, job)
    look()
    log.call(slow.push, {"any": (1, 2)})
    log.call(slow.take, "once")
    log.call(slow.fail, 1, 1)
    log.call(slow.dead)
    log.call(slow.take)


def migrate(log: Log) -> None:
    log.call(Catalog.receive, 0, 600, 1)
    log.deploy(CatalogV2)
    log.call(CatalogV2.receive, 590, 610, 1)
    log.call(CatalogV2.reserve, 1)
    log.call(Catalog.set_alarm, "during the migration", MILLISECOND)
    log.append("activate version 2", ActivateMachine(2, 1))
    number = 0
    while log.migrate():
        number += 1
        log.call(CatalogV2.reserve, number)
        log.call(CatalogV2.reserve, number + 7 * 80)  # has the same count, so the unique index refuses it
        log.call(Catalog.receive, 300 + number, 302 + number, 10)
        log.call(CatalogV2.with_count, 3)
        log.advance(MILLISECOND)
    log.call(CatalogV2.receive, 400, 401, -100)
    log.call(Catalog.counts)

    log.deploy(CatalogV3)
    log.call(CatalogV3.counts)
    for is_paused in (True, False):
        log.append("activate version 3", ActivateMachine(3, 1))
        while log.migrate():
            log.call(Catalog.look_up)
        assert log.is_migrating == is_paused
        log.call(Catalog.ring, "may be negative")
    for method in (Catalog.counts, CatalogV3.counts, CatalogV3.all_books):
        log.call(method)
    log.call(CatalogV2.reserve, 1)


if __name__ == "__main__":
    log = Log(Catalog)
    for part in (use_tables, reject_and_fail, use_timers, use_kv, use_locks, use_queues, migrate):
        part(log)
    log.save(sys.argv[1])
