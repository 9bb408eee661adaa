"""Encodes calls of a typed service without its classes, from examples that a node has encoded.

Only a node can convert text to a request, but asking it before every call would double the load. So the node encodes a
few calls in advance. The parts that are equal in all of them are reused. Each other part must be the caller's own
value, unchanged except for its type. ``apply`` checks each value's type again. It runs neither constraints nor
pydantic's validators, so a value that has them must not be encoded here.

A node must encode each call for a placeholder in a date, in an argument with constraints, or in a record that omits a
field. It also must for a method that pydantic validates.
"""

import json
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any
from uuid import UUID

import msgspec

type _Convert = Callable[[Any], Any]

_CONVERSIONS: tuple[_Convert, ...] = (lambda value: value, int, float, str, str.encode, lambda text: UUID(text).bytes)
_MISFITS = (AttributeError, LookupError, OverflowError, TypeError, ValueError)
_pack = msgspec.msgpack.Encoder().encode


def request_encoder(
    examples: Sequence[Mapping[str, str]], requests: Sequence[bytes]
) -> Callable[[Mapping[str, str]], bytes] | None:
    """Return a function from arguments to a request, or None if none reproduces all the ``requests`` byte for byte.

    Args:
        examples: The arguments of several calls. Each placeholder must have different values in them.
        requests: The node's encoding of each example.
    """
    try:
        decoded = [msgspec.msgpack.decode(request) for request in requests]
        method, _, *rest = decoded[0]
        convert = _converter([_by_parameter(one) for one in examples], [one[1] for one in decoded])
    except (msgspec.DecodeError, *_MISFITS):
        return None

    def encode(arguments: Mapping[str, str]) -> bytes:
        return _pack((method, convert(_by_parameter(arguments)), *rest))

    return encode if list(map(encode, examples)) == list(requests) else None


def _by_parameter(arguments: Mapping[str, str]) -> dict[str, str]:
    return {name.removesuffix(":"): text for name, text in arguments.items()}


def _simple_conversion(given: Sequence[Any], encoded: Sequence[Any]) -> _Convert | None:
    """Return the first of ``_CONVERSIONS`` that maps each of ``given`` to its ``encoded`` form, or None."""
    for convert in _CONVERSIONS:
        with suppress(*_MISFITS):
            if _pack(list(map(convert, given))) == _pack(encoded):
                return convert
    return None


def _all_have_keys_of(model: Mapping[Any, Any], values: Sequence[Any]) -> bool:
    return all(value.keys() == model.keys() for value in values)


def _converter(given: Sequence[Any], encoded: Sequence[Any]) -> _Convert:
    """Return a function that maps each of ``given`` to its ``encoded`` form, or raise one of ``_MISFITS``."""
    first = encoded[0]
    if all(one == given[0] for one in given):
        return lambda _value: first
    if (convert := _simple_conversion(given, encoded)) is not None:
        return convert
    if isinstance(given[0], str):
        parsed = _converter(list(map(json.loads, given)), encoded)
        return lambda text: parsed(json.loads(text))
    # A record's constructor may compute an omitted field from one that varies.
    if isinstance(first, dict) and _all_have_keys_of(first, given):
        fields = {key: _converter([one[key] for one in given], [one[key] for one in encoded]) for key in first}
        return lambda value: {key: field(value[key]) for key, field in fields.items()}
    if isinstance(first, list) and isinstance(given[0], dict):  # a request has a dict as a list of pairs
        if len(first) > 1 and not _all_have_keys_of(given[0], given):
            raise ValueError("the node sorts the keys, and refuses equal ones")
        pairs = _converter([list(one.items()) for one in given], encoded)
        return lambda value: pairs(list(value.items()))
    if isinstance(first, list):
        columns = zip(zip(*given, strict=True), zip(*encoded, strict=True), strict=True)
        items = [_converter(*column) for column in columns]
        return lambda value: [item(one) for item, one in zip(items, value, strict=True)]
    raise ValueError("the node computes this value")
