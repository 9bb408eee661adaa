"""Parses the identity, validity period and key usage from DER-encoded X.509 certificates.

Python's ``ssl`` module exposes neither the extended key usage nor the local certificate, so both are parsed here.
Signatures are not checked here: OpenSSL verifies a peer's certificate before it is trusted.

The identity is a URI in the subject alternative names. Common names and host names are ignored::

    replog://CLUSTER/node/n1
    replog://CLUSTER/client/shop-1
"""

import base64
import re
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Final, Literal
from urllib.parse import quote, unquote

import attrs

from replog.wire.principal import Principal

_ALTERNATIVE_NAMES: Final = bytes.fromhex("551d11")
_KEY_USAGES: Final = bytes.fromhex("551d25")
_SERVES: Final = bytes.fromhex("2b06010505070301")
_SUBJECT_KEY_ID: Final = bytes.fromhex("551d0e")
_AUTHORITY_KEY_ID: Final = bytes.fromhex("551d23")
_COMMON_NAME: Final = bytes.fromhex("550403")
_KEY_ID_TAG: Final = 0x80
_URI_TAG: Final = 0x86
_EXTENSIONS_TAG: Final = 0xA3
_ISSUER: Final = 3
_VALIDITY: Final = 4
_SUBJECT: Final = 5
"""The indexes of these fields in a version 3 certificate, the only version that has extensions."""
_VERSION_TAG: Final = 0xA0
"""The tag of the version field, which comes first. Version 1 certificates omit the field."""
_UTC_TIME_TAG: Final = 0x17
_PEM: Final = re.compile(rb"-----BEGIN (?:X509 |TRUSTED )?CERTIFICATE-----([^-]*)-----END ")
_NAME: Final = r"[A-Za-z0-9._-]{1,64}"
_IDENTITY: Final = re.compile(rf"replog://([^/?#]+)/(node|client)/({_NAME})")


@attrs.frozen(kw_only=True)
class X509Certificate:
    """The fields of an X.509 certificate that replog uses.

    Attributes:
        cluster: The cluster name in the identity URI, as given when the certificate authority (CA) was created.
        principal: The identity of the certificate's holder.
        is_servers: Whether the extended key usage allows server authentication, or is absent. A node needs that.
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


type Name = tuple[tuple[bytes, str], ...]
"""A distinguished name: each attribute's object identifier, and its value with case and spacing folded."""


@attrs.frozen(kw_only=True)
class ChainLink:
    """The fields that place any certificate, including a CA's, in a chain.

    Attributes:
        key_id, issuer_key_id: The identifiers of the certificate's key and of the issuer's key; empty if absent.
    """

    subject: Name
    issuer: Name
    common_name: str
    key_id: bytes
    issuer_key_id: bytes
    valid_from: datetime
    valid_until: datetime

    @property
    def lifetime(self) -> timedelta:
        return self.valid_until - self.valid_from

    def is_issued_by(self, other: ChainLink) -> bool:
        """Return whether this certificate names ``other`` as its issuer. The signature is not checked."""
        is_other_key = self.issuer_key_id and other.key_id and self.issuer_key_id != other.key_id
        return self.issuer == other.subject and not is_other_key


def certificates_of(pem: bytes) -> list[bytes]:
    """Return the DER certificates in a PEM file, ignoring keys and other text. Raise ``ValueError`` if malformed."""
    return [base64.b64decode(body) for body in _PEM.findall(pem)]


def identity_uri(cluster: str, kind: Literal["node", "client"], name: str) -> str:
    """Return the identity URI for a node or client. Raise ``ValueError`` if ``name`` is invalid."""
    if not re.fullmatch(_NAME, name):
        raise ValueError(
            f"{name!r:.100} is not a valid name. Use 1 to 64 letters, digits, dots, dashes or underscores."
        )
    return f"replog://{quote(cluster, safe='')}/{kind}/{name}"


