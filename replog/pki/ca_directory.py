"""Read-only inspection of the directory of a cluster's certificate authority (CA).

```
DIR/              mode 0700; anyone who has it can impersonate any node or client, so keep it off the nodes
  ca.key          the CA's private key
  ca.crt          the trusted CA certificates: one, or two during a rotation
  n1/             copy this to the machine of n1: tls.crt, tls.key, ca.crt
  shop-1/         the same for the client of that name
```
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
class IssuedCertificate:
    """The certificate of a node or client, and the directory that holds it."""

    folder: Path
    certificate: Certificate


def holder_folders(folder: Path) -> list[Path]:
    """Return the certificate directories in a CA directory, or ``folder`` itself if it holds a certificate."""
    name = FOLDER_FILES["certificate"]
    return [folder] if (folder / name).exists() else [path.parent for path in folder.glob(f"*/{name}")]


def holders(folder: Path) -> list[IssuedCertificate]:
    """Load the node and client certificates in ``folder``, nodes first. Raises ``ConfigError`` if one is unreadable."""
    found = [
        IssuedCertificate(one, certificate_in(str(one / FOLDER_FILES["certificate"]))) for one in holder_folders(folder)
    ]
    return sorted(found, key=lambda one: (one.certificate.principal.kind != "node", one.certificate.principal.name))


def problem_of(folder: Path) -> str:
    """Test a certificate directory with an in-memory TLS handshake. Return why it would be rejected, or ""."""
    options = TlsOptions.in_folder(folder)
    try:
        credentials = Credentials(options)
    except ConfigError as error:
        return str(error)
    client_context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client_context.check_hostname, client_context.verify_mode = False, ssl.CERT_NONE
    client_context.load_cert_chain(options.certificate, options.key)
    holder = TlsChannel(client_context, is_server=False)
    server = TlsChannel(credentials.context(is_server=True), is_server=True)
    try:
        while not server.advance_handshake():
            holder.put(server.take())
            holder.advance_handshake()
            server.put(holder.take())
    except TlsError as error:
        return str(error)
    return ""


def authority_problem(folder: Path) -> str:
    """Return an error text if other users can read the CA key in ``folder``, or ""."""
    try:
        if (folder / KEY_FILE).exists():
            check_key(str(folder / KEY_FILE))
    except ConfigError as error:
        return str(error)
    return ""


def authorities_until(folder: Path) -> list[datetime]:
    """Return the expiry time of each CA that ``folder`` trusts. Raises ``ConfigError``."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    try:
        context.load_verify_locations(folder / AUTHORITIES_FILE)
    except OSError as error:
        raise ConfigError(f"cannot read certificates from {folder / AUTHORITIES_FILE}: {error.strerror}.") from error
    ends = [ssl.cert_time_to_seconds(str(found["notAfter"])) for found in context.get_ca_certs()]
    return [datetime.fromtimestamp(end, UTC) for end in ends]
