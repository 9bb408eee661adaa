"""Tests TLS files with an in-memory handshake, so that a certificate that peers would reject is never put to use."""

import ssl
from typing import Final

from .channel import TlsChannel, TlsError

_ROUNDS_MAX: Final = 8
_UNKNOWN_ISSUER: Final = (
    "its authority (CA) is not in the `ca` file; append the intermediate certificates to the certificate file, or "
    "add the issuer to the `ca` file"
)
_VERIFY_ADVICE: Final = {
    2: _UNKNOWN_ISSUER,
    9: "a CA certificate of its chain is not valid yet; compare the clocks",
    10: "a CA certificate of its chain has expired; replace that certificate",
    18: "it is self-signed and not in the `ca` file",
    19: _UNKNOWN_ISSUER,
    20: _UNKNOWN_ISSUER,
    21: _UNKNOWN_ISSUER,
    26: "its key usages, or its issuer's, do not allow that role; a node needs digitalSignature, serverAuth and "
    "clientAuth, and a client needs digitalSignature and clientAuth",
}
"""The cause and the remedy for each X509_V_ERR number, when the certificate is this end's own."""


def rejection(dialling: ssl.SSLContext, serving: ssl.SSLContext) -> str:
    """Run a handshake between two contexts that present the same certificate. Return why it fails, or ""."""
    client = TlsChannel(dialling, is_server=False)
    server = TlsChannel(serving, is_server=True)
    for _ in range(_ROUNDS_MAX):
        for verifier, other, role in ((client, server, "server"), (server, client, "client")):
            verifier.put(other.take())
            try:
                is_complete = verifier.advance_handshake()
            except TlsError as error:
                return _describe(error, role)
            if is_complete and verifier is server:  # in TLS 1.3 the server finishes last
                return ""
    raise AssertionError("the in-memory TLS 1.3 handshake did not finish within three round trips")


def _describe(error: TlsError, role: str) -> str:
    cause = error.__cause__
    if not isinstance(cause, ssl.SSLCertVerificationError):
        return f"it cannot be used for a TLS 1.3 handshake: {error}"
    return f"it would be rejected as a {role}: {_VERIFY_ADVICE.get(cause.verify_code, cause.verify_message)}"
