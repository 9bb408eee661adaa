"""Writes a cluster's log down outside it, as it grows: behind a backup it leads to any later moment.

A follower of the log like any other: it costs the cluster what it reads, and begins again where the archive ends. What
it finds wrong with the archive it says at once, while a new backup can still be taken.

A cluster that was begun anew under the same name has the same id. So the slots at the archive's end are read once more,
and have to be as they were.

Never: go on behind a gap as if there were none, or with another log.
"""

from __future__ import annotations

import shlex
import shutil
import subprocess
from collections.abc import Callable, Sequence
from contextlib import aclosing, suppress
from pathlib import Path
from typing import Final

import attrs
import trio

from replog.backup.segment_file import Segment as Segment
from replog.backup.segment_file import SegmentWriter, end_of, look_at_segment, look_over
from replog.backup.segment_file import chains as chains
from replog.backup.segment_file import check_segment as check_segment
from replog.client import Client, LogEntry, connect
from replog.client.admin.requests import ask_cluster, ask_position, note_safe
from replog.client.follow import through_outages
from replog.errors import ClusterReplaced, Compacted, ConfigError, Damaged, Refused, ReplogError
from replog.paxos.ballot import Slot
from replog.storage.datadir.layout import DirectoryLock

SEGMENT_BYTES: Final = 32 * 2**20
SEGMENT_S: Final = 60.0
_TICK_S: Final = 0.25
_SEND_AGAIN_S: Final = 5.0
_LAST_SENDING_S: Final = 30.0
_DIGESTS_MAX: Final = 64
_COMPARE_AGAIN_S: Final = 5.0


@attrs.frozen(kw_only=True)
class ArchiveOptions:
    """How a log is archived.

    Parameters
    ----------
    command: run with each segment's path behind it, or in the place of ``{}``, until it ends with 0; then older
        segments are deleted here. Empty: they stay in the folder. After a crash it may be given one twice.
    segment_bytes, segment_s: a segment is closed when its values are so long, or it was begun so long ago.
    begins_anew: begin a chain of its own although slots behind the archive's end are gone.
    look_every_s: so often one more of the segments that are there is read again, the oldest first, over and over.
    """

    command: str = ""
    segment_bytes: int = SEGMENT_BYTES
    segment_s: float = SEGMENT_S
    begins_anew: bool = False
    look_every_s: float = 5.0


