"""Lists the segments in an archive directory, and the flaws that their names and headers show.

An archive gains a file a minute, so a reader chooses the headers that it needs by the slots in the files' names.
"""

import heapq
import math
import os
import re
import secrets
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

import attrs

from replog.errors import Damaged, Refused
from replog.storage.files.file_systems import entries_of
from replog.storage.files.header import PAGE_BYTES
from replog.support.file_status import descendants, exists, is_dir, is_symlink

from .segment_file import PARTIAL_NAME, Segment, SegmentFacts, damage_of, read_segment_header, segment_name

_NAME: Final = re.compile(r"(\d{20})-(\d{20})(?:\.[0-9a-f]{16})?\.segment")
_OLDER_MAX: Final = 1_000
"""How many segments before the needed ones are read. They give the chains their log time, and show nearby flaws."""


@attrs.frozen
class Flaw:
    """The slots of a file that cannot be read, or of a hole in a chain."""

    first_slot: int
    last_slot: int
    error: Damaged | OSError


class ArchiveListing:
    """The headers of an archive's files. A chain is a run of segments, each with the hash of the one before it.

    Attributes:
        segments: The segments with a readable header, by their first slot. They may be of several clusters.
        unreadable: The other files that have a segment's name.
        holes: The missing segments inside chains. The oldest segments may be deleted without leaving a hole.
        misnamed: A warning for each file that looks like a segment and has the wrong name.
        floor: The files whose names end before this slot were not read. It is 0 if there are none.
    """

    def __init__(
        self, folder: Path, segments: Iterable[Segment], unreadable: Iterable[Flaw] = (), misnamed: Iterable[str] = ()
    ) -> None:
        self.floor = 0
        self.folder = folder
        self.unreadable = list(unreadable)
        self.misnamed = list(misnamed)
        self.segments = sorted(segments, key=lambda segment: segment.facts.first_slot)
        self._by_link = {segment.link: segment for segment in self.segments}
        self.holes: list[Flaw] = []
        explained = {flaw.last_slot for flaw in self.unreadable}
        continued = {segment.facts.previous for segment in self.segments}
        ends = (segment.facts for segment in self.segments if segment.link not in continued)
        waiting = sorted(ends, key=lambda facts: -facts.last_slot)
        ended: list[SegmentFacts] = []  # a hole begins where a chain ends
        for segment in self.segments:
            facts = segment.facts
            while waiting and waiting[-1].last_slot < facts.first_slot:
                ended.append(waiting.pop())
            is_orphan = facts.previous and facts.previous not in self._by_link and facts.first_slot - 1 not in explained
            if is_orphan and (end := next((one for one in reversed(ended) if may_precede(one, facts)), None)):
                self.holes.append(self.hole(end.last_slot, facts.first_slot))

    @property
    def flaws(self) -> list[Flaw]:
        return [*self.unreadable, *self.holes]

    def hole(self, before: int, after: int) -> Flaw:
        """Describe a missing segment between two slots."""
        error = Damaged(
            f"the archive {self.folder} is broken between slots {before:,} and {after:,}: a segment is missing or was "
            "replaced. Put the segment back if you have it."
        )
        return Flaw(before + 1, after - 1, error)

    def chain_to(self, last: Segment | None) -> list[Segment]:
        """Return the chain that ends with ``last``, oldest first."""
        chain = []
        while last is not None:
            chain.append(last)
            last = self._by_link.get(last.facts.previous)
        return chain[::-1]


def may_precede(older: SegmentFacts, newer: SegmentFacts) -> bool:
    """Return whether two segments can be parts of one chain, in this order. Log time never decreases (P11)."""
    is_in_order = older.last_slot < newer.first_slot and not 0 < newer.time_ms < older.time_ms
    return is_in_order and older.cluster_id == newer.cluster_id


def list_archive(folder: Path, since: float = 0, through: float = math.inf) -> ArchiveListing:
    """Read the headers of the segments with slots from ``since`` to ``through``, and of ``_OLDER_MAX`` before them.

    The result is that of an archive whose oldest segments were deleted, which leaves no hole. Raises ``OSError`` only
    if the directory cannot be listed.
    """
    lasts = (last for name, _, last in _names(folder) if last < since and _NAME.fullmatch(name))
    older = heapq.nlargest(_OLDER_MAX + 1, lasts) if since else []
    floor = older[-2] if len(older) > _OLDER_MAX else 0
    names = [name for name, first, last in _names(folder) if not last or (first <= through and last >= floor)]
    listing = _read_headers(folder, names)
    listing.floor = floor
    return listing


def list_oldest(folder: Path, through: int) -> ArchiveListing:
    """Read the headers of the segments that begin by slot ``through``, and of those that no other name continues.

    The holes of the result mean nothing. Raises ``OSError`` only if the directory cannot be listed.
    """
    firsts = {first for name, first, _ in _names(folder) if _NAME.fullmatch(name)}
    names = {name for name, first, last in _names(folder) if first <= through or last + 1 not in firsts}
    return _read_headers(folder, names - {PARTIAL_NAME})  # the archiver may be running


