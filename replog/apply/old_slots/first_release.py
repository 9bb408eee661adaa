"""Replays the slots that the first release (log format 3) wrote, and switches replicas to today's digest.

Migration leaves slot values as they are, and the nodes of a cluster may have stopped at different slots. So the log
decides where the old rules end. A state is in one of three phases, stored in its ``FIRST_RELEASE_KEY`` record:

    phase       entered by                                      old submissions   digest
    (none)      formatting                                      start REPLAYING   chained as usual
    REPLAYING   migration, or the first old submission          run               none, so nothing is compared
    SWITCHED    the first switch entry                          skipped           chained from a hash of all rows

A leader in REPLAYING proposes the switch entry after it has applied every slot that was chosen before its election.
The first release acknowledged a command only after all earlier slots were chosen. Every acknowledged old command
therefore precedes the switch entry. An old value that a later leader adopts after it was never acknowledged.

The hash of all rows makes the first comparison cover the data from before the migration too.

The first release did not log ``[sessions]``, so a replay uses the node's configuration. An empty replica uses the
defaults until the first old command, because requests to open a session look alike in both releases. With other
settings, its result can differ if a session expired or was evicted before the cluster's first command. The first
comparison after the switch entry then finds that replica's rows wrong.
"""

from collections.abc import Iterator
from typing import ClassVar, Final, overload

import msgspec
import xxhash

from replog.apply.digest import RunningDigest
from replog.apply.execution.command_loop import COMMAND_FRAMES, CommandLoop, SlotRun
from replog.apply.execution.fixed_stack import depth, get_limit, set_limit
from replog.apply.execution.state_access import StagedState
from replog.apply.execution.time_slice import TimeSlice
from replog.apply.limits import FAILURE_BYTES_MAX
from replog.apply.outcomes import Replies
from replog.apply.sessions.session_table import Session, SessionOptions, SessionTable
from replog.apply.submission_format import CloseSession, Commands, SessionSettings
from replog.errors import StorageError, error_text
from replog.paxos.ballot import Slot
from replog.state_machine import KEY_BYTES_MAX, Command, StateMachine
from replog.storage.state.interface import FIRST_RELEASE_KEY, REPLAYING, SWITCHED, StateStore

from .first_release_submissions import decode_first_release

SWITCH_KEY: Final = b"replog migration"
"""The key that makes a ``SessionSettings`` submission the switch entry. Only a leader can propose settings."""
_OLD_COMMAND_FRAMES: Final = COMMAND_FRAMES - 1
"""The stack of a replayed command. It decides which ones fail with ``RecursionError``, so it must never change."""


class _OldCommand(Command, frozen=True, gc=False):
    is_from_first_release: ClassVar[bool] = True


class _OldState(StagedState):
    """The state API for replaying first-release commands: writes have no limits, and an invalid key reads as absent."""

    __slots__ = ()

    @overload
    def get(self, key: bytes) -> bytes | None: ...

    @overload
    def get(self, key: bytes, default: bytes) -> bytes: ...

    def get(self, key: bytes, default: bytes | None = None) -> bytes | None:
        value = super().get(key) if 0 < len(key) <= KEY_BYTES_MAX else None
        return default if value is None else value

    def put(self, key: bytes, value: bytes) -> None:
        if type(key) is not bytes or not 0 < len(key) <= KEY_BYTES_MAX:
            self._refuse_key("put", key)
        self._write(key, bytes(memoryview(value)))

    def delete(self, key: bytes) -> None:
        if 0 < len(key) <= KEY_BYTES_MAX:
            super().delete(key)


