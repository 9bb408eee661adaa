"""Archive a cluster's log continuously for point-in-time recovery.

The archiver is a log reader with the role ``backup``, and resumes where the archive ends. It reports a corrupt archive
immediately, while the operator can still take a new backup. It never continues across a gap or with another cluster's
log. Only damage in the chain that it extends stops it: by beginning a new chain, the operator has accepted the older
damage.

The archiver keeps the open segment in memory. If a write fails, as on a full disk, it retries the whole segment, and
stops reading once another segment's worth is waiting. A segment never ends inside a delta that spans slots, so a
restore to any archived slot has the whole delta.

A cluster that was recreated under the same name has the same id. The archiver therefore reads the archive's last slots
from the cluster again and compares them.

Before it continues an archive, the archiver checks the newest 1,000 headers and the newest segment. While it runs, it
scrubs the newest and the older segments in turn.
"""

import errno
import math
import shlex
import shutil
from collections.abc import Callable, Iterable, Sequence
from contextlib import aclosing, suppress
from functools import cache, partial
from pathlib import Path
from typing import Final

import attrs
import trio

from replog.apply.erasure_mark import holds_erase_entry
from replog.client import Client, LogEntry, connect
from replog.client.admin.requests import (
    ask_cluster,
    ask_leader_slot,
    ask_own_statuses,
    ask_position,
    report_backup_progress,
)
from replog.client.log_subscription import through_outages
from replog.errors import ClusterReplaced, Compacted, ConfigError, Damaged, Refused, ReplogError
from replog.paxos.ballot import Slot
from replog.paxos.values import part_of
from replog.storage.datadir.layout import DirectoryLock
from replog.storage.files.atomic import write_durably
from replog.support.file_status import exists
from replog.wire.status import NodeStatus

from .archive_listing import ArchiveListing, Flaw, list_archive, random_slot
from .archive_retention import UPLOAD_MARK
from .idle_mark import IdleMark, write_idle_mark
from .segment_file import Segment as Segment
from .segment_file import SegmentWriter, damage_of, end_of, read_segment_header
from .shipping import run_shipping_command

SEGMENT_BYTES: Final = 32 * 2**20
SEGMENT_S: Final = 60.0
_TICK_S: Final = 0.25
_SEND_AGAIN_S: Final = 5.0
_LAST_SENDING_S: Final = 30.0
_DIGESTS_MAX: Final = 64
_LAST_DIGEST_S: Final = 0.5
_IDLE_CHECK_S: Final = 4.0
_COMPARE_AGAIN_S: Final = 5.0
_WRITE_AGAIN_S: Final = 1.0
_REPEAT_TROUBLE_S: Final = 60.0
_REPORT_AGAIN_S: Final = 300.0
COMMAND_TIMEOUT_S_MIN: Final = 20.0
_COMMAND_TIMEOUT_SEGMENTS: Final = 5
_TIMEOUT_GROWTH_MAX: Final = 32
_TRANSIENT_ERRNOS: Final = frozenset(
    (errno.ENOSPC, errno.EDQUOT, errno.EIO, errno.ESTALE, errno.ETIMEDOUT, errno.ENOTCONN, errno.EHOSTDOWN)
)
"""The errors of a full disk or an unreachable network share. At startup, any other error is a wrong setting."""
_NOT_SHIPPED: Final = "It is not shipped, so take a new backup."