def read_certificate(der: bytes) -> X509Certificate:
    """Parse a DER certificate. Raise ``ValueError`` if it is malformed or does not contain exactly one identity."""
    try:
        fields = _fields(der)
        valid_from, valid_until = _validity(fields[_VALIDITY][1])
        extensions = dict(_extensions(dict(fields).get(_EXTENSIONS_TAG, b"")))
        names = {name.decode("latin-1") for tag, name in _sequence(extensions, _ALTERNATIVE_NAMES) if tag == _URI_TAG}
        usages = [usage for _, usage in _sequence(extensions, _KEY_USAGES)]
    except (IndexError, StopIteration, ValueError) as error:
        raise ValueError("the data is not an X.509 version 3 certificate") from error
    found = [match for name in names if (match := _IDENTITY.fullmatch(name))]
    if len(found) != 1:
        raise ValueError(
            f"the certificate names {len(found) or 'no'} {'identities' if found else 'identity'} among its "
            "alternative names; it must have exactly one, like replog://CLUSTER/node/n1 (add that URI to the "
            "request to your CA, or create certificates with `replog cert`)"
        )
    cluster, kind, name = found[0].groups()
    return X509Certificate(
        cluster=unquote(cluster),
        principal=Principal("node" if kind == "node" else "client", name),
        is_servers=_SERVES in usages or _KEY_USAGES not in extensions,
        valid_from=valid_from,
        valid_until=valid_until,
        issuer=fields[_ISSUER][1],
    )


def read_link(der: bytes) -> ChainLink:
    """Parse the names and validity of a DER certificate of any version. Raise ``ValueError`` if it is malformed."""
    try:
        fields = _fields(der)
        # Each field is (tag, content). Version 1 omits the version field, so the others come one position earlier.
        missing = fields[0][0] != _VERSION_TAG
        valid_from, valid_until = _validity(fields[_VALIDITY - missing][1])
        extensions = dict(_extensions(dict(fields).get(_EXTENSIONS_TAG, b"")))
        subject, issuer = (list(_attributes(fields[index - missing][1])) for index in (_SUBJECT, _ISSUER))
        return ChainLink(
            subject=_folded(subject),
            issuer=_folded(issuer),
            common_name=dict(subject).get(_COMMON_NAME, ""),
            key_id=b"".join(value for _, value in _elements(extensions.get(_SUBJECT_KEY_ID, b""))),
            issuer_key_id=dict(_sequence(extensions, _AUTHORITY_KEY_ID)).get(_KEY_ID_TAG, b""),
            valid_from=valid_from,
            valid_until=valid_until,
        )
    except (IndexError, StopIteration, ValueError) as error:
        raise ValueError("the data is not an X.509 certificate") from error


def _attributes(name: bytes) -> Iterator[tuple[bytes, str]]:
    """Yield the object identifier and the text of each attribute of a distinguished name."""
    for _, attribute in _nested_elements(name):
        (_, identifier), (_, value) = _elements(attribute)
        yield identifier, value.decode(errors="replace")


def _folded(attributes: list[tuple[bytes, str]]) -> Name:
    return tuple((identifier, " ".join(text.lower().split())) for identifier, text in attributes)


def _fields(der: bytes) -> list[tuple[int, bytes]]:
    """Return the tag and the content of each field in a certificate's signed part (TBSCertificate)."""
    _, whole = next(_elements(der))  # OpenSSL's trust settings may follow the certificate
    return list(_elements(next(_elements(whole))[1]))


def _elements(der: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the tag and content of each consecutive DER element."""
    at = 0
    while at < len(der):
        tag = der[at]
        length = der[at + 1]
        at += 2
        if length & 0x80:
            width = length & 0x7F
            length = int.from_bytes(der[at : at + width], "big")
            at += width
        if at + length > len(der):
            raise ValueError("malformed certificate: a DER element is longer than its container")
        yield tag, der[at : at + length]
        at += length


def _nested_elements(der: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the elements inside each element of ``der``."""
    for _, content in _elements(der):
        yield from _elements(content)


def _extensions(der: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield the object identifier and value of each extension. The critical flag is left for OpenSSL to check."""
    for _, extension in _nested_elements(der):
        (_, identifier), *_, (_, value) = _elements(extension)
        yield identifier, value


def _sequence(extensions: dict[bytes, bytes], identifier: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the tag and the content of each element of an extension, or nothing if the extension is absent."""
    return _nested_elements(extensions.get(identifier, b""))


def _validity(der: bytes) -> tuple[datetime, datetime]:
    """Return the start and the end of a validity period."""
    start, end = _elements(der)
    return _time(*start), _time(*end)


def _time(tag: int, text: bytes) -> datetime:
    if tag == _UTC_TIME_TAG:  # RFC 5280, section 4.1.2.5.1
        text = (b"19" if text[:2] >= b"50" else b"20") + text
    return datetime.strptime(text.decode("ascii"), "%Y%m%d%H%M%SZ").replace(tzinfo=UTC)
