"""A consistent read-only view of a log, for tools that may run while the node is running.

The view includes writes that are only in the journal, because a restarted node would replay them. A running node may be
writing the journal, so an apparent fault there is reported only if a second read agrees and no checkpoint has happened
in between (J20).
"""

import contextlib
import heapq
from collections.abc import Iterator
from operator import itemgetter
from pathlib import Path
from typing import Final

import attrs

from replog.errors import Damaged, StorageError
from replog.paxos.ballot import Slot
from replog.paxos.effects import LogWrite
from replog.paxos.membership import Membership
from replog.paxos.messages import AcceptedSlot
from replog.paxos.values import genesis_of
from replog.storage.lmdb.page_check import PageReport
from replog.storage.lmdb.read_only import PinnedEnvironment, pinned

from .environment import LOG_LAYOUT, UNUSABLE_LOG_ADVICE
from .interface import Identity
from .journal.file import name_of
from .journal.format import decode_body
from .journal.recovery import inspect_journal
from .journal.store import Overlay
from .records import (
    IDENTITY_KEY,
    MEMBERSHIP_KEY,
    NO_JOURNAL,
    POSITION_KEY,
    PROMISE_KEY,
    Position,
    Promised,
    decode_identity,
    decode_membership,
    decode_position,
    decode_promise,
    decode_slot,
    slot_of_key,
)
from .scan import LogScan, VerifiedSlots, slots_from

_TRIES: Final = 50


@attrs.frozen
class JournalReport:
    """What a read-only tool found in the journal after the last checkpoint.

    Attributes:
        file_bytes: The size of the journal file; 0 if there is none or none is needed.
        groups: The writes of each record, in order.
        damage: Why a node that starts with this journal must stop voting; otherwise empty.
        refusal: Why a node would refuse to start with this journal; otherwise empty.
    """

    file_bytes: int = 0
    groups: tuple[list[LogWrite], ...] = ()
    damage: str = ""
    refusal: str = ""


class PinnedLog:
    """A consistent read-only view of a log. Valid only inside the ``open_pinned_log`` block."""

    def __init__(self, environment: PinnedEnvironment, path: Path) -> None:
        self._transaction = environment.transaction
        (self._slots,) = environment.trees
        self.pages: PageReport = environment.pages
        self.file_bytes = environment.file_bytes
        self.journal = self._read_journal(path)
        self._overlay = Overlay(self.position().compacted_through)
        for writes in self.journal.groups:
            self._overlay.add(writes)
        self._is_sure = not (self.journal.damage or self.journal.refusal) or (
            self._read_journal(path) == self.journal and environment.is_newest()
        )

    @property
    def is_sure(self) -> bool:
        """Whether the journal was read reliably. If not, a concurrent write may have made it look corrupt."""
        return self._is_sure

    def _read_journal(self, path: Path) -> JournalReport:
        mark = self.position().journal
        if mark.id == NO_JOURNAL:
            return JournalReport()
        owner: Identity | None = None
        with contextlib.suppress(Damaged):
            owner = self.identity()
        try:
            opened = inspect_journal(name_of(path), owner, mark)
            groups = tuple(decode_body(body) for body in opened.found.bodies)
        except StorageError as error:
            return JournalReport(refusal=str(error))
        size = name_of(path).stat().st_size if opened.ring is not None else 0
        return JournalReport(size, groups, opened.found.damage)

    def identity(self) -> Identity:
        """Return the identity stored in the log. Raises ``Damaged``."""
        return decode_identity(self._transaction.get(IDENTITY_KEY))

    def identity_record(self) -> bytes | None:
        """Return the raw bytes of the identity record, or None if it is missing."""
        data = self._transaction.get(IDENTITY_KEY)
        return None if data is None else bytes(data)

    def membership(self) -> Membership:
        """Return the newest membership in LMDB or the journal. Raises ``Damaged``."""
        stored = decode_membership(self._transaction.get(MEMBERSHIP_KEY))
        later = [write.membership for write in self._overlay.writes if write.membership is not None]
        return max([stored, *later], key=lambda membership: membership.version)

    def position(self) -> Position:
        """Return how far the log in LMDB is written, chosen and compacted, ignoring the journal.

        The structure check has already verified this record.
        """
        return decode_position(self._transaction.get(POSITION_KEY))

    @property
    def chosen_through(self) -> Slot:
        """The end of the chosen prefix of the log, including journaled writes."""
        return max(self.position().chosen_through, self._overlay.chosen_through)

    def promise(self) -> Promised:
        """Return the latest promise in LMDB or the journal. Raises ``Damaged``."""
        stored = decode_promise(self._transaction.get(PROMISE_KEY))
        later = [write.promise for write in self._overlay.writes if write.promise is not None]
        return attrs.evolve(stored, ballot=later[-1]) if later else stored

    def last_slot(self) -> Slot | None:
        """Return the highest slot that has a record, or None if the log is empty."""
        cursor = self._transaction.cursor(self._slots)
        last = slot_of_key(cursor.key()) if cursor.last() else Slot(0)
        return max(last, self._overlay.last_slot) or None

    def genesis(self) -> bytes:
        """Return the fingerprint of the log's first batch (the genesis); ``b""`` if it is compacted or unreadable."""
        if not self.position().compacted_through:
            for expected, (slot, record) in enumerate(self.slots(1, self.chosen_through + 1), 1):
                if slot != expected or isinstance(record, Damaged):
                    break  # the missing slot may have held the first batch
                if genesis := genesis_of(record.value):
                    return genesis
        return b""

    def slots(self, first: int, below: int) -> Iterator[tuple[Slot, AcceptedSlot | Damaged]]:
        """Yield each slot of ``first <= slot < below`` in order, with its record or a ``Damaged`` error."""
        journaled = {slot: record for slot, record in self._overlay.records.items() if first <= slot < below}
        stored = ((slot, record) for slot, record in self._stored_slots(first, below) if slot not in journaled)
        return heapq.merge(stored, sorted(journaled.items()), key=itemgetter(0))

    def _stored_slots(self, first: int, below: int) -> Iterator[tuple[Slot, AcceptedSlot | Damaged]]:
        """Yield each slot of ``first <= slot < below`` that LMDB has, with its record or a ``Damaged`` error."""
        cursor = self._transaction.cursor(self._slots)
        for slot, data in slots_from(cursor, first):
            if slot >= below:
                return
            try:
                yield slot, decode_slot(slot, data)
            except Damaged as error:
                yield slot, error

    def scan(self) -> LogScan:
        """Verify the checksum of every record in LMDB above the compaction point."""
        scan = LogScan(self.position(), self.file_bytes, VerifiedSlots())
        scan.run(self._transaction.cursor(self._slots))
        return scan


@contextlib.contextmanager
def open_pinned_log(path: Path) -> Iterator[PinnedLog]:
    """Check the structure of the log in the directory ``path``, and yield a consistent read-only view.

    Raises ``StorageError`` if the log is missing or unreadable, and ``Damaged`` if it is corrupt.
    """
    with contextlib.ExitStack() as stack:
        yield _pin_consistently(path, stack)


def _pin_consistently(path: Path, stack: contextlib.ExitStack) -> PinnedLog:
    for _try in range(_TRIES):
        with contextlib.ExitStack() as attempt:
            log = PinnedLog(attempt.enter_context(pinned(path, LOG_LAYOUT, next_step=UNUSABLE_LOG_ADVICE)), path)
            if log.is_sure:
                stack.push(attempt.pop_all())
                return log
    raise StorageError(f"{name_of(path)} changes too fast to be read consistently; try again, or stop the node first.")
