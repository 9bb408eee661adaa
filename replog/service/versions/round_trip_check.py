"""Applies the rules of ``tables.down_check`` to a whole call: its arguments, its timers and its caught refusals.

At cluster version 12, no write is checked when it is made. The command fails at its end instead, if it has stored a
converted row and one of the rows that it has replaced, read or got does not survive.
"""

from collections.abc import Iterator
from functools import partial
from typing import Any

from replog.apply.deploys.versions import CHECKED_DOWN_WRITES, ROUND_TRIP_CHECKS
from replog.service.calls.methods import Method, decode_request
from replog.service.context import Frame
from replog.service.tables.down_check import check_sources, reads_back, refuse, round_trip, unstorable
from replog.service.tables.table import Table
from replog.service.values.codec_rules import NEEDS_VERSION_12
from replog.service.values.value_codecs import pack, unpack

from .converted_methods import ConvertedMethod


def check_timer_arguments(frame: Frame, method: Method, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
    """Raise ``TypeError`` if a timer for ``method`` would store a row through ``down``, and lose a value."""
    form = next(iter(frame.layout.methods[method.name].forms_at(frame.version)), None)
    if not isinstance(form, ConvertedMethod) or not form.argument_tables:
        return
    newest = frame.layout.methods[method.name]
    for name, value in form.converting._bind(args, kwargs).items():
        shape = form.converting.parameters[name]
        read = partial(shape.structure, unpack(pack(shape.unstructure(value))))
        if not reads_back(newest.parameters[name], value, read):
            refuse(frame, f"a timer for {method.name}", unstorable(frame, f"its argument {name}"))
    check_sources(frame)


def check_round_trips(frame: Frame, method: Method, request: bytes) -> None:
    """Raise ``TypeError`` if the command that has just run may have stored a value that ``down`` did not restore.

    Also raise it for a timer that has caught the exception of a conversion. See ``postponed_timers``.
    """
    if frame.state.versions.cluster < ROUND_TRIP_CHECKS:
        return
    if frame.is_timer and frame.failed_conversion:
        raise TypeError(frame.failed_conversion)
    if frame.state.versions.cluster >= CHECKED_DOWN_WRITES:
        if frame.refused_write:
            raise TypeError(frame.refused_write)
        return
    has_stored = any(_written_rows(frame)) or _has_set_converted_timer(frame)
    if has_stored and (what := lost_value(frame, method, request)):
        raise _refusal(frame, method, what)


def lost_value(frame: Frame, method: Method, request: bytes) -> str:
    """Name the first row or argument of the running command that does not survive the round trip, or return ""."""
    written = _written_rows(frame)
    for table, stored_key, data in [*written, *(frame.upgraded_rows or ())]:
        # No command can have used a row that ``up`` refuses. Overwriting it is how an application repairs it.
        if data is not None and round_trip(table, data, frame.version) == "changed":
            return f"{table.name}[{table._key_of(stored_key)!r:.100}]"
    return lossy_argument(method, request, frame.version)


def lossy_argument(method: Method, request: bytes, version: int) -> str:
    """Name the first argument of a call that does not survive the round trip while ``version`` is active, or ""."""
    if isinstance(method, ConvertedMethod) and method.until > version:
        arguments = decode_request(request).arguments
        arguments.pop(NEEDS_VERSION_12, None)
        for name, plain in arguments.items():
            old = method.parameters[name]
            converting = method.converting.parameters[name]
            after_round_trip = pack(converting.unstructure(converting.structure(plain)))
            unconverted = pack(old.unstructure(old.structure(plain)))
            if after_round_trip != unconverted:
                return f"its argument {name}"
    return ""


def _written_rows(frame: Frame) -> Iterator[tuple[Table[Any, Any], bytes, bytes | None]]:
    """Yield the table, the key and the earlier value of each row that the command has stored through ``down``."""
    state = frame.staged
    for stored_key, data in state.staged.items():
        table = frame.layout.tables.get(stored_key.partition(b"/")[0].decode(errors="replace"))
        if data is not None and table is not None and table._awaits_activation(frame.version):
            yield table, stored_key, state.get_unchanged(stored_key)


def _has_set_converted_timer(frame: Frame) -> bool:
    """Return whether the command has set a timer whose arguments hold a row that went through ``down``."""
    names = {decode_request(timer.payload).method for timer in frame.staged.timer_writes.values() if timer is not None}
    forms = (*frame.layout.methods[name].forms() for name in names & frame.layout.methods.keys())
    return any(isinstance(form, ConvertedMethod) and form.argument_tables for form in forms)


def _refusal(frame: Frame, method: Method, what: str) -> TypeError:
    return TypeError(
        f"{method.name} would lose data of {what}, because down= does not restore what up= has converted, and version "
        f"{frame.version} is still active. Nothing was written. Activate version {frame.layout.version}, or keep the "
        "old class and name it with previous="
    )
