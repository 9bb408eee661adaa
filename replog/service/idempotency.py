"""Runs a call with an idempotency key once, and answers its repeats from ``apply.idempotency_table``.

A result and a rejection are recorded. A failure is not: it wrote nothing, and a retry may succeed after a deploy.

A record has two hashes of its call, and a repeat must match one of them. A hash of the request as it was sent needs no
code, so it still matches after an upgrade has changed or removed the method. A hash of each argument's value matches
however a caller spells it. Both are a stored format: no release may change them.

From cluster version 12 on, the second hash has only the name of a time zone. Before, it had the zone's rules, which
differ between the files of two hosts. A repeat is compared in both ways, so it also matches an earlier record.

The hashes of a call with a secret argument are keyed with the idempotency key, which neither the log nor the state has
(L8). An attacker who tests guesses of a password against them must therefore also guess the key.

The digest covers these hashes, so they depend only on the request and on the parameters' types. They run no constructor
and use no default, which a deploy may change without changing a result.

A recorded result is encoded with the first caller's types. A caller of another version could misread it, for example
cents as euros. So a repeat from a version whose types may differ is refused. The exception is a recipe whose values
have ``up`` and ``down``. The node converts the repeat of an older client, and a newer client converts its own.
"""

import hashlib
from collections.abc import Callable
from datetime import datetime
from decimal import Decimal
from functools import partial
from typing import Any, Final

import msgspec

from replog.apply.deploys.versions import (
    CONVERTED_REPEATS,
    IDEMPOTENCY_KEYS,
    KEYED_FINGERPRINTS,
    LOGGED_RESULTS,
    ZONES_IN_KEYED_CALLS,
)
from replog.apply.execution.state_access import StagedState
from replog.apply.idempotency_table import CONFLICT_REPLY, FULL_REPLY, OTHER_VERSION_REPLY, KeyRecord
from replog.apply.limits import IDEMPOTENCY_LIFETIME_MS
from replog.state_machine import Command

from .calls.methods import ENVELOPE_START, KeyedRequest, Method, decode_envelope, decode_request, encode_result
from .class_members import Layout, has_migrated_values
from .context import Frame, entered, has_cluster_version, suppress_all_but
from .values import value_codecs
from .values.codec_rules import NEEDS_VERSION_12
from .values.record_codecs import LOCAL_ERRORS, Record
from .values.time_zones import Zone
from .values.value_codecs import ANY, Shape, pack, representative
from .versions.converted_methods import form_for_caller, value_form

_HASH_BYTES: Final = 16
_ARGUMENT_HASH_BYTES: Final = 8


class _Fingerprint(msgspec.Struct, array_like=True, gc=False):
    """The hashes of a call, and the versions of its caller's types, as in ``Request``.

    Attributes:
        arguments: The hash of each argument that the caller passed. It is None if they cannot be decoded.
        is_keyed: Whether the hashes are keyed. It is stored only if it is true.
    """

    as_sent: bytes
    method: str
    arguments: dict[str, bytes] | None
    version: int
    compatible_since: int
    is_keyed: bool = False

    def encode(self) -> bytes:
        items = msgspec.structs.astuple(self)
        return pack(items if self.is_keyed else items[:-1])


_decode_fingerprint: Final = msgspec.msgpack.Decoder(_Fingerprint).decode


def run_once(
    request: KeyedRequest, state: StagedState, layout: Layout, version: int, time_ms: int, run: Callable[[], bytes]
) -> bytes:
    """Return the recorded reply of the request's key, or call ``run`` and record its reply with its writes."""
    if state.versions.cluster < IDEMPOTENCY_KEYS:  # the command must fail, as it does in the previous release
        raise ValueError("idempotency keys are not available until you run `replog upgrade finalize`")
    key = _hash(request.scope, request.key)
    first: KeyRecord | None = state.find_key_record(key, time_ms)
    if first is not None:
        first_call = _decode_fingerprint(first.fingerprint)
        is_keyed = first_call.is_keyed  # a deploy may have added or removed a mark since
    else:
        has_secret = bool(layout.secret_arguments.blank(request.inner).secrets)
        is_keyed = has_secret and state.versions.cluster >= KEYED_FINGERPRINTS
    as_sent = _hash(*_hash_key(request, is_keyed), request.method, request.arguments)
    has_zone_names = state.versions.cluster >= ZONES_IN_KEYED_CALLS
    method = _called_method(request, layout, version, state.versions.cluster)
    arguments = _argument_hashes(request, method, has_zone_names, is_keyed)
    caller = request.version or version
    call = _Fingerprint(as_sent, request.method, arguments, caller, request.compatible_since, is_keyed)
    if first is not None:
        if method and call.version < first_call.compatible_since and state.versions.cluster >= CONVERTED_REPEATS:
            with entered(Frame(layout.at(version), state, version, None)) as frame:
                if (converted := _converted_record(frame.layout, first, request)) is not None:
                    return _repeat(converted, state)
        # The first call may have been recorded before hashes had zone names, so both forms are compared.
        is_same = partial(_is_same_call, first_call, request, method)
        if not (first_call.as_sent == as_sent or is_same(has_zone_names) or (has_zone_names and is_same(False))):
            return CONFLICT_REPLY
        is_readable = call.compatible_since <= first_call.version and first_call.compatible_since <= call.version
        return _repeat(first, state) if is_readable or first.is_rejected else OTHER_VERSION_REPLY
    reply = run()
    record = KeyRecord(key, time_ms + IDEMPOTENCY_LIFETIME_MS, call.encode(), state.is_rejected, reply)
    if state.add_key_record(record):
        return reply
    state.discard_writes()
    return FULL_REPLY