@attrs.frozen(kw_only=True)
class ArchiveOptions:
    """Options of an ``Archiver``.

    Attributes:
        command: A command that ships a segment elsewhere. The segment's path replaces ``{}`` or is appended. The
            archiver retries until the command exits with 0, then deletes older local segments. After a crash it may
            ship a segment twice. The archiver marks the directory, so that `replog backup prune` deletes nothing there.
            If empty, the segments stay in the directory.
        command_timeout_s: Kill and retry a command that runs for this long. If None, the limit is five times
            ``segment_s`` and at least 20 s, and it doubles after each timeout, so that a slow upload still finishes.
        segment_bytes: Close a segment when its slot values reach this size.
        segment_s: Close a segment at this age.
        begins_anew: Start a new chain of segments, even after damage, or if the log no longer has the next slot.
        look_every_s: The interval at which the archiver verifies one stored segment. It alternates between the newest
            thousand and a thousand older ones.
    """

    command: str = ""
    command_timeout_s: float | None = None
    segment_bytes: int = SEGMENT_BYTES
    segment_s: float = SEGMENT_S
    begins_anew: bool = False
    look_every_s: float = 5.0


class Archiver:
    """Copies the log of a running cluster into an archive directory.

    Args:
        endpoints: ``host:port`` addresses. One is enough to find the other nodes.
        folder: The archive directory. It is created if absent.
        options: Segment limits and the shipping command.
        on_segment: Called with each segment after it is durable and shipped.
        on_trouble: Called with a description of each error that the archiver retries.

    Raises:
        ConfigError: The shipping command cannot be parsed or does not exist.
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
        self._shipping_command = _split_command(options.command)
        """The arguments of the command that ships a segment. Empty if the segments stay in the directory."""
        self._on_segment = on_segment
        self._on_trouble = on_trouble
        self._cluster_id = ""
        self._members: tuple[str, ...] = ()
        self._is_forwarded = False
        """Whether a node answered at startup only at another address than its own, as through a forwarded port."""
        self._answering: tuple[str, ...] = ()
        """The addresses at which this cluster answered at startup. Another cluster may have taken over a member's
        address.
        """
        self._last_segment: Segment | None = None
        """The archive's newest segment, which the next one must continue; None for an empty archive."""
        self._slots_to_compare: dict[Slot, bytes] = {}
        """The archive's last slots, as far as the cluster's log may still have them."""
        self._through = Slot(0)
        """The highest slot that is archived or was received."""
        self._is_same_log = False
        """Whether the cluster's log was verified to continue this archive."""
        self._parts: list[tuple[Slot, bytes]] = []
        """The newest slots, if they wait for the last part of a delta."""
        self._open: list[tuple[Slot, bytes]] = []
        """The slots of the open segment."""
        self._open_bytes = 0
        self._unwritten: list[tuple[Slot, bytes]] = []
        """The slots of a closed segment that is not durable yet. A retry writes the same slots under the same name."""
        self._agreed: dict[Slot, str] = {}
        """The digests that a quorum had confirmed when that segment was closed."""
        self._is_writing = trio.Lock()
        self._is_broken = False
        """Whether the archiver must write no further segment."""
        self._shipped_through = Slot(0)
        self._segment_start_s = 0.0
        """When the open segment got its first slot."""
        self._digests: dict[Slot, str] = {}
        """The state digests that a node reported for recent slots."""
        self._reporting_node = ""
        """The node that has reported ``_digests``."""
        self._last_digest: dict[Slot, str] = {}
        """The newest digest that a quorum of voters reported for one slot."""
        self._agreed_through = 0
        """A quorum shares the reporting node's state up to this slot. Digests above it are not archived."""
        self._reported_troubles: set[str] = set()
        """The messages that were already reported, so that each is reported once."""
        self._unsent: list[Segment] = []
        """The written segments that are not shipped yet, oldest first."""
        self._sent: Segment | None = None
        """The segment that was shipped last. Its file stays until the next one is shipped."""
        self._has_unsent = trio.Event()
        self._is_sending = trio.Lock()

    async def run(self) -> None:
        """Archive until cancelled. On cancellation, write every slot received so far.

        Raises:
            Refused: Another process is writing this archive, the archive belongs to another or a recreated cluster, or
                every node has compacted the slots after the archive's end.
            Damaged: The archive is corrupt. The message says where.
            Unavailable: No node answers at startup. The archiver waits through later outages.
            OSError: The archive cannot be opened. The archiver waits through a full disk and through later errors.
        """
        await self._retrying(partial(self._folder.mkdir, parents=True, exist_ok=True), is_starting=True)
        lock = await self._retrying(partial(DirectoryLock, self._folder, is_required=False), is_starting=True)
        try:
            await self._follow()
        finally:
            lock.release()

    async def _follow(self) -> None:
        """Archive the log until cancelled, with the tasks that close, ship and verify the segments."""
        mark = self._folder / UPLOAD_MARK
        if self._shipping_command:
            await self._retrying(lambda: None if exists(mark) else write_durably(mark, b""), is_starting=True)
        first = await self._begin()
        if not self._shipping_command:
            await self._retrying(partial(mark.unlink, missing_ok=True), is_starting=True)
        async with connect(self._answering, name="archive") as client, trio.open_nursery() as nursery:
            nursery.start_soon(self._close_in_time, client)
            nursery.start_soon(self._send_forever)
            if not self._shipping_command:  # otherwise each segment is verified before it is shipped
                nursery.start_soon(self._scrub_forever)
            nursery.start_soon(self._compare_forever)
            try:
                await self._read(client, first)
            finally:
                nursery.cancel_scope.cancel()  # a task that retries holds a lock
                with trio.CancelScope(shield=True):
                    await self._record_last_digest()
                    await self._finish()

    async def _finish(self) -> None:
        """Write and ship what is left, without waiting for long. The next run repeats whatever fails."""
        try:
            async with self._is_writing:
                while not self._is_broken and self._take_open():
                    self._note_written(self._write_segment())
                with trio.move_on_after(_IDLE_CHECK_S), suppress(ReplogError):
                    await self._mark_if_idle()
        except OSError as error:
            self._on_trouble(f"{self._describe(error)}; the next run reads the last slots from the cluster again")
        with trio.move_on_after(_LAST_SENDING_S):
            await self._send_all()
        if self._unsent:
            self._on_trouble(f"{self._unsent[0].path} was not shipped; the next run ships it and any later segments")

    async def _mark_if_idle(self) -> None:
        """Record the present log time if the archive has every acknowledged slot.

        The time is read first. A linearizable read then shows that no slot was acknowledged before that time.
        """
        if self._is_broken or not self._is_same_log:
            return
        statuses = await ask_own_statuses(self._members, self._cluster_id, timeout_s=_IDLE_CHECK_S / 2)
        leaders_at_end = (
            status
            for status in statuses.values()
            if status.role == "leader" and status.applied_through == self._through
        )
        leader = next(leaders_at_end, None)
        if leader is not None and await ask_leader_slot(statuses, None) == self._through:
            mark = IdleMark(self._cluster_id, self._through, leader.log_time_ms, leader.log_time_now_ms)
            write_idle_mark(self._folder, mark)

    async def _retrying[T](self, operation: Callable[[], T], *, is_starting: bool = False) -> T:
        """Run a file operation in a thread until it succeeds. With ``is_starting``, retry only transient errors."""
        reported_at_s = -math.inf
        while True:
            try:
                result = await trio.to_thread.run_sync(operation)
            except OSError as error:
                if is_starting and error.errno not in _TRANSIENT_ERRNOS:
                    raise
                if trio.current_time() >= reported_at_s + _REPEAT_TROUBLE_S:
                    reported_at_s = trio.current_time()
                    self._on_trouble(
                        f"{self._describe(error)}; retrying. Fix this before the cluster compacts the unarchived slots."
                    )
                await trio.sleep(_WRITE_AGAIN_S)
            else:
                if reported_at_s > -math.inf:
                    self._on_trouble(f"{self._folder} works again")
                return result

    def _describe(self, error: OSError) -> str:
        return f"{error.filename or self._folder}: {error.strerror}"

    async def _read(self, client: Client, first: Slot) -> None:
        """Archive the log from slot ``first`` on, after checking that the earlier slots match the archive's end."""
        has_received = False
        self._is_same_log = not self._slots_to_compare
        try:
            async with (
                aclosing(client.follow(min(self._slots_to_compare, default=first), with_deltas=True)) as log,
                aclosing(through_outages(log, self._on_trouble)) as entries,
            ):
                async for entry in entries:
                    has_received = True
                    if entry.slot >= first:
                        await self._add(entry)
                    elif entry.value != self._slots_to_compare[entry.slot]:
                        raise ClusterReplaced(
                            f"the running cluster has a different value at slot {entry.slot:,} than the archive"
                        )
                    self._is_same_log = self._is_same_log or entry.slot + 1 >= first
        except ClusterReplaced as error:
            if error.cluster:
                error.add_note("a restored cluster needs its own archive; use another directory.")
                raise
            raise self._other_log(str(error).removesuffix(".")) from error
        except Compacted as error:
            if has_received or not self._slots_to_compare:
                raise self._gap(
                    f"the next slot to archive is gone (the cluster's log begins at slot {error.first_slot:,})"
                ) from error
            self._slots_to_compare = {}  # compacted meanwhile, so nothing is left to compare
            await self._read(client, first)

    async def _compare_forever(self) -> None:
        """Poll the cluster's last slot periodically and compare it with the archive's.

        Raise ``Refused`` if the cluster is behind the archive, which means that it was recreated. Report a stall if the
        cluster's log grows while the archiver receives nothing. Repeat the progress report for nodes that missed it.
        Until a segment is shipped, that report announces the archiver, so that an erasure waits for it.
        """
        standstill = StallDetector()
        reported_at_s = trio.current_time()
        while True:
            through = self._through
            position = None
            with suppress(ConfigError):  # TLS certificates may be half copied right now
                position = await ask_position(through, self._members, self._cluster_id)
            if position is not None:
                if position < through:
                    raise self._other_log(
                        f"the running cluster has not reached slot {through:,}, which is already archived"
                    )
                if not self._unwritten and standstill.is_new(through, position):
                    self._on_trouble(
                        f"received nothing after slot {through:,} for {_COMPARE_AGAIN_S:.0f} s, although the cluster "
                        f"is at slot {position:,}; run `replog status` to check the connections between the nodes"
                    )
            if not self._shipped_through or trio.current_time() >= reported_at_s + _REPORT_AGAIN_S:
                reported_at_s = trio.current_time()
                await self._report_progress()
            await trio.sleep(_COMPARE_AGAIN_S)

    def _learn_members(self, status: NodeStatus) -> None:
        """Follow changes of address. Only forwarded endpoints stay, because a former member's delays each request."""
        endpoints = self._endpoints if self._is_forwarded else ()
        addresses = status.addresses_to_follow or self._members or self._endpoints
        self._members = tuple(dict.fromkeys([*endpoints, *addresses]))

    def _other_log(self, how: str) -> Refused:
        self._is_same_log = False
        return Refused(
            f"{self._folder} is the archive of another cluster with the same name and id: {how}. Archive the running "
            "cluster to a new directory and take a backup. Keep the old directory: the old cluster's backups need it."
        )

    async def _begin(self) -> Slot:
        """Check the existing archive against the cluster, and return the first slot to archive.

        For example, the archive ends at slot 40. If the cluster's log begins at slot 30, the result is 41. If it begins
        at slot 50, the archiver stops at the gap, or with ``begins_anew`` starts a new chain at slot 50.
        """
        begins_anew = self._options.begins_anew
        is_shipping = bool(self._shipping_command)
        first_in_log = await self._learn_cluster()

        listing = await self._list_at_startup()
        segments = sorted(listing.segments, key=lambda segment: (segment.facts.last_slot, -segment.facts.first_slot))
        chain = []
        archived_through = 0
        if segments:
            self._refuse_other_cluster(segments[-1])
            chain = listing.chain_to(segments[-1])
            archived_through = segments[-1].facts.last_slot
        for flaw in listing.flaws:
            if not begins_anew and flaw.last_slot > archived_through:
                raise _stopping(flaw.error)
        self._through = Slot(max(first_in_log - 1, archived_through))

        for damaged in await self._damaged_tail(chain):
            chain.pop()
            segments.remove(damaged)
            archived_through = damaged.facts.first_slot - 1  # archive those slots again, if the log still has them
        await self._load_slots_to_compare(chain, first_in_log)

        if chain and not begins_anew:
            self._last_segment = chain[-1]
            self._shipped_through = Slot(0 if is_shipping else archived_through)
            if archived_through + 1 < first_in_log:
                raise self._gap(f"the next slot to archive is gone (the cluster's log begins at slot {first_in_log:,})")
        if is_shipping:
            await self._queue_unsent(listing, segments)
        else:
            self._judge_flaws(listing.flaws, listing.chain_to(self._last_segment))
        return Slot(max(first_in_log, archived_through + 1))

    async def _learn_cluster(self) -> Slot:
        """Record the cluster's id and addresses, and return the oldest slot that is still in its log."""
        statuses = await ask_cluster(self._endpoints)
        newest = max(statuses.values(), key=lambda status: status.applied_through)
        self._cluster_id = newest.cluster_id
        self._is_forwarded = any(status.members.get(status.node) not in statuses for status in statuses.values())
        self._learn_members(newest)
        self._answering = tuple(statuses)
        return _first_slot_in_log(statuses.values())

    async def _list_at_startup(self) -> ArchiveListing:
        """List all segments if they must be shipped. Otherwise list only the newest, which the archiver continues."""
        since_slot = 0 if self._shipping_command else math.inf  # a listing includes some segments before that slot
        read = list_archive if self._options.begins_anew else _list_readable
        return await self._retrying(partial(read, self._folder, since_slot), is_starting=True)

    async def _damaged_tail(self, chain: Sequence[Segment]) -> list[Segment]:
        """Report and return the damaged segments at the end of ``chain``, newest first.

        Raises ``Damaged`` for the first of them, unless the archiver begins anew.
        """
        damaged = []
        for segment in reversed(chain):
            damage = await self._retrying(partial(self._damage_of, segment), is_starting=True)
            if not damage:
                break
            if not self._options.begins_anew:
                raise _stopping(damage)
            self._report_once(damage)
            damaged.append(segment)
        return damaged

    async def _load_slots_to_compare(self, chain: Sequence[Segment], first_in_log: Slot) -> None:
        """Read the archive's last slots. ``_read`` compares them with the log, to detect a recreated cluster."""
        with suppress(Damaged):  # in an earlier segment, which is reported when it is scrubbed or shipped
            values = await self._retrying(partial(end_of, chain), is_starting=True)
            self._slots_to_compare = {slot: value for slot, value in values.items() if slot >= first_in_log}

    def _refuse_other_cluster(self, last_segment: Segment) -> None:
        """Raise ``Refused`` if the archive ends with a segment of another cluster."""
        if last_segment.facts.cluster_id != self._cluster_id:
            raise Refused(
                f"{self._folder} is the archive of cluster {last_segment.facts.cluster_id}, not of "
                f"{self._cluster_id}; use another directory. A restored cluster needs its own archive."
            )

    async def _queue_unsent(self, listing: ArchiveListing, segments: list[Segment]) -> None:
        """Queue the intact segments of every chain for shipping, and report the others, which stay in the directory."""
        damaged = list(listing.unreadable)
        for segment in segments:
            if damage := await self._retrying(partial(self._damage_of, segment), is_starting=True):
                damaged.append(Flaw(segment.facts.first_slot, segment.facts.last_slot, Damaged(damage)))
            else:
                self._unsent.append(segment)
        for flaw in damaged:
            self._report_once(f"{flaw.error} {_NOT_SHIPPED}")
        # Shipped segments are deleted, so only a missing segment after an intact one is a hole.
        waiting = ArchiveListing(self._folder, self._unsent, damaged)
        self._judge_flaws(waiting.holes, waiting.chain_to(self._last_segment))

    def _damage_of(self, segment: Segment) -> str:
        """Verify a segment at startup. A new chain must be able to begin after a lasting read error too."""
        try:
            return damage_of(segment)
        except OSError as error:
            if not self._options.begins_anew:
                raise
            return f"{segment.path}: {error.strerror}."

    def _judge_flaws(self, flaws: Sequence[Flaw], chain: Sequence[Segment]) -> None:
        """Raise ``Damaged`` for a flaw that breaks the chain that the archiver extends. Report the others."""
        for flaw in flaws:
            if isinstance(flaw.error, FileNotFoundError):  # deleted meanwhile; the next pass finds any hole
                continue
            if chain and chain[0].facts.previous and flaw.last_slot + 1 == chain[0].facts.first_slot:
                raise flaw.error if isinstance(flaw.error, OSError) else _stopping(flaw.error)
            self._report_once(str(flaw.error))

    def _report_once(self, trouble: str) -> None:
        if trouble not in self._reported_troubles:
            self._reported_troubles.add(trouble)
            self._on_trouble(trouble)

    def _gap(self, why: str) -> Refused:
        if self._last_segment is None:
            return Refused(f"the log was compacted while the archiver started ({why}); run the command again.")
        last_slot = self._last_segment.facts.last_slot
        return Refused(
            f"{self._folder} ends at slot {last_slot:,}, but {why}: every node has compacted the "
            "slots in between. Continue with --begin-anew, and take a new backup. Point-in-time recovery then works "
            "from that backup on."
        )

    # --- segments ---

    async def _add(self, entry: LogEntry) -> None:
        """Add a slot to the open segment, and close that if it is full. The parts of a delta stay in one segment."""
        self._through = entry.slot
        self._parts.append((entry.slot, entry.value))
        part = part_of(entry.value)
        if part is not None and part.number + 1 < part.part_count:
            return
        if not self._open:
            self._segment_start_s = trio.current_time()
        values = [value for _, value in self._parts]
        self._open += self._parts
        self._parts = []
        self._open_bytes += sum(map(len, values))
        # An erasure waits for its slot to be archived. The earlier segments can then be deleted as a whole.
        if self._open_bytes >= self._options.segment_bytes or any(map(holds_erase_entry, values)):
            await self._close()

    async def _close_in_time(self, client: Client) -> None:
        while True:
            await trio.sleep(_TICK_S)
            await self._record_digest(client)
            if self._open and trio.current_time() >= self._segment_start_s + self._options.segment_s:
                await self._record_last_digest()
                await self._close()

    async def _record_digest(self, client: Client) -> None:
        """Record a node's state digest, so that a restore can detect a replay that produces a different state."""
        if not self._open:
            return
        with suppress(ReplogError):
            status = await client.status(timeout=1.0)
            if status.node != self._reporting_node:
                self._digests.clear()
                self._reporting_node = status.node
            self._learn_members(status)
            self._agreed_through = status.agreed_through if len(status.voters) > 1 else status.applied_through
            self._digests[Slot(status.checkpoint_slot)] = status.checkpoint_digest
            self._digests[Slot(status.applied_through)] = status.digest
            for slot in sorted(self._digests)[:-_DIGESTS_MAX]:
                del self._digests[slot]

    async def _record_last_digest(self) -> None:
        """Record the digest of the last slot, if the cluster is idle. Nodes compare theirs only every few slots."""
        if not self._open or not self._is_same_log:
            return
        with suppress(ReplogError):
            found = await ask_own_statuses(self._members, self._cluster_id, timeout_s=_LAST_DIGEST_S)
            own = {status.node: status for status in found.values()}.values()
            for status in own:
                state = status.applied_through, status.digest
                agreeing = {one.node for one in own if (one.applied_through, one.digest) == state}
                agreeing_voters = len(agreeing.intersection(status.voters))
                if 2 * agreeing_voters > len(status.voters) and status.role != "witness":
                    self._last_digest = {Slot(status.applied_through): status.digest}

    async def _close(self) -> None:
        """Write the collected slots to the archive as a segment file, and retry for as long as the disk fails."""
        async with self._is_writing:
            if self._take_open():
                self._note_written(await self._retrying(self._write_segment))

    def _take_open(self) -> bool:
        """Queue the open segment for writing, unless an earlier one still waits. Return whether any slots wait."""
        if self._unwritten:
            return True
        self._unwritten = self._open
        self._open = []
        self._open_bytes = 0
        self._agreed = {slot: digest for slot, digest in self._digests.items() if slot <= self._agreed_through}
        self._agreed |= self._last_digest
        return bool(self._unwritten)

    def _write_segment(self) -> Segment:
        """Write the closed segment, after checking that the previous segment file is unchanged."""
        last = self._last_segment
        if last is not None and not (exists(last.path) and read_segment_header(last.path) == last):
            self._is_broken = True
            raise _stopping(
                f"{last.path}, the archive's last segment, is missing or was replaced; put the original back."
            )
        writer = SegmentWriter(self._folder, self._cluster_id, last, is_tagged=bool(self._shipping_command))
        try:
            for slot, value in self._unwritten:
                writer.add(slot, value)
            return writer.finish(self._agreed)
        except OSError:
            writer.discard()
            raise

    def _note_written(self, segment: Segment) -> None:
        self._last_segment = segment
        self._unwritten = []
        self._unsent.append(segment)
        self._has_unsent.set()

    async def _scrub_forever(self) -> None:
        """Scrub old segments, so that corruption is reported while the operator can still take a new backup.

        A restore most likely needs the newest segments, so they alternate with each batch of older ones. A pass over
        those can take weeks. It begins at a random segment and wraps around, so that restarts starve none of them.
        """
        older: int | None = None
        while True:
            try:
                if floor := await self._scrub(math.inf):
                    if older is None:
                        older = await trio.to_thread.run_sync(random_slot, self._folder)
                    older = await self._scrub(min(older or floor, floor))
            except OSError as error:
                self._on_trouble(f"cannot verify the archive: {self._describe(error)}; retrying")
                await trio.sleep(_REPEAT_TROUBLE_S)

    async def _scrub(self, slot: float) -> int:
        """Verify a batch of segments, from ``slot`` backwards. Return the slot of the next older batch, or 0."""
        await trio.sleep(self._options.look_every_s)
        last = self._last_segment  # the listing may miss a newer one
        listing = await trio.to_thread.run_sync(list_archive, self._folder, slot, slot)
        # Finding the archiver's chain reads every newer header, so only new damage pays for it.
        chain = cache(lambda: list_archive(self._folder, listing.floor).chain_to(last))
        if flaws := [flaw for flaw in listing.flaws if str(flaw.error) not in self._reported_troubles]:
            self._judge_flaws(flaws, await trio.to_thread.run_sync(chain))
        for segment in reversed(listing.segments):
            damage = await trio.to_thread.run_sync(damage_of, segment)
            if damage and damage not in self._reported_troubles and exists(segment.path):
                if segment in await trio.to_thread.run_sync(chain):
                    raise _stopping(damage)
                self._report_once(damage)
            await trio.sleep(self._options.look_every_s)
        return listing.floor

    # --- shipping ---

    async def _send_forever(self) -> None:
        while True:
            await self._send_all()
            await self._has_unsent.wait()
            self._has_unsent = trio.Event()

    async def _send_all(self) -> None:
        async with self._is_sending:  # the final pass at shutdown must not ship a segment that is in flight
            await self._send_each()

    async def _send_each(self) -> None:
        """Ship the finished segments in order, if there is a shipping command, and report each one as archived."""
        while self._unsent:
            segment = self._unsent[0]
            if self._shipping_command:
                if not await self._send(segment):
                    self._unsent.remove(segment)
                    continue
                # The newest segment stays, because the next links to it.
                if self._sent is not None and self._sent.path != segment.path:
                    await self._retrying(partial(self._sent.path.unlink, missing_ok=True))
                self._sent = segment
            self._unsent.remove(segment)
            self._on_segment(segment)
            if segment.facts.cluster_id == self._cluster_id:
                self._shipped_through = segment.facts.last_slot
                await self._report_progress()

    async def _report_progress(self) -> None:
        if self._is_same_log:
            with suppress(ReplogError):
                await report_backup_progress(self._members, self._cluster_id, archived_through=self._shipped_through)

    async def _send(self, segment: Segment) -> bool:
        """Run the shipping command until it succeeds. Return False for a damaged file, which must not be shipped."""
        path = str(segment.path)
        options = self._options
        words = [word.replace("{}", path) for word in self._shipping_command]
        if options.command_timeout_s:
            timeout_s = timeout_s_max = options.command_timeout_s
        else:
            timeout_s = max(COMMAND_TIMEOUT_S_MIN, _COMMAND_TIMEOUT_SEGMENTS * options.segment_s)
            timeout_s_max = _TIMEOUT_GROWTH_MAX * timeout_s
        while not (damage := await self._retrying(partial(damage_of, segment))):
            if not (failure := await run_shipping_command(words, timeout_s)):
                return True
            self._on_trouble(f"{path}: {words[0]} {failure.reason}; retrying")
            if failure.is_timeout:
                timeout_s = min(2 * timeout_s, timeout_s_max)
            await trio.sleep(_SEND_AGAIN_S)
        self._on_trouble(f"{damage} {_NOT_SHIPPED}")
        return False


