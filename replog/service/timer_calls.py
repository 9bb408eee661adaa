"""Encodes the call that a timer makes, and names the timer.

A timer can fire after a newer version of the service was activated, in which its command has other parameters. So from
cluster version 11 on, its request has the version that set it, and runs that version's form of the command. A request
without a version runs the oldest form.
"""

import hashlib
from typing import Any, Final

from replog.apply.deploys.versions import (
    CHECKED_DOWN_WRITES,
    STORED_VALUE_COMPARISONS,
    VERSIONED_TIMERS,
    WIDENED_TIMERS,
    ZONES_IN_TIMER_NAMES,
)

from .calls.method_lookup import method_of
from .calls.methods import Method, decode_request, with_version
from .class_members import unlisted_command
from .context import Frame
from .values.time_zones import Zone, zones_by_name
from .values.value_codecs import Float, Shape
from .versions.converted_methods import ConvertedMethod
from .versions.round_trip_check import check_timer_arguments
from .versions.widened_timers import names_with_ints

_NAME_BYTES_MAX: Final = 256


def set_timer(frame: Frame, at_ms: int, target: object, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
    """Set or move the timer that calls ``target`` at log time ``at_ms``.

    The command may belong to a version that is not active yet. Below cluster version 17, a call fails if the log does
    not list that command. A timer does not fail for this, because no caller can retry it.
    """
    method = method_of(target)
    name, payload = prepare_timer(frame, method, args, kwargs)
    versions = frame.state.versions
    allowed = versions.allowed_commands
    if allowed is not None and method.name not in allowed and not frame.is_timer:
        later = (names for first, names in versions.commands or () if first > versions.machine)
        if not any(method.name in names for names in later):
            raise unlisted_command(method.name)
    if frame.request and versions.cluster >= CHECKED_DOWN_WRITES:
        check_timer_arguments(frame, method, args, kwargs)
    frame.state.schedule(name, max(0, at_ms), payload)


def prepare_timer(frame: Frame, method: Method, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[bytes, bytes]:
    """Return the name and payload of a timer that calls ``method``, which the caller then sets or cancels.

    If earlier code has set the same call under another name, this cancels that timer.
    """
    version = frame.version
    if not method.is_command or method.name not in frame.layout.methods:
        raise TypeError(f"a timer must run a @replog.command of this service, and {method.name} is not one")
    older: list[Method] = []
    if method.name not in frame.layout.simple_methods:
        version = method.last_version(version)
        if forms := frame.layout.methods[method.name].forms_at(version):
            method = _encoder(method, forms[0])
            older = [form for form in forms[1:] if form.until]
    names, payload = _encode(frame, method, args, kwargs)
    name, *earlier_names = names
    for form in older:
        if isinstance(form, ConvertedMethod):
            _cancel_earlier(frame, form.converting, args, kwargs, method, name)
    if Float in method.shape_classes and frame.state.versions.cluster >= WIDENED_TIMERS:
        earlier_names += [*names_with_ints(method, one) for one in names]
    for earlier_name in earlier_names:
        _cancel_if_set(frame, earlier_name)
    if version > 1 and (older or frame.state.versions.cluster >= VERSIONED_TIMERS):
        payload = with_version(payload, version)
    return _shortened(name), payload


def timer_names(frame: Frame, method: Method, arguments: dict[str, Any]) -> list[bytes]:
    """Return the names under which a timer for this call may be stored, unless earlier code has set it."""
    names, _ = _encode(frame, method, (), arguments)
    return list(map(_shortened, names))


def _encode(frame: Frame, method: Method, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[list[bytes], bytes]:
    """Return the names and the payload of a timer. A second name is that of an earlier cluster version."""
    name, payload = method.encode_timer(args, kwargs)
    if Zone not in method.shape_classes or frame.state.versions.cluster < ZONES_IN_TIMER_NAMES:
        return [name], payload
    with zones_by_name():
        name_without_rules, _ = method.encode_timer(args, kwargs)
    return list(dict.fromkeys([name_without_rules, name])), payload


def _cancel_if_set(frame: Frame, name: bytes) -> None:
    """Cancel a timer only if it exists, because a cancellation enters the digest."""
    stored_name = _shortened(name)
    if frame.staged.has_timer(stored_name):
        frame.state.cancel(stored_name)


def _shortened(name: bytes) -> bytes:
    if len(name) <= _NAME_BYTES_MAX:
        return name
    return name[:240] + hashlib.blake2b(name, digest_size=16).digest()


def _encoder(method: Method, active: Method) -> Method:
    """Return the codec that turns the arguments of ``method`` into a request for its ``active`` form."""
    if isinstance(active, ConvertedMethod):
        return active.converting
    if has_other_parameters(active, method):
        raise TypeError(
            f"{method.name} has other parameters until version {active.until} is active, so a timer cannot name "
            f"self.{method.function.__name__} yet; set and cancel its timers with self.{active.function.__name__}"
        )
    return method


def has_other_parameters(active: Method, method: Method) -> bool:
    """Return whether ``method`` has other parameters than its earlier form ``active``, so no timer may call it yet."""
    return bool(active.until) and active.function is not method.function and _types(active) != _types(method)


def _types(method: Method) -> dict[str, list[tuple[str, tuple[type, ...]]]]:
    def described(shape: Shape) -> list[tuple[str, tuple[type, ...]]]:
        """Return the name and the classes of each type within ``shape``."""
        return [(part.name, part.classes) for part in shape.walk()]

    return {name: described(shape) for name, shape in method.parameters.items()}


def _cancel_earlier(
    frame: Frame, earlier: Method, args: tuple[Any, ...], kwargs: dict[str, Any], method: Method, name: bytes
) -> None:
    """Cancel the timer that an earlier version set for the same call, which it encoded and named differently.

    Otherwise, setting the timer again after a migration would not move it, and the command would run twice. ``name`` is
    the name that ``method`` gives the call now.
    """
    try:
        earlier_names, payload = _encode(frame, earlier, args, kwargs)
        earlier.structure(arguments := decode_request(payload).arguments)
        given = method.unstructure(method._bind(args, kwargs))
        if frame.state.versions.cluster >= STORED_VALUE_COMPARISONS:  # ``==`` is wrong for a time in a repeated hour
            method.structure(arguments := method.unstructure(arguments))
        is_same_call = all(
            method.parameters[key].structure(given[key]) == value for key, value in arguments.items()
        )  # ``down`` may give several calls one name
    except MemoryError, OSError, RecursionError:
        raise
    except Exception:  # the earlier version cannot express this call, so it has set no such timer
        return
    for earlier_name in earlier_names:
        if is_same_call and earlier_name != name:  # code that no longer has the earlier form must write the same
            _cancel_if_set(frame, earlier_name)
