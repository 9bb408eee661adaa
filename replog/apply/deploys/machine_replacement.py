"""Refuses to start a node whose state machine would consume the pending timers of the one that it replaces.

A timer fires once and has no caller who could retry it. A node with the wrong class therefore loses data without any
client. Another class is no fault in itself: it may be renamed, wrap the old one, or replace it on purpose. So the check
looks at what the new class does with the timers. ``Service.check_state`` compares one service with another.

Between two plain state machines, a timer that uses no state proves nothing. The node refuses the new class only if its
``apply`` differs and rejects every timer. An exception counts as a rejection. So does the reply that the class gives to
an invalid command, unless the class was renamed within its module.
"""

from __future__ import annotations

import inspect
import sys
import zlib
from contextlib import closing, suppress
from contextvars import Context
from typing import Final, NamedTuple

import msgspec

from replog.apply.execution.state_access import StagedState
from replog.apply.machine_hooks import hooks_of
from replog.apply.machine_wrapper import MachineWrapper
from replog.apply.metadata import read_meta
from replog.apply.timers.timer_table import Timer, TimerTable, scan_timers
from replog.errors import SchemaChanged
from replog.paxos.ballot import Slot
from replog.process.logger import Logger
from replog.state_machine import Command, StateMachine
from replog.storage.state.interface import StateStore

from .versions import COMMAND_LISTS, read_versions

_LAST_MACHINE_KEY: Final = b"last machine"
"""The key of the record that names the class that last ran on the state. It is not part of the digest."""
_METHOD_BYTES_MAX: Final = 240
"""A service shortens a timer's name after this many bytes."""
_INVALID_PAYLOAD: Final = b"\xc1"
"""This is neither MessagePack nor UTF-8."""

log = Logger(__name__)


class _Machine(NamedTuple):
    is_service: bool
    name: str
    apply_checksum: int = 0
    """A checksum of the bytecode of ``apply``, which stays the same when the class is renamed."""


class _WatchedState(StagedState):
    """A state that notes whether it was used. Its writes are never committed."""

    is_used = False

    def __getattribute__(self, name: str) -> object:
        if name != "is_used":
            self.is_used = True
        return super().__getattribute__(name)


def check_replacement(machine: StateMachine, store: StateStore, *, is_described: bool) -> None:
    """Raise ``SchemaChanged`` if another class has set timers that ``machine`` cannot run. Otherwise record its name.

    Args:
        is_described: Whether the state has a description, which every service stores.
    """
    while isinstance(machine, MachineWrapper):
        machine = machine.machine
    code = getattr(inspect.unwrap(machine.apply), "__code__", None)
    checksum = zlib.crc32(repr(code and (code.co_code, code.co_names)).encode())
    own = _Machine(hooks_of(machine).is_service, f"{type(machine).__module__}:{type(machine).__qualname__}", checksum)
    if (stored := store.get_record(_LAST_MACHINE_KEY)) is not None:
        last = msgspec.msgpack.decode(stored, type=_Machine)
    else:  # Release 0.5 stored no name. A plain state machine keeps a service's description, but not its commands.
        versions = read_versions(store)
        is_listed = versions.commands is not None or versions.cluster < COMMAND_LISTS
        was_service = is_described and (own.is_service or is_listed)
        last = own if was_service == own.is_service else _Machine(was_service, "another state machine")
    is_same = last.is_service == own.is_service and last.name == own.name
    if not is_same and _loses_timers(machine, store, last, own):
        raise SchemaChanged(
            f"this state belongs to {last.name}, whose pending timers {own.name} cannot run. Nothing was changed. "
            "Start the node with the class that the cluster ran, or use another data directory. To replace that class "
            "on purpose, first let its timers fire, or cancel them with `replog timer cancel`."
        )
    if (record := msgspec.msgpack.encode(own)) != stored:
        store.put_record(_LAST_MACHINE_KEY, record)


def _loses_timers(machine: StateMachine, store: StateStore, last: _Machine, own: _Machine) -> bool:
    timers = scan_timers(store, b"")
    if own.is_service:
        return not last.is_service and not all(map(_is_of_service, timers))
    has_timers = False
    for timer in filter(_is_of_service, timers) if last.is_service else timers:
        is_state_used, is_service_called, reply = _try_timer(machine, store, timer.payload, timer.at_ms)
        if is_service_called if last.is_service else is_state_used:
            return False
        is_answered = reply is not None and not last.is_service
        if is_answered and (
            not reply
            or _is_renamed(last, type(machine))
            or reply != _try_timer(machine, store, _INVALID_PAYLOAD, timer.at_ms)[2]
        ):
            log.warning("machine_replaced", previous=last.name, machine=own.name)
            return False
        has_timers = True
    if has_timers and not last.is_service and last.apply_checksum == own.apply_checksum:
        log.warning("machine_replaced", previous=last.name, machine=own.name)  # it is renamed, or shares a base class
        return False
    return has_timers


def _is_renamed(last: _Machine, cls: type) -> bool:
    """Return whether the last class was in the module of ``cls``, where its name is now gone or an alias of ``cls``."""
    module, _, name = last.name.partition(":")
    return module == cls.__module__ and getattr(sys.modules.get(module), name.partition(".")[0], cls) is cls


def _is_of_service(timer: Timer) -> bool:
    """Return whether a timer's payload calls a method, with which its name begins."""
    with suppress(msgspec.DecodeError, RecursionError):
        call = msgspec.msgpack.decode(timer.payload, type=list[msgspec.Raw])
        return len(call) > 1 and timer.name.startswith(msgspec.msgpack.encode((call[0], None))[:-1][:_METHOD_BYTES_MAX])
    return False


def _try_timer(machine: StateMachine, store: StateStore, payload: bytes, at_ms: int) -> tuple[bool, bool, bytes | None]:
    """Run a timer without effect. Return whether it used the state, whether it called a service, and a reply."""
    meta = read_meta(store)
    with closing(_WatchedState(store, TimerTable(store))) as state:
        slot, time_ms = Slot(meta.applied_through + 1), max(meta.log_time_ms, at_ms)
        command = Command(payload, slot, 0, 0, time_ms, state.versions.machine)
        state.begin()
        state.is_used, reply = False, None
        with suppress(Exception):  # a timer may fail under the right class too
            reply = Context().run(machine.apply, state, command) or b""
        return state.is_used, bool(state.method), reply