def is_recorded(state: StagedState, command: Command) -> bool:
    """Return whether a command has an idempotency key with a record, so that its method would not run."""
    if not command.payload.startswith(ENVELOPE_START):
        return False
    scoped_key, _ = decode_envelope(command.payload)
    return state.find_key_record(_hash(*scoped_key), command.time_ms) is not None


def _called_method(request: KeyedRequest, layout: Layout, version: int, cluster_version: int) -> Method | None:
    try:
        method = layout.method(request.method, version, request.version)
    except LookupError:
        return None
    return form_for_caller(layout.at(version), method, request.version, cluster_version)


def _converted_record(layout: Layout, first: KeyRecord, request: KeyedRequest) -> KeyRecord | None:
    """Return a newer client's record with its reply in the types of ``request``, or None if the calls differ."""
    known = _decode_fingerprint(first.fingerprint)
    newest = layout.methods[request.method]
    form = value_form(layout, request.method, request.version) if 0 < request.version < layout.version else None
    if form is None or has_migrated_values(newest, known.version, layout.version):
        return None
    with suppress_all_but(*LOCAL_ERRORS):
        form.converting.structure(given := decode_request(request.inner).arguments)
        call = msgspec.structs.replace(request, arguments=value_codecs.unpack(pack(newest.unstructure(given))))
        if not _is_same_call(known, call, newest, has_zone_names=True):
            return None
        if first.is_rejected:
            return first
        result = form.converting.result.unstructure(newest.result.structure(value_codecs.unpack(first.reply)[1]))
        return msgspec.structs.replace(first, reply=encode_result(result))
    return None  # ``up`` or ``down`` refuses a value


def _repeat(first: KeyRecord, state: StagedState) -> bytes:
    if not first.reply:  # the digest does not distinguish this failure from the other replicas' rejection
        raise LookupError(
            "the first call with this idempotency key was rejected, but the node had too many large rejections to keep "
            "that one; put less data in rejections"
        )
    if first.is_rejected:
        state.reject()
    return first.reply


def _hash(*plain: object) -> bytes:
    return hashlib.blake2b(pack(plain), digest_size=_HASH_BYTES).digest()


def _hash_key(request: KeyedRequest, is_keyed: bool) -> tuple[str, ...]:
    """Return what precedes a value in its hash. With BLAKE2, a secret prefix gives a keyed hash."""
    return (request.scope, request.key) if is_keyed else ()


def _argument_hashes(
    request: KeyedRequest, method: Method | None, has_zone_names: bool, is_keyed: bool
) -> dict[str, bytes] | None:
    """Return the hash of each argument, or None if the call cannot be decoded."""
    if method is None:
        return None
    try:
        shapes = method.parameters
        hash_key = _hash_key(request, is_keyed)
        return {
            name: _argument_hash(shapes[name], request.arguments[name], has_zone_names, hash_key)
            for name in sorted(request.arguments)
            if not (has_zone_names and name == NEEDS_VERSION_12)
        }
    except MemoryError, RecursionError:  # the cause may be local, so the command loop must see it
        raise
    except Exception:  # the arguments may be any data
        return None


def _argument_hash(shape: Shape, plain: Any, has_zone_names: bool, hash_key: tuple[str, ...]) -> bytes:
    return _hash(*hash_key, _normal(shape, plain, has_zone_names))[:_ARGUMENT_HASH_BYTES]


def _is_same_call(first: _Fingerprint, call: KeyedRequest, method: Method | None, has_zone_names: bool) -> bool:
    """Return whether two calls have the same method and equal arguments. One that is left out has its default."""
    arguments = _argument_hashes(call, method, has_zone_names, first.is_keyed)
    if first.method != call.method or first.arguments is None or arguments is None:
        return False
    assert method is not None
    defaults = {
        name: _argument_hash(shape, value_codecs.unpack(default), has_zone_names, _hash_key(call, first.is_keyed))
        for name, shape in method.parameters.items()
        if name not in method.required and (default := method.default_of(name)) is not None
    }
    return defaults | first.arguments == defaults | arguments


def _normal(shape: Shape, plain: Any, has_zone_names: bool) -> Any:
    """Return the same plain data for equal values. Their encodings can differ in time zones and trailing zeros."""
    if plain is None or type(plain) is shape.unchecked_class:
        return plain
    normal = partial(_normal, has_zone_names=has_zone_names)
    match shape:
        case Record():
            ignored = set(shape.dropped)
            if has_cluster_version(LOGGED_RESULTS):  # another node fills in another default for the same JSON
                ignored.update(field.name for field in shape.fields if field.is_always_stored)
            names = sorted(plain.keys() - ignored)
            return {name: normal(shape.shapes.get(name, ANY), plain[name]) for name in names}
        case value_codecs.Nullable():
            return normal(shape.parts[0], plain)
        case value_codecs.Union():
            name, value = plain
            return name, normal(shape.member(name), value)
        case value_codecs.Items():
            items = [normal(shape.parts[0], item) for item in plain]
            return sorted(set(map(pack, items))) if shape.classes[0] in (set, frozenset) else items
        case value_codecs.Fixed():
            return list(map(normal, shape.parts, plain, strict=False))
        case value_codecs.Pairs():
            return sorted((list(map(normal, shape.parts, pair, strict=False)) for pair in plain), key=pack)
        case Zone() if has_zone_names:
            name, transitions_s, _, _, rule = plain
            return name if transitions_s or rule else plain  # a fixed offset can have any name
    value = shape.structure(plain)
    is_respelled = isinstance(shape, value_codecs.Dynamic) or isinstance(value, (Decimal, datetime, float))
    return ANY.unstructure(representative(value)) if is_respelled else plain
