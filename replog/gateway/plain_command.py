"""``PlainCommand``: encodes the calls of a command with plain parameters in the gateway, which saves a round trip.

The gateway learns the types from a node, and two events can outdate them:

- An activation. So each request names the version that was active, and does not run under another one.
- A deploy without a new version, which may add a constraint. It restarts every node, so the types are used only on the
  connection on which they were learned. They also expire, because an idle connection can break unnoticed.
"""

import time
from contextlib import suppress
from typing import Any, Final

from replog.service.calls.methods import decode_request, is_rejection
from replog.service.tools.json import json_form
from replog.service.tools.json.plain_types import plain_shape
from replog.service.tools.queries.gateway_queries import Encoded, PlainSignature, Result
from replog.service.values.value_codecs import STR, Mismatch, Shape, pack, unpack

SIGNATURE_LIFETIME_S: Final = 10.0
_CONVERTED_BYTES_MAX: Final = 64 * 1024
"""A node converts a larger reply, because it can pause in between."""


class PlainCommand:
    """One command's types, from the answer ``example`` that a node gave on the connection ``link``.

    Raises:
        LookupError: This release does not know one of the types.
    """

    def __init__(self, example: Encoded, signature: PlainSignature, link: object) -> None:
        self._request = decode_request(example.request)
        self._is_scalar = example.is_scalar
        self._parameters = {name: plain_shape(one) for name, one in signature.parameters.items()}
        self._result = None if signature.result is None else plain_shape(signature.result)
        self._required = frozenset(signature.required)
        self._active = signature.active
        self._link = link
        self._expires_s = time.monotonic() + SIGNATURE_LIFETIME_S

    def encode(self, given: dict[str, Any], link: object) -> Encoded | None:
        """Encode a call with parsed JSON arguments. Return None if a node must do that, or must refuse it."""
        if link is None or link is not self._link or time.monotonic() >= self._expires_s:
            return None
        if not self._required <= given.keys() <= self._parameters.keys():
            return None
        try:
            plain = {name: _plain(shape, given[name]) for name, shape in self._parameters.items() if name in given}
        except json_form.JsonError, Mismatch:
            return None
        like = self._request
        request = pack((like.method, plain, like.version, like.compatible_since, None, self._active))
        return Encoded(request, like.version, self._is_scalar)

    def render(self, reply: bytes) -> Result | None:
        """Convert the reply to a call that ``encode`` returned. Return None if a node must do that."""
        if self._result is not None and len(reply) <= _CONVERTED_BYTES_MAX and not is_rejection(reply):
            with suppress(TypeError, ValueError, ArithmeticError):  # a repeat gets the reply of earlier code
                value = self._result.structure(unpack(reply)[1])
                return Result(json_form.dumps(json_form.to_json(self._result, value)))
        return None


def _plain(shape: Shape, data: Any) -> Any:
    if shape is STR and type(data) is str and data.isascii():
        return data
    return shape.unstructure(json_form.from_json(shape, data))
