"""The versions of the application's code that a simulation deploys."""

from __future__ import annotations

import zlib
from collections.abc import Callable, Mapping
from functools import partial

import attrs

from replog.apply.machine_hooks import hooks_of
from replog.apply.submission_format import CommandTable
from replog.paxos.ballot import Slot
from replog.state_machine import Command, State, StateMachine

from .workload import RegisterWorkload, Workload

Behaviour = Callable[[], StateMachine]
"""Creates a state machine. All machines that one such function creates must compute the same results."""

CHANGED_ONE_IN = 6
"""The share of commands whose result a behaviour change of the built-in machine affects."""


@attrs.frozen
class Code:
    """What a simulated process runs.

    Attributes:
        fingerprint: If empty, the process does not take part in safe deploys.
        behaviour: Creates the state machine.
        by_slot: Other behaviours for single slots, as in code that branches on ``command.slot``.
        common_commands: If the simulation adds a command to a service, the commands that the earlier code has too.
    """

    fingerprint: str
    behaviour: Behaviour
    by_slot: Mapping[Slot, Behaviour] = attrs.field(factory=dict)
    common_commands: frozenset[str] | None = None


def all_commands(table: CommandTable | None) -> frozenset[str]:
    """Return the commands that ``table`` has at any version."""
    return frozenset(name for _, names in table or () for name in names)


def releases(workload: Workload, deployed: Behaviour | None, *, may_change_behaviour: bool) -> list[Code]:
    """Return the code that a cluster starts with, followed by the code that may be deployed.

    A service for replog's own tests can name its code from before a command was added, in ``replog_sim_earlier_code``.

    Args:
        deployed: The user's new state machine. Without one, the simulator makes up the changes.
        may_change_behaviour: Whether a made-up change may alter results. Only the built-in machine tolerates that.
    """
    behaviour = workload.machine
    first = Code("old", behaviour)
    if deployed is not None:
        return [first, Code("new", deployed)]
    if (earlier := getattr(behaviour(), "replog_sim_earlier_code", None)) is not None:
        common = all_commands(hooks_of(earlier()).commands)
        named = {"old": earlier, "added": behaviour, "harmless": behaviour}
        return [Code(name, one, common_commands=common) for name, one in named.items()]
    codes = [first, Code("harmless", behaviour)]
    if may_change_behaviour and isinstance(workload, RegisterWorkload):
        codes.append(Code("reply", partial(_changed, behaviour, _change_reply)))
        codes.append(Code("write", partial(_changed, behaviour, _change_write)))
    return codes


def environments(workload: Workload) -> list[Code]:
    """Return what a state machine that is not deterministic does in three environments, under one fingerprint."""
    codes = releases(workload, None, may_change_behaviour=True)
    behaviours = dict.fromkeys(code.behaviour for code in codes)
    return [Code(codes[0].fingerprint, behaviour) for behaviour in behaviours]


def _changed(behaviour: Behaviour, change: Callable[[State, Command, bytes], bytes]) -> StateMachine:
    """Return a state machine that passes some of its results through ``change``."""
    machine = behaviour()
    apply = machine.apply

    def apply_changed(state: State, command: Command) -> bytes:
        reply = apply(state, command)
        return reply if zlib.crc32(command.payload) % CHANGED_ONE_IN else change(state, command, reply)

    machine.apply = apply_changed  # type: ignore[method-assign]
    return machine


def _change_reply(_state: State, _command: Command, reply: bytes) -> bytes:
    return reply + b" (changed)"


def _change_write(state: State, command: Command, reply: bytes) -> bytes:
    state.put(b"count/changed", command.payload[:64])
    return reply