class StallDetector:
    """Distinguishes an idle log from a stalled log reader."""

    def __init__(self) -> None:
        self._through = self._position = 0
        """The last slot received, and the cluster's last slot, at the previous check."""
        self._reported_through = -1

    def is_new(self, through: int, position: int) -> bool:
        """Return True, once per stall, if no slot has arrived since the last check although the cluster has newer
        slots.
        """
        is_standing = through == self._through < min(self._position, position) and through != self._reported_through
        self._through = through
        self._position = position
        if is_standing:
            self._reported_through = through
        return is_standing


def _list_readable(folder: Path, since: float) -> ArchiveListing:
    """List an archive. Raise an ``OSError`` of its newest chain, so that a disk's outage is not taken for damage."""
    listing = list_archive(folder, since)
    begun = max((segment.facts.first_slot for segment in listing.segments if not segment.facts.previous), default=0)
    for flaw in listing.unreadable:
        if isinstance(flaw.error, OSError) and flaw.last_slot >= begun:
            raise flaw.error
    return listing


def _first_slot_in_log(statuses: Iterable[NodeStatus]) -> Slot:
    """Return the oldest slot that any node still has in its log. Nodes with an empty log do not count."""
    compacted_through = min((status.compacted_through for status in statuses if status.chosen_through), default=0)
    return Slot(compacted_through + 1)


def _stopping(damage: object) -> Damaged:
    """Return the error for damage that stops the archiver."""
    error = Damaged(str(damage))
    error.add_note("unless you can repair the archive, continue with --begin-anew, and then take a new backup")
    return error


def _split_command(command: str) -> list[str]:
    """Split a shipping command into arguments, with ``{}`` for the segment's path. Raises ``ConfigError``."""
    if not command:
        return []
    try:
        words = shlex.split(command)
    except ValueError as error:
        raise ConfigError(f"the command {command!r:.200} cannot be split into shell words: {error}.") from None
    if not words or shutil.which(words[0]) is None:
        raise ConfigError(f"the command {command!r:.200} does not name an executable program; check its path.")
    return words if "{}" in command else [*words, "{}"]
