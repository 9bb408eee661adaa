"""Who may prove to belong: the folder of a cluster's certificate authority, as anybody may look at it.

```
DIR/              0700; whoever has it can be anybody: keep it off the nodes
  ca.key          the authority's private key
  ca.crt          the authorities that are believed: one, or two while one takes the place of the other
  n1/             copy it to the machine of n1: tls.crt, tls.key, ca.crt
  shop-1/         the same for a client of that name
```

Never: write anything.
"""

from __future__ import annotations

import ssl
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import attrs

from replog.errors import ConfigError
from replog.net.tls.certificate import Certificate
from replog.net.tls.channel import TlsChannel, TlsError
from replog.net.tls.credentials import FOLDER_FILES, Credentials, TlsOptions, certificate_in, check_key

KEY_FILE: Final = "ca.key"
AUTHORITIES_FILE: Final = FOLDER_FILES["ca"]
AUTHORITY_DAYS: Final = 3650
HOLDER_DAYS: Final = 365


@attrs.frozen
class Holder:
    """Somebody whom a certificate was made for, and the folder with it."""

    folder: Path
    certificate: Certificate


def holder_folders(folder: Path) -> list[Path]:
    """Of all whom an authority has signed; or the one that this is."""
    name = FOLDER_FILES["certificate"]
    return [folder] if (folder / name).exists() else [path.parent for path in folder.glob(f"*/{name}")]


def holders(folder: Path) -> list[Holder]:
    """All of an authority's, nodes first; or the one whose folder it is. Raises ``ConfigError``."""
    found = [Holder(one, certificate_in(str(one / FOLDER_FILES["certificate"]))) for one in holder_folders(folder)]
    return sorted(found, key=lambda one: (one.certificate.principal.kind != "node", one.certificate.principal.name))


def problem_of(folder: Path) -> str:
    """Empty, or why nobody would let in whoever shows what is in there."""
    options = TlsOptions.in_folder(folder)
    try:
        credentials = Credentials(options)
    except ConfigError as error:
        return str(error)
    shown = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    shown.check_hostname, shown.verify_mode = False, ssl.CERT_NONE
    shown.load_cert_chain(options.certificate, options.key)
    holder = TlsChannel(shown, is_server=False)
    judge = TlsChannel(credentials.context(is_server=True), is_server=True)
    try:
        while not judge.shake_hands():
            holder.put(judge.take())
            holder.shake_hands()
            judge.put(holder.take())
    except TlsError as error:
        return str(error)
    return ""


def authority_problem(folder: Path) -> str:
    """Empty, or who else can sign: whoever may read an authority's key. A holder's folder has none."""
    try:
        if (folder / KEY_FILE).exists():
            check_key(str(folder / KEY_FILE))
    except ConfigError as error:
        return str(error)
    return ""


def authorities_until(folder: Path) -> list[datetime]:
    """Until when each authority is valid that is believed there. Raises ``ConfigError``."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    try:
        context.load_verify_locations(folder / AUTHORITIES_FILE)
    except OSError as error:
        raise ConfigError(f"{folder / AUTHORITIES_FILE} can't be read as certificates: {error.strerror}.") from error
    ends = [ssl.cert_time_to_seconds(str(found["notAfter"])) for found in context.get_ca_certs()]
    return [datetime.fromtimestamp(end, UTC) for end in ends]
