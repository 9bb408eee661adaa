"""Replays a backup and its log archive in a temporary directory, and reports every command's reply and writes.

``upgrade_rehearsal`` calls ``trace_replay`` for the new code, and runs this module as a program for the old code.
"""

from __future__ import annotations

import os
import sys
import tempfile
from collections.abc import Callable, Generator
from contextlib import closing
from pathlib import Path
from typing import Any, Final, TypeVar, cast

import msgspec

from replog.apply.applier import Applier
from replog.apply.execution.state_access import StagedState
from replog.apply.loader import load_state_machine
from replog.apply.offline_replay import defer_interrupts, flush_if_large
from replog.errors import ReplogError, error_text
from replog.paxos.ballot import BEFORE_LOG, Slot
from replog.state_machine import Command, Migration, State, StateMachine
from replog.storage.state.backup_file import BackupFile, Progress
from replog.storage.state.lmdb_store import LmdbStateStore

from .restore import archived_slots, load_into, segments_after, session_options

LENGTH_BYTES: Final = 8
"""The size of the length that precedes each encoded ``SlotTrace`` in the program's output.

A length of 0 is a heartbeat, which shows progress while the backup loads.
"""

_T = TypeVar("_T")


class CommandTrace(msgspec.Struct, array_like=True, frozen=True):
    """What one command or migration step did. If it failed, ``reply`` is the error text and ``writes`` is empty."""

    offset: int | None
    payload: bytes
    is_migration_step: bool
    reply: bytes | None
    has_failed: bool
    writes: list[tuple[bytes, bytes | None]]
    is_rejected: bool = False
    """Whether ``reply`` is a rejection, which replicas compare as they do a failure."""


class SlotTrace(msgspec.Struct, array_like=True, frozen=True):
    """The commands of one slot, and the state digest after it in hex.

    Attributes:
        certified_through: The last slot for which the log so far has a certificate, that is, the replicas' digest.
        is_refuted: Whether the replayed state contradicts that certificate.
    """

    slot: Slot
    digest: str
    commands: list[CommandTrace]
    certified_through: Slot
    is_refuted: bool


class _TracedMachine:
    """Passes every call to a state machine, and records the results of commands and migration steps."""

    def __init__(self, machine: StateMachine) -> None:
        self._machine = machine
        self.commands: list[CommandTrace] = []

    @property  # type: ignore[misc]
    def __class__(self) -> type[StateMachine]:  # type: ignore[override]
        """The wrapped state machine's class, so that error messages name it and not this wrapper."""
        return type(self._machine)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._machine, name)

    def apply(self, state: State, command: Command) -> bytes:
        if self.commands and self.commands[-1].offset == command.offset:
            self.commands.pop()  # the applier retries a command after a MemoryError or RecursionError
        return self._trace(self._machine.apply, state, command, command.offset, command.payload)

    def migrate_step(self, state: State, migration: Migration) -> bytes | None:
        return self._trace(self._machine.migrate_step, state, migration, None, migration.cursor)

    def _trace(
        self, method: Callable[[State, Any], _T], state: State, argument: object, offset: int | None, payload: bytes
    ) -> _T:
        is_step = offset is None
        try:
            reply = method(state, argument)
        except BaseException as error:
            self.commands.append(CommandTrace(offset, payload, is_step, error_text(error), True, []))
            raise
        if type(reply) is bytes or (is_step and reply is None):
            staged, result = cast(StagedState, state), cast(bytes | None, reply)
            writes = list(staged.staged.items())
            self.commands.append(CommandTrace(offset, payload, is_step, result, False, writes, staged.is_rejected))
        else:
            text = f"TypeError: it returned {type(reply).__name__}, not bytes".encode()
            self.commands.append(CommandTrace(offset, payload, is_step, text, True, []))
        return reply


def trace_replay(
    backup: Path, archive: Path, machine: StateMachine, progress: Progress = lambda _done, _all: None
) -> Generator[SlotTrace, None, None]:
    """Apply the archived slots after the backup one by one, and yield what each did. Close the generator when done."""
    with (
        BackupFile(backup) as opened,
        tempfile.TemporaryDirectory(prefix="replog-rehearse-") as folder,
        closing(LmdbStateStore.open(Path(folder) / "state")) as store,
    ):
        load_into(store, opened, Path(folder), progress)
        traced = _TracedMachine(machine)
        applier = Applier(cast(StateMachine, traced), store, session_options(opened.facts.terms))
        for slot, value in archived_slots(segments_after(archive, opened.facts), opened.facts, progress):
            with defer_interrupts():
                applier.apply(slot, value)
            commands, traced.commands = traced.commands, []
            certified_through = applier.code_state.certified_slot if applier.code_state else BEFORE_LOG
            yield SlotTrace(slot, applier.digest.hex(), commands, certified_through, applier.is_refuted)
            flush_if_large(applier)


def _main(descriptor: str, backup: str, archive: str, state_machine: str, path: str) -> None:
    """Write each ``SlotTrace`` to the inherited file ``descriptor``. Modules are searched in ``path`` first."""
    sys.path[:] = [*([os.path.abspath(path)] if path else []), *sys.path, os.getcwd()]
    try:
        with open(int(descriptor), "wb") as pipe:

            def send(data: bytes) -> None:
                pipe.write(len(data).to_bytes(LENGTH_BYTES, "big") + data)
                pipe.flush()

            machine = load_state_machine(state_machine)
            for trace in trace_replay(Path(backup), Path(archive), machine, lambda _done, _all: send(b"")):
                send(msgspec.msgpack.encode(trace))
    except ReplogError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    _main(*sys.argv[1:])
