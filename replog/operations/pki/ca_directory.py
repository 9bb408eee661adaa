"""Read-only inspection of the directory of a cluster's certificate authority (CA).

```
DIR/              mode 0700; anyone who has it can impersonate any node or client, so keep it off the nodes
  ca.key          the CA's private key
  ca.crt          the trusted CA certificates: one, or two during a rotation
  n1/             copy this to the machine of n1: tls.crt, tls.key, ca.crt
  shop-1/         the same for the client of that name
```
"""

from contextlib import suppress
from pathlib import Path
from typing import Final

import attrs

from replog.errors import ConfigError
from replog.net.tls.certificate import ChainLink, X509Certificate
from replog.net.tls.chain import Chain, chain_of
from replog.net.tls.credentials import FOLDER_FILES, Credentials, TlsOptions, certificate_in, check_key, links_in
from replog.storage.files.file_systems import VOLUME_ENTRIES
from replog.support.file_status import children, exists

KEY_FILE: Final = "ca.key"
AUTHORITIES_FILE: Final = FOLDER_FILES["ca"]
AUTHORITY_NAME: Final = "replog authority"
AUTHORITY_DAYS: Final = 3650
HOLDER_DAYS: Final = 365


@attrs.frozen
class IssuedCertificate:
    """The certificate of a node or client, and the directory that holds it."""

    folder: Path
    certificate: X509Certificate
    chain: Chain

    @property
    def is_from_replog(self) -> bool:
        """Whether ``replog cert`` created the certificate's CA."""
        return self.chain.links[-1].common_name.startswith(AUTHORITY_NAME)


def holder_folders(folder: Path) -> list[Path]:
    """Return the certificate directories in a CA directory, or ``folder`` itself if it holds a certificate."""
    name = FOLDER_FILES["certificate"]
    if exists(folder / name):
        return [folder]
    return [path for path in children(folder) if path.name not in VOLUME_ENTRIES and exists(path / name)]


def holders(folder: Path) -> list[IssuedCertificate]:
    """Load the node and client certificates in ``folder``, nodes first. Raises ``ConfigError`` if one is unreadable."""
    found = map(_issued, holder_folders(folder))
    return sorted(found, key=lambda one: (one.certificate.principal.kind != "node", one.certificate.principal.name))


def _issued(folder: Path) -> IssuedCertificate:
    path = str(folder / FOLDER_FILES["certificate"])
    trusted = []
    with suppress(ConfigError):  # ``problem_of`` reports it
        trusted = authorities_in(folder)
    return IssuedCertificate(folder, certificate_in(path), chain_of(links_in(path), trusted))


def problem_of(folder: Path) -> str:
    """Test a certificate directory with an in-memory TLS handshake. Return why it would be rejected, or ""."""
    try:
        Credentials(TlsOptions.in_folder(folder)).self_test()
    except ConfigError as error:
        return str(error)
    return ""


def authority_problem(folder: Path) -> str:
    """Return an error text if other users can read the CA key in ``folder``, or ""."""
    try:
        if exists(folder / KEY_FILE):
            check_key(str(folder / KEY_FILE), is_of_ca=True)
    except ConfigError as error:
        return str(error)
    return ""


def authorities_in(folder: Path) -> list[ChainLink]:
    """Return the CA certificates that ``folder`` trusts. Raises ``ConfigError``."""
    return links_in(str(folder / AUTHORITIES_FILE))