class FirstReleaseReplay:
    """Applies log entries that replog's first release wrote, by that release's rules for sessions and commands.

    Args:
        options: The node's ``[sessions]`` settings. The first release did not record them in the log.
        loop: Receives the counts of commands and unflushed bytes.
    """

    def __init__(
        self,
        machine: StateMachine,
        store: StateStore,
        sessions: SessionTable,
        options: SessionOptions,
        loop: CommandLoop,
        time_slice: TimeSlice,
    ) -> None:
        self._machine = machine
        self._store = store
        self._sessions = sessions
        self._options = options
        self._loop = loop
        self._time_slice = time_slice
        self._phase = store.get_record(FIRST_RELEASE_KEY)
        self._is_switch_due = False
        self.is_active = False
        """Whether the Applier must take the current slot's digest from ``end_slot``."""
        if self._phase == REPLAYING:
            self._use_old_rules()

    def _use_old_rules(self) -> None:
        self.is_active = True
        self._sessions.options = self._options
        self._sessions.evicts_unused_first = False

    def switch_entry(self) -> bytes:
        """Return the log entry after which all replicas use the current apply rules instead of the first release's.

        A leader proposes it, so that the replicas switch at the same slot. Returns empty bytes if no switch is needed.
        """
        if self._phase != REPLAYING:
            return b""
        return msgspec.msgpack.encode(msgspec.structs.replace(SessionSettings.of(self._options), key=SWITCH_KEY))

    def on_switch_entry(self) -> None:
        """Handle the log entry that ends the replay of entries from replog's first release, as of the end of this slot.

        Several leaders may propose that entry; only the first one counts.
        """
        if self._phase != SWITCHED:
            self._is_switch_due = self.is_active = True

    def decode(self, data: bytes) -> Commands | CloseSession | None:
        """Decode a submission of the first release. Return None if ``data`` is not one, or the replay has ended."""
        return None if self._phase == SWITCHED else decode_first_release(data)

    def apply(self, submission: Commands | CloseSession, run: SlotRun, time_ms: int) -> Iterator[bool]:
        """Apply a submission of the first release, numbering and deduplicating its commands as that release did.

        This generator yields True when the time slice has ended, and False when the next command needs a fresh
        interpreter context. No replies are kept: a client of that release cannot connect to ask again.
        """
        sessions = self._sessions
        if self._phase is None:  # an empty state that replays a migrated log from its first slot
            self._set_phase(REPLAYING)
            self._use_old_rules()
            sessions.expire(time_ms)
            sessions.evict_surplus()
        session = sessions.get(submission.session)
        if isinstance(submission, CloseSession):
            if session is not None:
                sessions.close(session.number)
            run.offset += 1
            return
        if session is None or submission.first_sequence > session.last_sequence + 1:
            return
        for payload in submission.payloads[session.last_sequence + 1 - submission.first_sequence :]:
            self._run(payload, session, run, time_ms)
            self._time_slice.left -= 1
            yield self._time_slice.should_yield()
        sessions.touch(session, run.slot, time_ms)

    def _run(self, payload: bytes, session: Session, run: SlotRun, time_ms: int) -> None:
        state = _OldState(self._store)
        state.begin()
        session.last_sequence += 1
        command = _OldCommand(payload, run.slot, run.offset, session.number, time_ms)
        callers_limit = get_limit()
        set_limit(depth() + _OLD_COMMAND_FRAMES)
        try:
            reply = self._machine.apply(state, command)
            if type(reply) is not bytes:
                raise TypeError(f"apply must return bytes, not {type(reply).__name__}")
        except MemoryError, StorageError:
            raise
        except BaseException as error:
            text = error_text(error, FAILURE_BYTES_MAX)
            failure = Replies(session.number, session.last_sequence, run.slot, run.offset, [text], [0])
            run.outcomes.append((session.key, failure, FAILURE_BYTES_MAX))
            self._loop.commands_failed += 1
        else:
            self._loop.snapshots.before_write(state.staged)
            if self._loop.observer is not None:
                self._loop.observer(command, state.staged, False)
            self._store.write(state.staged)
            self._loop.unflushed_bytes += sum(len(value) for value in state.staged.values() if value)
        set_limit(callers_limit)
        state.forget()
        state.end()
        if state.failure is not None:
            raise state.failure
        self._loop.commands_applied += 1
        run.offset += 1

    def end_slot(self, slot: Slot, digest: RunningDigest) -> Iterator[bool]:
        """Set the state digest after a slot: empty while first-release entries replay, then a hash of all rows.

        This generator yields when the time slice has ended, so the node answers heartbeats while it reads a large
        state.
        """
        if not self._is_switch_due:
            digest.restart(b"")
            return
        rows = xxhash.xxh3_128(b"%d" % slot)
        for key, value in self._store.scan(b"", None):
            rows.update(b"/%d/%d/%b" % (len(key), len(value), key))
            rows.update(value)
            self._time_slice.left -= 1
            if self._time_slice.should_yield():
                yield True
        digest.restart(rows.digest())
        self._set_phase(SWITCHED)
        self._is_switch_due = self.is_active = False
        self._sessions.evicts_unused_first = True

    def _set_phase(self, phase: bytes) -> None:
        self._phase = phase
        self._store.put_record(FIRST_RELEASE_KEY, phase)
