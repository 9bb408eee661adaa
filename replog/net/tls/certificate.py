"""Parses the identity, validity period and key usage from DER-encoded X.509 certificates.

Python's ``ssl`` module exposes neither the extended key usage nor the local certificate, so both are parsed here.
Signatures are not checked here: OpenSSL verifies a peer's certificate before it is trusted.

The identity is a URI in the subject alternative names. Common names and host names are ignored::

    replog://CLUSTER/node/n1
    replog://CLUSTER/client/shop-1
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Final, Literal
from urllib.parse import quote, unquote

import attrs

from replog.wire.principal import Principal

_ALTERNATIVE_NAMES: Final = bytes.fromhex("551d11")
_KEY_USAGES: Final = bytes.fromhex("551d25")
_SERVES: Final = bytes.fromhex("2b06010505070301")
_URI_TAG: Final = 0x86
_EXTENSIONS_TAG: Final = 0xA3
_ISSUER, _VALIDITY, _SUBJECT = 3, 4, 5
"""The indexes of these fields in a version 3 certificate, the only version that has extensions."""
_VERSION_TAG: Final = 0xA0
"""The tag of the version field, which comes first. Version 1 certificates omit the field."""
_TIMES: Final = {0x17: "%y%m%d%H%M%SZ", 0x18: "%Y%m%d%H%M%SZ"}
_NAME: Final = r"[A-Za-z0-9._-]{1,64}"
_IDENTITY: Final = re.compile(rf"replog://([^/?#]+)/(node|client)/({_NAME})")


@attrs.frozen(kw_only=True)
class Certificate:
    """The fields of an X.509 certificate that replog uses.

    Attributes:
        cluster: The cluster name in the identity URI, as given when the certificate authority (CA) was created.
        principal: The identity of the certificate's holder.
        is_servers: Whether the extended key usage allows server authentication. True for nodes, false for clients.
        valid_from: The start of the validity period, in UTC.
        valid_until: The end of the validity period, in UTC.
        issuer: The DER-encoded name of the CA that signed the certificate.
    """

    cluster: str
    principal: Principal
    is_servers: bool
    valid_from: datetime
    valid_until: datetime
    issuer: bytes = b""

    def __str__(self) -> str:
        return f"{self.principal} of {self.cluster}"


def identity_uri(cluster: str, kind: Literal["node", "client"], name: str) -> str:
    """Return the identity URI for a node or client. Raise ``ValueError`` if ``name`` is invalid."""
    if not re.fullmatch(_NAME, name):
        raise ValueError(
            f"{name!r:.100} is not a valid name. Use 1 to 64 letters, digits, dots, dashes or underscores."
        )
    return f"replog://{quote(cluster, safe='')}/{kind}/{name}"


def read_certificate(der: bytes) -> Certificate:
    """Parse a DER certificate. Raise ``ValueError`` if it is malformed or does not contain exactly one identity."""
    try:
        fields = _fields(der)
        valid_from, valid_until = (_time(*element) for element in _elements(fields[_VALIDITY][1]))
        extensions = dict(_extensions(dict(fields).get(_EXTENSIONS_TAG, b"")))
        names = [name.decode("ascii") for tag, name in _sequence(extensions, _ALTERNATIVE_NAMES) if tag == _URI_TAG]
        usages = [usage for _, usage in _sequence(extensions, _KEY_USAGES)]
    except (IndexError, StopIteration, ValueError) as error:
        raise ValueError("the data is not an X.509 version 3 certificate") from error
    found = [match for name in names if (match := _IDENTITY.fullmatch(name))]
    if len(found) != 1:
        raise ValueError(
            f"the certificate names {len(found) or 'no'} {'identities' if found else 'identity'} among its "
            "alternative names; it must have exactly one, like replog://CLUSTER/node/n1 (create certificates with "
            "`replog cert`)"
        )
    cluster, kind, name = found[0].groups()
    return Certificate(
        cluster=unquote(cluster),
        principal=Principal("node" if kind == "node" else "client", name),
        is_servers=_SERVES in usages,
        valid_from=valid_from,
        valid_until=valid_until,
        issuer=fields[_ISSUER][1],
    )


def ca_expiry(der: bytes, name: bytes) -> datetime | None:
    """Return the expiry time of a CA certificate, or None if its subject is not ``name`` or it cannot be parsed."""
    try:
        fields = _fields(der)
        missing = fields[0][0] != _VERSION_TAG
        _, until = _elements(fields[_VALIDITY - missing][1])
        return _time(*until) if fields[_SUBJECT - missing][1] == name else None
    except (IndexError, StopIteration, ValueError):
        return None


def _fields(der: bytes) -> list[tuple[int, bytes]]:
    ((_, whole),) = _elements(der)
    return list(_elements(next(_elements(whole))[1]))


def _elements(der: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the tag and content of each consecutive DER element."""
    at = 0
    while at < len(der):
        tag, length = der[at], der[at + 1]
        at += 2
        if length & 0x80:
            width = length & 0x7F
            length, at = int.from_bytes(der[at : at + width], "big"), at + width
        if at + length > len(der):
            raise ValueError("malformed certificate: a DER element is longer than its container")
        yield tag, der[at : at + length]
        at += length


def _extensions(der: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield the object identifier and value of each extension. The critical flag is left for OpenSSL to check."""
    for _, content in _elements(der):
        for _, extension in _elements(content):
            (_, identifier), *_, (_, value) = _elements(extension)
            yield identifier, value


def _sequence(extensions: dict[bytes, bytes], identifier: bytes) -> Iterator[tuple[int, bytes]]:
    for _, content in _elements(extensions.get(identifier, b"")):
        yield from _elements(content)


def _time(tag: int, text: bytes) -> datetime:
    return datetime.strptime(text.decode("ascii"), _TIMES.get(tag, "")).replace(tzinfo=UTC)
