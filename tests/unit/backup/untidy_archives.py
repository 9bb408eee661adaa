"""Generates untidy archives from a seed, and records which log each file is from and what has happened to it."""

import os
import random
from dataclasses import dataclass
from pathlib import Path

from replog.operations.backup.segment_file import Segment, SegmentWriter
from replog.paxos.ballot import Slot
from replog.paxos.values import NO_OP
from replog.storage.files.header import PAGE_BYTES

from .sample_backups import CLUSTER, SECOND_MS, ReplicaHistory, save

LAST = 40
BACKUP_SLOTS = (2, 10, 14, 20)


class KnownLog:
    """A log with its digest and log time after each slot. Every seventh slot has no timestamp.

    From ``fork_slot`` on it has other commands, which are ``pause_ms`` later, as after a rollback.
    """

    def __init__(self, folder: Path, later_ms: int = 0, fork_slot: int = LAST + 1, pause_ms: int = 0) -> None:
        folder.mkdir()
        life = ReplicaHistory(folder / "state", later_ms)
        self.folder, self.values, self.digests, self.times_ms = folder, life.log, {}, {}
        sequence = 0
        for slot in map(Slot, range(1, LAST + 1)):
            if slot == 1:
                life.open()
            elif slot % 7 == 0:
                life.log[slot] = NO_OP
                life.applier.apply(slot, NO_OP)
            else:
                sequence += 1
                time_ms = self.times_ms[1] + (slot - 1) * SECOND_MS + pause_ms * (slot >= fork_slot)
                life.slot(life.commands(sequence, b"b" if slot >= fork_slot else b"a%d" % later_ms), time_ms=time_ms)
            self.digests[slot], self.times_ms[slot] = life.applier.digest.hex(), life.applier.log_time_ms
            if slot in BACKUP_SLOTS:
                save(life, self.backup(slot))
        life.store.close()

    def backup(self, slot: int) -> Path:
        return self.folder / f"{slot}.backup"

    def write(self, folder, first, *lasts, previous=None, has_digests=True, cluster_id=None) -> list[Segment]:
        """Write a chain from slot ``first``, with a segment that ends at each of ``lasts``."""
        folder.mkdir(exist_ok=True)
        chain = []
        for last in lasts:
            writer = SegmentWriter(folder, cluster_id or CLUSTER.hex(), previous)
            for slot in map(Slot, range(first, last + 1)):
                writer.add(slot, self.values[slot])
            chain.append(previous := writer.finish(self.digests if has_digests else {}))
            first = last + 1
        return chain


def tear(segment: Segment) -> None:
    os.truncate(segment.path, segment.path.stat().st_size - 3)


@dataclass
class File:
    segment: Segment
    origin: str
    fate: str = "intact"

    @property
    def slots(self) -> range:
        return range(self.segment.facts.first_slot, self.segment.facts.last_slot + 1)


def generate(folder: Path, draw: random.Random, own: KnownLog, namesakes: list[KnownLog]) -> list[File]:
    """Write what several archivers leave in one store. A later upload replaces a file of the same name."""
    files: list[File] = []
    digest_rate = draw.choice([1, 1, 0.5, 0])

    def archive(log: KnownLog, origin: str, first: int, previous: Segment | None = None) -> Segment | None:
        for _ in range(draw.randint(2, 7)):
            if first > LAST:
                break
            last, cluster_id = min(LAST, first + draw.randrange(7)), "cd" * 16 if origin == "restored" else None
            options = {"previous": previous, "has_digests": draw.random() < digest_rate, "cluster_id": cluster_id}
            (previous,) = log.write(folder, first, last, **options)
            for file in files:
                if file.segment.path == previous.path:
                    file.fate = "deleted"
            files.append(File(previous, origin))
            first = last + 1
        return previous

    newest = archive(own, "own", 1)
    for event in draw.choices(["restart", "replace", "anew", "gap", "recreated", "restored"], k=draw.randint(1, 4)):
        end = newest.facts.last_slot
        if event in ("recreated", "restored"):
            archive(draw.choice(namesakes), event, draw.choice([1, end + 1, draw.randint(1, LAST)]))
        else:  # a replaced archiver that ends before the first one is a concurrent one
            first = {"replace": draw.randint(1, end), "gap": end + draw.randint(2, 4)}.get(event, end + 1)
            newest = archive(own, "own", first, newest if event == "restart" else None) or newest
    for file in draw.choices(files, k=draw.choice([0, 0, 1, 2, 3])):
        if file.fate == "intact":
            path, file.fate = file.segment.path, draw.choice(["deleted", "torn", "renamed"])
            if file.fate == "deleted":  # or its upload is late
                path.unlink()
            elif file.fate == "torn":
                os.truncate(path, draw.choice([0, 100, PAGE_BYTES, PAGE_BYTES + 9]))
            else:
                path.rename(folder / draw.choice([f"{path.name}.tmp", f"copy {files.index(file)}"]))
    (folder / "README").write_text("not a segment")
    return files