class Archiver:
    """One archive of one running cluster.

    Parameters
    ----------
    endpoints: ``host:port``; one is enough to find the others.
    folder: of the archive; made if absent.
    on_segment: told of each segment that is safe.
    on_trouble: told in words what goes wrong and is tried again.

    Raises ``ConfigError`` if there is no such command.
    """

    def __init__(
        self,
        endpoints: Sequence[str],
        folder: Path,
        options: ArchiveOptions,
        on_segment: Callable[[Segment], None],
        on_trouble: Callable[[str], None],
    ) -> None:
        self._endpoints = endpoints
        self._folder = folder
        self._options = options
        self._words = _words_of(options.command)
        self._on_segment = on_segment
        self._on_trouble = on_trouble
        self._cluster_id = ""
        self._members: tuple[str, ...] = ()
        self._answering: tuple[str, ...] = ()
        """Where this cluster was seen at the start: a member's address may be another cluster's by now."""
        self._last: Segment | None = None
        self._end: dict[Slot, bytes] = {}
        """What the archive ends with, as far as the cluster's log may still have it."""
        self._through = Slot(0)
        """The newest slot of this log that was seen, in the archive or since."""
        self._is_its_log = False
        """Whether the cluster was seen to go on where the archive ends."""
        self._writer: SegmentWriter | None = None
        self._begun_at_s = 0.0
        self._digests: dict[Slot, str] = {}
        """Of the state behind the newest slots that a node has told of."""
        self._told_by = ""
        self._agreed_through = 0
        """A quorum has the state that this node has, up to here: one that contradicts the others is not believed."""
        self._unsent: list[Segment] = []
        self._sent: Segment | None = None
        self._has_unsent = trio.Event()
        self._is_sending = trio.Lock()

    async def run(self) -> None:
        """Until it is cancelled; what has come by then is in the archive.

        Raises
        ------
        Refused: another process writes this archive; or the cluster is not the archive's, or was begun anew since; or
            what follows on the archive is gone from every log.
        Damaged: the archive is broken; the message says where.
        Unavailable: no node answers when it begins; later that is waited for.
        OSError: it can't be written.
        """
        self._folder.mkdir(parents=True, exist_ok=True)
        lock = DirectoryLock(self._folder)
        try:
            await self._follow()
        finally:
            lock.release()

    async def _follow(self) -> None:
        first = await self._begin()
        async with connect(self._answering, name="archive") as client, trio.open_nursery() as nursery:
            nursery.start_soon(self._close_in_time, client)
            nursery.start_soon(self._send_forever)
            nursery.start_soon(self._look_forever)
            nursery.start_soon(self._compare_forever)
            try:
                await self._read(client, first)
            finally:
                self._close()
                with trio.move_on_after(_LAST_SENDING_S, shield=True):
                    await self._send_all()

    async def _read(self, client: Client, first: Slot) -> None:
        """``first`` is the first slot that is wanted; what the archive ends with comes before it."""
        has_come, self._is_its_log = False, not self._end
        try:
            async with (
                aclosing(client.follow(min(self._end, default=first))) as log,
                aclosing(through_outages(log, self._on_trouble)) as entries,
            ):
                async for entry in entries:
                    has_come = True
                    if entry.slot >= first:
                        self._add(entry)
                    elif entry.value != self._end[entry.slot]:
                        raise ClusterReplaced(f"this one has something else at slot {entry.slot:,}")
                    self._is_its_log = self._is_its_log or entry.slot + 1 >= first
        except ClusterReplaced as error:
            if error.cluster:
                error.add_note("a restored cluster has an archive of its own: name another folder.")
                raise
            raise self._other_log(str(error).removesuffix(".")) from error
        except Compacted as error:
            if has_come or not self._end:
                raise self._gap(f"the log begins at slot {error.first_slot:,}") from error
            self._end = {}  # dropped from the log meanwhile: there is nothing to compare any more
            await self._read(client, first)

    async def _compare_forever(self) -> None:
        """A cluster that was begun anew may take long to come to where the archive ends, or never do; and one that goes
        on while nothing comes is not archived."""
        standstill = Standstill()
        while True:
            through, position = self._through, None
            with suppress(ConfigError):  # certificates that are half copied at this moment
                position = await ask_position(through, self._members, self._cluster_id)
            if position is not None and position < through:
                raise self._other_log(f"this one has not come to slot {through:,}")
            if position is not None and standstill.is_new(through, position):
                self._on_trouble(
                    f"nothing has come behind slot {through:,} for {_COMPARE_AGAIN_S:.0f} s, and the cluster goes on: "
                    f"it is at slot {position:,}; replog status says which nodes hear each other"
                )
            await trio.sleep(_COMPARE_AGAIN_S)

    def _other_log(self, how: str) -> Refused:
        self._is_its_log = False
        return Refused(
            f"{self._folder} is the archive of another cluster than the one that is there, though clusters of one name "
            f"have one id: {how}. Archive this one to a new folder, and take a backup; leave the old folder as it is: "
            "the backups of the old cluster need it."
        )

    async def _begin(self) -> Slot:
        """The first slot that is wanted; what is there is looked at, its newest segment as a whole."""
        statuses = await ask_cluster(self._endpoints)
        newest = max(statuses.values(), key=lambda status: status.applied_through)
        self._cluster_id, self._members = newest.cluster_id, tuple(filter(None, newest.members.values()))
        self._answering = tuple(statuses)
        log_begins = Slot(
            1
            + min(  # who has nothing yet begins nowhere
                (status.compacted_through for status in statuses.values() if status.chosen_through), default=0
            )
        )
        found = chains(self._folder)
        if found and found[-1][-1].facts.cluster_id != self._cluster_id:
            raise Refused(
                f"{self._folder} is the archive of cluster {found[-1][-1].facts.cluster_id}, not of "
                f"{self._cluster_id}: name another folder. A restored cluster has an archive of its own."
            )
        self._through = Slot(log_begins - 1)
        if not found:
            return log_begins
        last = found[-1][-1]
        self._through = max(self._through, last.facts.last_slot)
        with suppress(*[Damaged] * self._options.begins_anew):  # that may be why it is begun anew
            self._end = {slot: value for slot, value in end_of(found[-1]).items() if slot >= log_begins}
        if not self._options.begins_anew:
            self._last = last
            self._unsent = list(found[-1]) if self._words else []
            if last.facts.last_slot + 1 < log_begins:
                raise self._gap(f"the log begins at slot {log_begins:,}")
        return Slot(max(log_begins, last.facts.last_slot + 1))

    def _gap(self, why: str) -> Refused:
        if self._last is None:
            return Refused(f"the log was shortened while the archive was begun ({why}); give the command again.")
        return Refused(
            f"{self._folder} ends at slot {self._last.facts.last_slot:,}, and {why}: what lies between is in no log "
            "any more. Take a new backup, and go on with --begin-anew: from the backup on every moment can be restored."
        )

    # --- segments ---

    def _add(self, entry: LogEntry) -> None:
        if self._writer is None:
            self._writer = SegmentWriter(self._folder, self._cluster_id, self._last)
            self._begun_at_s = trio.current_time()
        self._writer.add(entry.slot, entry.value)
        self._through = entry.slot
        if self._writer.value_bytes >= self._options.segment_bytes:
            self._close()

    async def _close_in_time(self, client: Client) -> None:
        while True:
            await trio.sleep(_TICK_S)
            await self._look_at_digest(client)
            if self._writer is not None and trio.current_time() >= self._begun_at_s + self._options.segment_s:
                self._close()

    async def _look_at_digest(self, client: Client) -> None:
        """Whoever restores the log compares: another state machine would lead elsewhere, and nobody would see it."""
        if self._writer is None:
            return
        with suppress(ReplogError):
            status = await client.status(timeout=1.0)
            if status.node != self._told_by:
                self._digests.clear()
                self._told_by = status.node
            self._members = tuple(filter(None, status.members.values()))  # they may have moved
            self._agreed_through = status.agreed_through if len(status.voters) > 1 else status.applied_through
            self._digests[Slot(status.checkpoint_slot)] = status.checkpoint_digest
            self._digests[Slot(status.applied_through)] = status.digest
            for slot in sorted(self._digests)[:-_DIGESTS_MAX]:
                del self._digests[slot]

    def _close(self) -> None:
        """The segment is whole, and what it follows on is still there as it was."""
        if self._writer is None:
            return
        writer, self._writer = self._writer, None
        if self._last is not None and not (self._last.path.exists() and look_at_segment(self._last.path) == self._last):
            raise Damaged(
                f"{self._last.path}, behind which the archive goes on, is gone or was exchanged; put it back."
            )
        agreed = {slot: digest for slot, digest in self._digests.items() if slot <= self._agreed_through}
        self._last = writer.finish(agreed)
        self._unsent.append(self._last)
        self._has_unsent.set()

    async def _look_forever(self) -> None:
        """Of what was written long ago something may be gone, or bad: that is said while a new backup can be taken."""
        while True:
            looks, is_more = look_over(self._folder), True
            while is_more:
                await trio.sleep(self._options.look_every_s)
                is_more = await trio.to_thread.run_sync(next, looks, False)

    # --- to where it is safe ---

    async def _send_forever(self) -> None:
        while True:
            await self._send_all()
            await self._has_unsent.wait()
            self._has_unsent = trio.Event()

    async def _send_all(self) -> None:
        async with self._is_sending:  # what is left at the end, and what is under way, are the same segments
            await self._send_each()

    async def _send_each(self) -> None:
        while self._unsent:
            segment = self._unsent[0]
            if self._words:
                await self._send(segment)
                if self._sent is not None:
                    self._sent.path.unlink(missing_ok=True)  # the newest one stays: the next has to follow on it
                self._sent = segment
            self._unsent.remove(segment)
            self._on_segment(segment)
            if self._is_its_log:
                with suppress(ReplogError):
                    await note_safe(self._members, self._cluster_id, archived_through=segment.facts.last_slot)

    async def _send(self, segment: Segment) -> None:
        """Until the command takes it."""
        path = str(segment.path)
        words = [word.replace("{}", path) for word in self._words]
        while True:
            try:
                done = await trio.run_process(words, check=False, capture_stderr=True, stdin=subprocess.DEVNULL)
                if not done.returncode:
                    return
                how = f"ended with {done.returncode}: {done.stderr.decode(errors='replace').strip()[-200:]}"
            except OSError as error:  # it is being exchanged for another one, or there is no memory for it
                how = f"can't be run: {error.strerror}"
            self._on_trouble(f"{path}: {words[0]} {how}; it is tried again")
            await trio.sleep(_SEND_AGAIN_S)


class Standstill:
    """Tells a log that does not grow from one of which nothing comes."""

    def __init__(self) -> None:
        self._through = self._position = 0
        """What had come, and where the cluster was, when it was looked at last."""
        self._told_through = -1

    def is_new(self, through: int, position: int) -> bool:
        """Whether nothing has come since the last look though there was more by then; each time is told once."""
        is_standing = through == self._through < min(self._position, position) and through != self._told_through
        self._through, self._position = through, position
        if is_standing:
            self._told_through = through
        return is_standing


def _words_of(command: str) -> list[str]:
    """The words of a command, with ``{}`` for the segment's path. Raises ``ConfigError``."""
    if not command:
        return []
    try:
        words = shlex.split(command)
    except ValueError as error:
        raise ConfigError(f"the command {command!r:.200} can't be read as a shell's words: {error}.") from None
    if not words or shutil.which(words[0]) is None:
        raise ConfigError(f"the command {command!r:.200} names no program that is here and may be run.")
    return words if "{}" in command else [*words, "{}"]
