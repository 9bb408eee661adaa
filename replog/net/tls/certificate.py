"""What a certificate says of its holder. Python's ``ssl`` tells neither what a key may be used for nor anything about
one's own certificate, so both are read here from the bytes (X.509 in DER).

Who somebody is stands in one name and nowhere else, a URI among the certificate's alternative names; common names and
names of hosts count for nothing::

    replog://CLUSTER/node/n1
    replog://CLUSTER/client/shop-1

Never: judge a signature; OpenSSL has done that before anything here is believed.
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
"""Their places among the fields of a certificate of version 3, the only one that has extensions."""
_VERSION_TAG: Final = 0xA0
"""The first field's, but in version 1, which lacks it."""
_TIMES: Final = {0x17: "%y%m%d%H%M%SZ", 0x18: "%Y%m%d%H%M%SZ"}
_NAME: Final = r"[A-Za-z0-9._-]{1,64}"
_IDENTITY: Final = re.compile(rf"replog://([^/?#]+)/(node|client)/({_NAME})")


@attrs.frozen(kw_only=True)
class Certificate:
    """What counts of a certificate here.

    Parameters
    ----------
    cluster: whose members and clients its holder is one of, by the name that the authority was given.
    principal: who its holder is.
    is_servers: whether somebody may be served with it, as extended key usage says: nodes' are, clients' are not.
    valid_from, valid_until: in UTC.
    issuer: the name of the authority that has signed it, in DER.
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
    """The name that says who somebody is. Raises ``ValueError`` where there can't be one."""
    if not re.fullmatch(_NAME, name):
        raise ValueError(f"{name!r:.100} is no name: it has up to 64 letters, digits, dots, dashes and underscores.")
    return f"replog://{quote(cluster, safe='')}/{kind}/{name}"


def read_certificate(der: bytes) -> Certificate:
    """Raises ``ValueError``: these bytes are no certificate, or name nobody, or several."""
    try:
        fields = _fields(der)
        valid_from, valid_until = (_time(*element) for element in _elements(fields[_VALIDITY][1]))
        extensions = dict(_extensions(dict(fields).get(_EXTENSIONS_TAG, b"")))
        names = [name.decode("ascii") for tag, name in _sequence(extensions, _ALTERNATIVE_NAMES) if tag == _URI_TAG]
        usages = [usage for _, usage in _sequence(extensions, _KEY_USAGES)]
    except (IndexError, StopIteration, ValueError) as error:
        raise ValueError("it is no X.509 certificate of version 3") from error
    found = [match for name in names if (match := _IDENTITY.fullmatch(name))]
    if len(found) != 1:
        raise ValueError(
            f"it names {len(found) or 'no'} {'identities' if found else 'identity'} among its alternative names; "
            "it has to have one, like replog://CLUSTER/node/n1 (`replog cert` makes such)"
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


def authority_end(der: bytes, name: bytes) -> datetime | None:
    """Until when an authority's certificate is valid; None: it has another name, or is not understood here."""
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
    """Tag and content of each element, one behind the other."""
    at = 0
    while at < len(der):
        tag, length = der[at], der[at + 1]
        at += 2
        if length & 0x80:
            width = length & 0x7F
            length, at = int.from_bytes(der[at : at + width], "big"), at + width
        if at + length > len(der):
            raise ValueError("an element is longer than what it is in")
        yield tag, der[at : at + length]
        at += length


def _extensions(der: bytes) -> Iterator[tuple[bytes, bytes]]:
    """By object identifier; whether one is critical stands between, and is OpenSSL's matter."""
    for _, content in _elements(der):
        for _, extension in _elements(content):
            (_, identifier), *_, (_, value) = _elements(extension)
            yield identifier, value


def _sequence(extensions: dict[bytes, bytes], identifier: bytes) -> Iterator[tuple[int, bytes]]:
    for _, content in _elements(extensions.get(identifier, b"")):
        yield from _elements(content)


def _time(tag: int, text: bytes) -> datetime:
    return datetime.strptime(text.decode("ascii"), _TIMES.get(tag, "")).replace(tzinfo=UTC)
