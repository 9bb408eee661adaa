"""Puts the commands, timers and migration steps that only this node runs under the time limit (``running_call``)."""

from collections.abc import Callable
from contextvars import Context
from typing import Final

from xxhash import xxh3_64_intdigest

from replog.apply.machine_hooks import MachineHooks
from replog.state_machine import Command

from .running_call import COMMAND, CallRefused, RunningCall
from .state_access import StagedState

type Apply = Callable[[StagedState, Command], bytes]

_RECORDED_REPEAT: Final = 3
"""The kind of a call that only reads the result of its idempotency key."""


def limited(apply: Apply, call: RunningCall, hooks: MachineHooks, kind: int = COMMAND) -> Apply:
    """Return an ``apply`` that runs each command as a limited call, and in an empty ``contextvars`` context.

    A variable that the command sets, as any ``Decimal`` does, then needs no cleanup. ``Context.run`` needs less C stack
    once CPython has specialized it, which is another reason why a batch that every replica runs cannot use this.
    """

    def run(state: StagedState, command: Command) -> bytes:
        try:
            return Context().run(call.run, kind, command.payload, command.session, apply, state, command)
        except CallRefused:
            if not hooks.has_recorded_result(state, command):
                raise
        return Context().run(call.run, _RECORDED_REPEAT, command.payload, command.session, apply, state, command)

    return run


def kind_without_client(state: StagedState, is_timer: bool) -> int:
    """Return what tells a timer, or a migration step, from the others with the same payload."""
    if is_timer:
        assert state.timers is not None
        return xxh3_64_intdigest(state.timers.firing_name)
    versions = state.versions
    assert versions.migration is not None
    stage = versions.newest_machine, versions.activation_phase == "aborting", versions.migration.cursor
    return xxh3_64_intdigest(repr(stage).encode())
