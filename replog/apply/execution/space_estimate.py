"""Run commands on trial, to estimate what they would do to the size of the state. Their writes are discarded.

A leader that is short of disk space uses this for admission control. The result only decides whether a submission is
proposed, so it need not be exact: each command sees the current state, without the writes of the commands before it.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from replog.apply.limits import SLOT_WRITES_BYTES_MAX
from replog.apply.timers.timer_table import TimerTable
from replog.state_machine import Command, StateMachine
from replog.storage.state.interface import StateStore

from .fixed_stack import call_with_moved_limit
from .state_access import StagedState


class SpaceEstimate(NamedTuple):
    """The effect of some commands on the state.

    Attributes:
        written_bytes: The size of the rows and timers that they store.
        growth_bytes: The same, minus the size of the rows that they replace or delete.
    """

    written_bytes: int = 0
    growth_bytes: int = 0


def estimate_space(
    machine: StateMachine, store: StateStore, timers: TimerTable, commands: Iterable[Command]
) -> SpaceEstimate:
    """Run ``commands`` on trial, up to the limit of one slot's writes. Raises ``StorageError``."""
    sizes: dict[bytes, int] = {}
    written_bytes = growth_bytes = 0
    for command in commands:
        state = StagedState(store, timers)
        state.begin()
        if call_with_moved_limit(_succeeds, machine, state, command):
            for key, value in state.staged.items():
                old_bytes = sizes[key] if key in sizes else _row_bytes(key, store.get(key))
                sizes[key] = new_bytes = _row_bytes(key, value)
                written_bytes, growth_bytes = written_bytes + new_bytes, growth_bytes + new_bytes - old_bytes
            timer_bytes = sum(len(name) + len(timer.payload) for name, timer in state.timer_writes.items() if timer)
            written_bytes, growth_bytes = written_bytes + timer_bytes, growth_bytes + timer_bytes
        state.forget()
        state.end()
        if state.failure is not None:
            raise state.failure
        if written_bytes >= SLOT_WRITES_BYTES_MAX:
            break
    return SpaceEstimate(written_bytes, growth_bytes)


def _succeeds(machine: StateMachine, state: StagedState, command: Command) -> bool:
    try:
        machine.apply(state, command)
    except BaseException:  # a failed command writes nothing
        return False
    return True


def _row_bytes(key: bytes, value: bytes | None) -> int:
    return 0 if value is None else len(key) + len(value)
