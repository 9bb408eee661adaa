"""Lists the segments in an archive directory, and the flaws that their names and headers show."""

from __future__ import annotations

import re
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

import attrs

from replog.errors import Damaged, Refused
from replog.storage.files.header import PAGE_BYTES

from .segment_file import Segment, damage_of, read_segment_header, segment_name

_NAME: Final = re.compile(r"(\d{20})-(\d{20})\.segment")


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
    """

    def __init__(
        self, folder: Path, segments: Iterable[Segment], unreadable: Iterable[Flaw] = (), misnamed: Iterable[str] = ()
    ) -> None:
        self.folder, self.unreadable, self.misnamed = folder, list(unreadable), list(misnamed)
        self.segments = sorted(segments, key=lambda segment: segment.facts.first_slot)
        self._by_link = {segment.link: segment for segment in self.segments}
        self.holes: list[Flaw] = []
        explained = {flaw.last_slot for flaw in self.unreadable}
        waiting = sorted((segment.facts for segment in self.segments), key=lambda facts: -facts.last_slot)
        ended: dict[str, int] = {}  # by cluster, the highest last slot below the current segment
        for facts in (segment.facts for segment in self.segments):
            while waiting[-1].last_slot < facts.first_slot:
                older = waiting.pop()
                ended[older.cluster_id] = older.last_slot
            is_orphan = facts.previous and facts.previous not in self._by_link and facts.first_slot - 1 not in explained
            if is_orphan and (end := ended.get(facts.cluster_id)):
                self.holes.append(self.hole(end, facts.first_slot))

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


def list_archive(folder: Path) -> ArchiveListing:
    """Read the headers in an archive directory. Raises ``OSError`` only if the directory cannot be listed."""
    segments, unreadable, misnamed = [], [], []
    for path in sorted(folder.iterdir(), key=str):
        if not (name := _NAME.fullmatch(path.name)):
            misnamed += _describe_other_file(path)
            continue
        try:
            segments.append(segment := read_segment_header(path))
        except (Damaged, Refused, OSError) as error:
            cause = error if isinstance(error, OSError) else Damaged(str(error))
            unreadable.append(Flaw(int(name[1]), int(name[2]), cause))
        else:
            if path.name != segment_name(segment.facts):
                misnamed.append(f"{path} has the wrong name; by its header it is {segment_name(segment.facts)}.")
    return ArchiveListing(folder, segments, unreadable, misnamed)


def _describe_other_file(path: Path) -> list[str]:
    """Return a warning if a file without a segment's name may hold slots. The operator may have set it aside."""
    with suppress(Damaged, Refused, OSError):
        if path.is_dir() and any(path.rglob("*.segment")):
            return [f"the segments in {path} are ignored; to use them, move them to {path.parent}."]
        if path.stat().st_size >= PAGE_BYTES:  # opening a pipe would block
            segment = read_segment_header(path)
            name = segment_name(segment.facts)
            if damage_of(segment):
                return [f"{path} is ignored: it is a damaged copy of {name}."]
            if path.with_name(name).exists():
                return [f"{path} is ignored, because {name} has the same slots."]
            return [f"{path} is ignored because of its name; to use it, rename it to {name}."]
    if (found := _NAME.search(path.name)) and not path.with_name(found[0]).exists():
        return [f"{path} is ignored, because it is not a segment; unpack it if it is compressed or encrypted."]
    return []
