"""Records, during a replay, what each command changed: every key with its value before and after.

``replog history`` prints the records of one key. ``replog bisect`` records all keys, and uses the records as an undo
and redo log. They are kept in a temporary file, because a long log has more of them than fit in memory.
"""

import tempfile
from array import array
from bisect import bisect_right
from collections.abc import Iterator
from contextlib import contextmanager
from typing import IO, Final, Literal

import attrs
import msgspec

from replog.apply.deploys.logged_code import read_logged_code
from replog.apply.deploys.versions import Versions, describe_range
from replog.apply.execution.command_loop import Writes
from replog.apply.offline_replay import Diverged, Replay
from replog.errors import Refused, UnsupportedVersion
from replog.paxos.ballot import Slot
from replog.state_machine import Command, StateMachine, version_range
from replog.storage.state.backup_file import Progress
from replog.storage.state.interface import StateStore

from .replay_source import ReplaySource

type Kind = Literal["call", "timer", "migration", "repair", "activation"]
_KINDS: Final[dict[tuple[bool, bool], Kind]] = {
    (True, False): "call",
    (False, False): "timer",
    (True, True): "repair",
    (False, True): "migration",
}
"""A command's kind, by whether it has a session and whether it ran another function than ``apply``."""


class Step(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """One command that wrote, or one change of the versions in force (an activation).

    Attributes:
        changes: Each written key with its value before and after. None means that the key does not exist.
        versions_before, versions_after: The versions in force, if the step is an activation.
    """

    kind: Kind
    command: Command
    changes: list[tuple[bytes, bytes | None, bytes | None]]
    versions_before: Versions | None = None
    versions_after: Versions | None = None


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Step).decode


class WriteJournal:
    """The steps of a replay, in order. Only 16 bytes for each stay in memory."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._ends = array("Q", [0])
        self._slots = array("Q")

    def __len__(self) -> int:
        return len(self._slots)

    def __getitem__(self, number: int) -> Step:
        self._file.seek(self._ends[number])
        return _decode(self._file.read(self._ends[number + 1] - self._ends[number]))

    def append(self, step: Step) -> None:
        """Add a step. All steps must be added before any is read."""
        self._ends.append(self._ends[-1] + self._file.write(_encode(step)))
        self._slots.append(step.command.slot)

    def count_through(self, slot: Slot) -> int:
        """Return the number of steps up to and including ``slot``."""
        return bisect_right(self._slots, slot)


@attrs.frozen(kw_only=True)
class Span:
    """The part of the log that a replay has verified.

    Attributes:
        began_after, began_ms: The slot and the log time of the first state.
        verified_through: The last slot after which the replayed state is known to be the replicas'.
        last_slot: The last slot that was replayed.
        gap: Why the replay could not reach the end of the log; empty if it could.
        warnings: What else is wrong with the archive.
    """

    began_after: Slot
    began_ms: int
    verified_through: Slot
    last_slot: Slot
    gap: str
    warnings: tuple[str, ...] = ()


class _Recorder:
    """Appends the writes of a replay to a journal: those of ``key``, or else all, with the changes of versions."""

    def __init__(self, replay: Replay, store: StateStore, journal: WriteJournal, key: bytes | None) -> None:
        self._applier = replay.applier
        self._store = store
        self._journal = journal
        self._key = key
        self._versions = replay.applier.applied_versions
        replay.applier.observe_writes(self._on_writes)

    def _on_writes(self, command: Command, writes: Writes, is_other_function: bool) -> None:
        if self._key is None:
            self.follow_versions(command.slot)
        elif self._key in writes:
            writes = {self._key: writes[self._key]}
        else:
            return
        changes = [(key, self._store.get(key), value) for key, value in writes.items()]
        self._journal.append(Step(_KINDS[bool(command.session), is_other_function], command, changes))

    def follow_versions(self, slot: Slot) -> None:
        before = self._versions
        after = self._applier.applied_versions
        if after is not before and self._key is None:
            command = Command(b"", slot, 0, 0, self._applier.log_time_ms, after.machine)
            self._journal.append(Step("activation", command, [], before, after))
            self._versions = after


@contextmanager
def journaled_replay(
    source: ReplaySource,
    store: StateStore,
    machine: StateMachine,
    progress: Progress,
    *,
    key: bytes | None = None,
    through: Slot | None = None,
) -> Iterator[tuple[WriteJournal, Span]]:
    """Replay ``source`` on its state ``store``, and yield the journal. Only its steps within the span can be trusted.

    Args:
        key: Record only the writes of this key.
        through: Stop once this slot is verified.

    Raises:
        Refused: The replay contradicts a digest. Or it has slots from before cluster version 17, and no digest shows
            that ``machine`` is the code that ran them.
    """
    with tempfile.TemporaryFile(prefix="replog-journal-") as file:
        journal = WriteJournal(file)
        replay = None
        try:
            replay = source.begin(machine, store)
            recorder = _Recorder(replay, store, journal, key)
            began_ms = replay.applier.log_time_ms
            for slot, value in source.slots(progress):
                replay.apply(slot, value)
                recorder.follow_versions(slot)
                if through is not None and replay.compared_through >= through:
                    break
        except Diverged as error:
            assert replay is not None
            if replay.verified_through >= error.slot:  # the state machine has run none of these slots
                raise
            first = max(replay.began_after, replay.compared_through) + 1
            refusal = Refused(
                f"{_name(machine)} computes another state than the cluster did, in slots {first:,} to {error.slot:,}, "
                "so its history would be wrong. Name the code that the cluster ran then, without later corrections. If "
                "the behaviour changed meanwhile without a new version, use a backup from after that change."
            )
            for doubt in source.doubts_between(first - 1, error.slot):
                refusal.add_note(doubt)
            raise refusal from None
        except UnsupportedVersion:
            if read_logged_code(store) is not None:  # the error names the class or the release that is missing
                raise
            reached = replay.applier.applied_through if replay else source.began_after
            raise Refused(
                f"the log needs another version after slot {reached:,} than this replog or {_name(machine)} has "
                f"({describe_range(*version_range(machine))}). Name code that has every version since the backup, or "
                "use a newer backup."
            ) from None
        replay.finish()
        last = replay.applier.applied_through
        verified = replay.verified_through
        if verified == source.began_after < last:
            raise Refused(
                f"the archive records no digest after slot {verified:,}, so nothing shows that this is the code that "
                "the cluster ran. Add --endpoints to continue with the cluster's log, or use a longer archive."
            )
        yield (
            journal,
            Span(
                began_after=source.began_after,
                began_ms=began_ms,
                verified_through=verified,
                last_slot=last,
                gap=source.gap,
                warnings=source.warnings,
            ),
        )


def _name(machine: StateMachine) -> str:
    return f"{type(machine).__module__}:{type(machine).__qualname__}"