def random_slot(folder: Path) -> int:
    """Return the last slot of a random segment, or 0 if there is none. Raises ``OSError``."""
    return secrets.choice([last for _, _, last in _names(folder) if last] or [0])


def _names(folder: Path) -> Iterator[tuple[str, int, int]]:
    """Yield each file's name with the first and last slot in it, or with zeros if it has none."""
    with os.scandir(folder) as entries:
        for entry in entries:
            found = _NAME.search(entry.name)
            yield (entry.name, int(found[1]), int(found[2])) if found else (entry.name, 0, 0)


def _read_headers(folder: Path, names: Iterable[str]) -> ArchiveListing:
    """Read the newest header first. A concurrent prune deletes the oldest first, so it causes no false hole."""
    segments = []
    unreadable = []
    misnamed = []
    for path in map(folder.joinpath, sorted(names, key=lambda name: (name.partition("-")[2], name), reverse=True)):
        if not (name := _NAME.fullmatch(path.name)):
            misnamed += _describe_other_file(path)
            continue
        try:
            segment = read_segment_header(path)
            segments.append(segment)
        except (Damaged, Refused, OSError) as error:
            cause = error if isinstance(error, OSError) else Damaged(str(error))
            if is_symlink(path) or not isinstance(error, FileNotFoundError):
                unreadable.append(Flaw(int(name[1]), int(name[2]), cause))
        else:
            if path.name != _proper_name(segment):
                misnamed.append(f"{path} has the wrong name; by its header it is {_proper_name(segment)}.")
    unreadable.sort(key=lambda flaw: (flaw.first_slot, flaw.last_slot))
    return ArchiveListing(folder, segments[::-1], unreadable, sorted(misnamed))


def _proper_name(segment: Segment) -> str:
    """Return the name that a segment's file should have. It keeps the segment's tag if it has that."""
    return segment_name(segment.facts, segment.tag if segment.tag in segment.path.name else "")


def find_ignored(folder: Path, cluster_id: str, after: int) -> Path | None:
    """Return a file that readers ignore although it may have the cluster's slots after ``after``, or None.

    Such a file was renamed, compressed or moved into a subdirectory. Raises ``OSError``.
    """
    for name in entries_of(folder):
        if _NAME.fullmatch(name):
            continue
        other = folder / name
        for path in descendants(other) if is_dir(other) else [other]:
            if _last_slot_in(path, folder, cluster_id) > after:
                return path
    return None


def _last_slot_in(path: Path, folder: Path, cluster_id: str) -> int:
    """Return the cluster's last slot in an ignored file by its header, or else by its name. Return 0 for none."""
    with suppress(Damaged, Refused, FileNotFoundError, IsADirectoryError):
        if path.stat().st_size >= PAGE_BYTES:  # opening a pipe would block
            facts = read_segment_header(path).facts
            return facts.last_slot if facts.cluster_id == cluster_id else 0
    found = _NAME.search(path.name)
    return int(found[2]) if found and _stands_in(path, folder) else 0


def _has_segments(folder: Path) -> bool:
    """Return whether a subdirectory of the archive has a segment, or a file that stands in for one."""
    return any(one.suffix == ".segment" or _stands_in(one, folder.parent) for one in descendants(folder))


def _describe_other_file(path: Path) -> list[str]:
    """Return a warning if a file without a segment's name may hold slots. The operator may have set it aside."""
    with suppress(Damaged, Refused, OSError):
        if is_dir(path) and _has_segments(path):
            return [
                f"the segments in {path} are ignored; to use them, move them to {path.parent}, and unpack any that "
                "are compressed or encrypted."
            ]
        if path.stat().st_size >= PAGE_BYTES:  # opening a pipe would block
            segment = read_segment_header(path)
            name = _proper_name(segment)
            if damage_of(segment):
                return [f"{path} is ignored: it is a damaged copy of {name}."]
            advice = f"{path} is ignored because of its name; to use it, rename it to {name}"
            if not exists(path.with_name(name)):
                return [f"{advice}."]
            if _is_corrupt(path.with_name(name)):
                return [f"{advice}, in place of the damaged file."]
            return [f"{path} is ignored, because {name} has the same slots."]
    if _stands_in(path, path.parent):
        return [f"{path} is ignored, because it is not a segment; unpack it if it is compressed or encrypted."]
    return []


def _stands_in(path: Path, folder: Path) -> bool:
    """Return whether a file's name contains the name of a segment that ``folder`` lacks."""
    found = _NAME.search(path.name)
    return found is not None and not exists(folder / found[0])


def _is_corrupt(path: Path) -> bool:
    """Return whether a segment file is known to be corrupt. One that this user cannot read may be intact."""
    try:
        return bool(damage_of(read_segment_header(path)))
    except (Damaged, Refused, OSError) as error:
        return not isinstance(error, OSError)
