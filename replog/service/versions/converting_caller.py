"""Lets a client call a ``KV``, ``Queue`` or ``Log`` before the version that migrates its values is active (sans-IO).

Some nodes may still run the old code, so the client converts. It sends the old form through ``down``, and reads the
reply through ``up``.

Each request names the one version in which it may run (``Request.only_in``). Under any other version it has no effect,
and the client tries the next one. So the client needs no query, for which it may lack the role. It also never reads
through a lossy ``down`` after the activation. Below cluster version 12 the nodes ignore ``only_in``, so the first
request, which has the newest form, decides the call.
"""

from collections.abc import Generator, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final

from replog.errors import CommandFailed, IdempotencyConflict, Rejected
from replog.service.calls.methods import NO_RESULT, OUTDATED_REPLY, Method, decode_request, is_rejection
from replog.service.class_members import Layout, has_migrated_values
from replog.service.context import raise_if_interrupted
from replog.service.tables.down_check import reads_back
from replog.service.values.value_codecs import Shape, pack, unpack

from .caller_version_check import compatible_since, version_that_refused
from .converted_methods import converted_none, is_recipes_own, kv_method_name, value_form

_UNBOUND: Final = 0
"""Stands for the request without ``only_in``, which a cluster serves if it is newer than the client."""
_SEARCHED_VERSIONS_MAX: Final = 4
"""How many earlier versions a call tries. An older cluster names its version when it refuses the unbound request."""


def add_converting_callers(layout: Layout) -> None:
    """Set ``Method.converting_call`` for the methods whose values a migration with ``down`` converts."""
    for method in layout.methods.values():
        part: Any = method.part
        if has_migrated_values(method, 1, layout.version) and part._replog_migrations[-1].down:
            # A subclass shares the methods of an inherited part with its base class, which may serve older versions.
            declaring = vars(part).setdefault("_replog_declared_in", layout)
            if declaring.oldest < part._replog_migrations[-1].to:
                method.converting_call = ConvertingCaller(declaring, method).call


class ConvertingCaller:
    """Calls one method in the form of whichever version is active."""

    def __init__(self, layout: Layout, method: Method) -> None:
        self._layout = layout
        self._method = method

    def call(
        self, last_seen: dict[int, int], args: tuple[Any, ...], kwargs: Mapping[str, Any]
    ) -> Generator[bytes, Any, tuple[Any, Any]]:
        """Yield requests, and take the ``Receipt`` or ``Answer`` of each. Return the result, and the last of those.

        Args:
            last_seen: For each version of the client's classes, the version under which their last call has run.
        """
        newest = self._method.encode_call(args, kwargs)
        own, _ = self._method._versions
        likely = dict.fromkeys((last_seen.get(own, own), own, own - 1))
        problems = dict[int, str]()
        # The active version only rises, so an ascending search cannot skip it.
        versions = (*likely, *range(max(self._layout.oldest, own - _SEARCHED_VERSIONS_MAX), own + 1), _UNBOUND)
        for version in versions:
            try:
                codec, call = self._encoded_for(version or own, newest)
            except ValueError as error:
                problems[version] = str(error)
                continue
            try:
                answer = yield self._method.with_marked_names(pack((*call, version))) if version else newest
            except CommandFailed as error:
                active = version_that_refused(error.text)
                if version == _UNBOUND and active and active not in versions:
                    last_seen[own] = active
                    return (yield from self.call(last_seen, args, kwargs))
                if active in problems:
                    error.args = (f"{problems[active]}. {error}",)
                raise
            except IdempotencyConflict as conflict:
                return (yield from self._repeat_in_earlier_form(version or own, newest, conflict))
            if answer.reply != OUTDATED_REPLY:
                break
        last_seen[own] = version
        if answer.reply == NO_RESULT and (lookup := self._entry_lookup(codec)):
            entry, answer = yield from lookup.call(last_seen, args, kwargs)
            return None if entry is None else entry.value, answer
        return self._result(codec, answer.reply), answer

    def _entry_lookup(self, codec: Method) -> ConvertingCaller | None:
        """Return the caller of ``KV.entry``, if a None from ``KV.get`` may be a stored value that ``up`` changes."""
        if codec is self._method or kv_method_name(codec) != "get" or not is_recipes_own(codec):
            return None
        entry = self._layout.methods[codec.name.removesuffix("get") + "entry"]
        is_needed = is_recipes_own(entry) and converted_none(codec.result.parts[0].structure) is not None
        return ConvertingCaller(self._layout, entry) if is_needed else None

    def _repeat_in_earlier_form(
        self, active: int, newest: bytes, conflict: IdempotencyConflict
    ) -> Generator[bytes, Any, tuple[Any, Any]]:
        """Fetch the first result of an idempotency key that the same call has used before an activation."""
        part: Any = self._method.part
        last_of_each_form = {active - 1, *(one.to - 1 for one in part._replog_migrations)}
        for version in sorted((one for one in last_of_each_form if self._layout.oldest <= one < active), reverse=True):
            try:
                codec, call = self._encoded_for(version, newest)
            except ValueError:
                break
            with suppress(IdempotencyConflict):
                receipt = yield self._method.with_marked_names(pack(call))
                return self._result(codec, receipt.reply), receipt
        raise conflict

    def _encoded_for(self, version: int, newest: bytes) -> tuple[Method, tuple[Any, ...]]:
        """Convert a request. Return the codec of its reply, and its items up to ``Request.fields``.

        Raises:
            ValueError: ``version`` cannot express the call.
        """
        layout = self._layout
        method = self._method
        arguments = decode_request(newest).arguments
        if not has_migrated_values(method, version, layout.version):
            return method, (method.name, arguments, *method._versions, method.optional_fields)
        if (form := value_form(layout, method.name, version)) is None:
            raise ValueError(f"up= and down= cannot convert {method.name} for version {version}")
        for name in arguments.keys() & method.parameters.keys():
            try:
                arguments[name] = _down(arguments[name], method.parameters[name], form.converting.parameters[name])
            except Exception as error:
                raise_if_interrupted(error)
                raise ValueError(
                    f"version {version} cannot store the argument {name} of {method.name} ({error!r:.200})"
                ) from error
        since = compatible_since(layout, method.name, version)
        return form.converting, (method.name, arguments, version, since, form.optional_fields)

    def _result(self, codec: Method, reply: bytes) -> Any:
        try:
            return (self._method if is_rejection(reply) else codec).decode_reply(reply)
        except Rejected, TypeError:
            raise
        except Exception as error:
            raise_if_interrupted(error)
            if codec is self._method:
                raise
            raise TypeError(f"{codec.name} ran, but up= cannot convert its result ({error!r:.200})") from error


def _down(plain: Any, new: Shape, converting: Shape) -> Any:
    """Return an encoded argument in its old type. Raise an exception unless ``up`` restores it."""
    encoded = pack(plain)  # each step gets its own copy, because a conversion may change its argument
    old = pack(converting.unstructure(new.structure(unpack(encoded))))
    if not reads_back(new, new.structure(unpack(encoded)), partial(converting.structure, unpack(old))):
        raise ValueError("up= does not restore what down= has converted")
    return unpack(old)
