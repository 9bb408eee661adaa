"""Says which requests are repeats of one call, so that the nodes can refuse a call that has run away (S4)."""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from xxhash import xxh3_64_intdigest

from replog.service.values.value_codecs import pack

from .methods import ENVELOPE_START, decode_envelope
from .secret_arguments import SecretArguments

_SECRET_BITS: Final = 0xFF00
"""The part of a secret's hash that counts. The nodes store a call's identity, so it must not confirm a guess."""
_JSON_CALL: Final = pack(("?encode", {}))


def identifier(secret_arguments: SecretArguments) -> Callable[[bytes], tuple[bytes, int, int]]:
    """Return a service's ``MachineHooks.identify``. One without secret parameters pays nothing for them."""

    def identify_without_secrets(request: bytes) -> tuple[bytes, int, int]:
        """Return the request without its secrets, a few bits of its hash if it had any, and the hash of its key."""
        request, _, key = _identify(request)
        if request[2:3] == b"?" and secret_arguments.may_have_secret(request):  # a built-in query has it inside JSON
            return _JSON_CALL, xxh3_64_intdigest(request) & _SECRET_BITS, key
        blanked = secret_arguments.blank(request)
        variant = xxh3_64_intdigest(request) & _SECRET_BITS if blanked.secrets else 0
        return blanked.payload, variant, key

    return identify_without_secrets if secret_arguments.are_declared else _identify


def _identify(request: bytes) -> tuple[bytes, int, int]:
    """Take a request out of the envelope that has its idempotency key.

    Return the request, 0 in place of the bits that tell secrets apart, and the hash of the key, or 0 without a key.
    """
    if request.startswith(ENVELOPE_START):
        with suppress(ValueError):  # the service reports a malformed request
            scoped_key, inner = decode_envelope(request)
            return inner, 0, xxh3_64_intdigest(repr(scoped_key).encode())
    return request, 0, 0
