"""Replays a backup and its log archive, and reports every command's reply and writes.

``upgrade_rehearsal`` calls ``trace_replay`` for the new code, and runs this module as a program for the old code.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final, TypeVar, cast

import msgspec

from replog.apply.execution.state_access import StagedState
from replog.apply.loader import load_state_machine
from replog.apply.offline_replay import Diverged, Replay
from replog.errors import ReplogError, error_text
from replog.paxos.ballot import BEFORE_LOG, Slot
from replog.state_machine import Command, Migration, State, StateMachine
from replog.storage.state.backup_file import Progress
from replog.storage.state.interface import StateStore

from .replay_source import ReplaySource, stored_source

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
    version: int = 1
    """The state machine version that was in force."""
    timers: list[tuple[bytes, tuple[int, bytes] | None]] = []
    """The name of each timer that it set, with its time and payload, or with None if it cancelled the timer."""


class SlotTrace(msgspec.Struct, array_like=True, frozen=True):
    """The commands of one slot, and the state digest after it in hex.

    Attributes:
        compared_through: The last slot at which the digest matched the replicas'; 0 if none was compared.
        diverged_at: The slot after which the state contradicts the replicas' digest, or 0.
    """

    slot: Slot
    digest: str
    commands: list[CommandTrace]
    compared_through: Slot
    diverged_at: Slot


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
        staged = cast(StagedState, state)
        version = staged.versions.machine
        try:
            reply = method(state, argument)
        except BaseException as error:
            self.commands.append(CommandTrace(offset, payload, is_step, error_text(error), True, [], version=version))
            raise
        if type(reply) is bytes or (is_step and reply is None):
            result = cast(bytes | None, reply)
            writes = list(staged.staged.items())
            timers = [
                (name, None if one is None else (one.at_ms, one.payload)) for name, one in staged.timer_writes.items()
            ]
            self.commands.append(
                CommandTrace(offset, payload, is_step, result, False, writes, staged.is_rejected, version, timers)
            )
        else:
            text = f"TypeError: it returned {type(reply).__name__}, not bytes".encode()
            self.commands.append(CommandTrace(offset, payload, is_step, text, True, [], version=version))
        return reply


def trace_replay(
    source: ReplaySource, store: StateStore, machine: StateMachine, progress: Progress
) -> Iterator[SlotTrace]:
    """Apply the slots of ``source`` to its state ``store``, and yield what each did. Flush the state after the last.

    The caller must stop at a slot that has diverged.
    """
    traced = _TracedMachine(machine)
    replay = source.begin(cast(StateMachine, traced), store)
    for slot, value in source.slots(progress):
        yield _trace_slot(replay, traced, slot, value)
    replay.finish()


def _trace_slot(replay: Replay, traced: _TracedMachine, slot: Slot, value: bytes) -> SlotTrace:
    diverged_at = BEFORE_LOG
    try:
        replay.apply(slot, value)
    except Diverged as error:
        diverged_at = error.slot
    commands, traced.commands = traced.commands, []
    return SlotTrace(slot, replay.applier.digest.hex(), commands, replay.compared_through, diverged_at)


def _main(descriptor: str, backup: str, archive: str, state_machine: str, path: str) -> None:
    """Write each ``SlotTrace`` to the inherited file ``descriptor``. Modules are searched in ``path`` first."""
    sys.path[:] = [*([os.path.abspath(path)] if path else []), *sys.path, os.getcwd()]
    try:
        with open(int(descriptor), "wb") as pipe:

            def send(data: bytes) -> None:
                pipe.write(len(data).to_bytes(LENGTH_BYTES, "big") + data)
                pipe.flush()

            def show_progress(_done: int, _all: int) -> None:
                send(b"")

            machine = load_state_machine(state_machine)
            source = stored_source(Path(backup), Path(archive))
            with source.temporary_state(show_progress) as store:
                for trace in trace_replay(source, store, machine, show_progress):
                    send(msgspec.msgpack.encode(trace))
    except ReplogError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    _main(*sys.argv[1:])
