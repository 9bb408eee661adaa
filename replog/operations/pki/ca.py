"""A cluster's own certificate authority (CA), which issues certificates for its nodes and clients.

Only this module needs the optional ``cryptography`` package; connections use Python's ``ssl``. Private keys are written
readable by their owner only, and never appear in messages.
"""

import re
import shlex
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final, Literal
from urllib.parse import quote, unquote

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ec import SECP256R1, EllipticCurvePrivateKey, generate_private_key
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from replog.errors import ConfigError, Refused
from replog.net.tls.certificate import identity_uri
from replog.net.tls.credentials import FOLDER_FILES, certificate_in, check_key
from replog.net.tls.pem_files import pem_in
from replog.paxos.ballot import NODE_MAX
from replog.paxos.member_labels import is_label
from replog.storage.files.atomic import write_durably
from replog.storage.files.file_systems import entries_of
from replog.support.file_status import exists

from .ca_directory import (
    AUTHORITIES_FILE,
    AUTHORITY_DAYS,
    AUTHORITY_NAME,
    HOLDER_DAYS,
    KEY_FILE,
    holder_folders,
    holders,
)

_NODE: Final = re.compile(r"n[1-9][0-9]*")
_CLUSTER: Final = re.compile(r"replog://([^/]+)/ca")
_CLOCK_SKEW: Final = timedelta(minutes=5)
"""Certificates are valid from this long before their creation, because other machines' clocks may be behind."""


class Authority:
    """The certificate authority that is stored in a directory.

    Raises:
        ConfigError: The directory holds no CA, or other users can read its key.
    """

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        try:
            self._trusted = x509.load_pem_x509_certificates(pem_in(folder / AUTHORITIES_FILE))
            key = load_pem_private_key(pem_in(folder / KEY_FILE), None)
        except (OSError, ValueError, TypeError) as error:
            reason = error.strerror if isinstance(error, OSError) else "one of its files is malformed"
            step = f"`{_command('ca', folder)} --cluster NAME` creates one"
            if exists(folder / AUTHORITIES_FILE):
                step = f"restore {KEY_FILE} and {AUTHORITIES_FILE} from your copy of the directory"
            raise ConfigError(f"{folder} holds no certificate authority ({reason}); {step}.") from error
        own = [certificate for certificate in self._trusted if certificate.public_key() == key.public_key()]
        if not own or not isinstance(key, EllipticCurvePrivateKey):
            raise ConfigError(
                f"the CA key {folder / KEY_FILE} matches no certificate in {AUTHORITIES_FILE}; restore the directory "
                "from a copy."
            )
        check_key(str(folder / KEY_FILE), is_of_ca=True)
        self._key = key
        self._own = own[0]

    @classmethod
    def found(cls, folder: Path, cluster: str, *, days: int = AUTHORITY_DAYS) -> Authority:
        """Create a certificate authority in an empty or absent directory.

        Args:
            folder: The CA directory.
            cluster: The cluster's name or its id in 32 hex digits, as given when its nodes were formatted.
            days: How long the CA certificate is valid.

        Raises:
            Refused: The directory already holds a CA or other files.
        """
        if exists(folder / KEY_FILE) or holder_folders(folder):
            raise Refused(
                f"{folder} already has a certificate authority or its certificates, and a new CA would invalidate "
                "them. Use another directory, or rotate the CA with --replace."
            )
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        others = [name for name in entries_of(folder) if not name.startswith("ca.")]
        if others:  # the chmod below would lock other users out of these files
            raise Refused(f"{folder} is not empty (it has {', '.join(others[:3])}); use an empty or absent directory.")
        folder.chmod(0o700)
        key = generate_private_key(SECP256R1())
        write_durably(folder / AUTHORITIES_FILE, _pem([_authority_certificate(key, cluster, days)]))
        write_durably(folder / KEY_FILE, _key_bytes(key))
        return cls(folder)

    @property
    def cluster(self) -> str:
        """The name or id of the cluster that this CA belongs to."""
        names = self._own.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        (name,) = names.get_values_for_type(x509.UniformResourceIdentifier)
        match = _CLUSTER.fullmatch(name)
        assert match, name
        return unquote(match[1])

    @property
    def valid_until(self) -> datetime:
        """When the CA certificate expires. Every certificate that it signed is rejected after that."""
        return self._own.not_valid_after_utc

    def issue(self, kind: Literal["node", "client"], name: str, *, days: int = HOLDER_DAYS) -> Path:
        """Issue a certificate with a new key, replacing any older one, and return the directory to copy to its holder.

        The certificate expires no later than the CA.

        Raises:
            ConfigError: ``name`` is invalid for this kind of holder, or the CA has expired.
        """
        _check_name(kind, name)
        self._check_kind(kind, name)
        if self.valid_until <= datetime.now(UTC):
            raise ConfigError(
                f"the certificate authority in {self.folder} expired on {self.valid_until:%Y-%m-%d}; "
                f"`{_command('ca', self.folder)} --replace` creates a new one."
            )
        uri = x509.UniformResourceIdentifier(identity_uri(self.cluster, kind, name))
        usages = [ExtendedKeyUsageOID.CLIENT_AUTH, *([ExtendedKeyUsageOID.SERVER_AUTH] if kind == "node" else [])]
        key = generate_private_key(SECP256R1())
        subject = _named(f"{kind} {name}")
        valid_until = min(_after(days), self.valid_until)
        certificate = (
            _builder(key, subject, self._own.subject, valid_until)
            .add_extension(x509.SubjectAlternativeName([uri]), critical=False)
            .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()), critical=False)
            .sign(self._key, SHA256())
        )
        folder = self.folder / name
        folder.mkdir(mode=0o700, exist_ok=True)
        write_durably(folder / AUTHORITIES_FILE, _pem(self._trusted))
        write_durably(folder / FOLDER_FILES["key"], _key_bytes(key))
        write_durably(folder / FOLDER_FILES["certificate"], _pem([certificate]))
        return folder

    def _check_kind(self, kind: str, name: str) -> None:
        """Raise ``ConfigError`` if a label's certificate would overwrite a client's, or the reverse."""
        try:
            holder = certificate_in(str(self.folder / name / FOLDER_FILES["certificate"])).principal
        except ConfigError:  # there is no usable certificate to lose
            return
        if holder.name == name and holder.kind != kind:
            raise ConfigError(f"{self.folder / name} holds the certificate of {holder}; give the {kind} another name.")

    def begin_replacement(self, *, days: int = AUTHORITY_DAYS) -> None:
        """Start a CA rotation: create a new CA that signs from now on. Both CAs are trusted until ``retire``.

        Raises:
            Refused: A rotation is already in progress.
        """
        if len(self._trusted) > 1:
            raise Refused(
                f"a CA rotation is already in progress in {self.folder}; `{_command('ca', self.folder)} --retire` "
                "finishes it."
            )
        key = generate_private_key(SECP256R1())
        own = _authority_certificate(key, self.cluster, days)
        self._trust([own, *self._trusted])  # before anything is signed with it
        write_durably(self.folder / KEY_FILE, _key_bytes(key))
        self._key = key
        self._own = own

    def retire(self) -> None:
        """Finish a CA rotation: trust only the new CA from now on.

        Raises:
            Refused: A node or client still has a certificate from the old CA.
        """
        outdated = [one.folder.name for one in holders(self.folder) if not self._has_signed(one.folder)]
        if outdated:
            raise Refused(
                f"the certificates of {', '.join(outdated)} are signed by the old CA and would be rejected. To lock "
                f"one out, delete its directory from {self.folder}. Then run `{_command('renew', self.folder)}` for "
                "those that stay, and copy their directories."
            )
        self._trust([self._own])

    def _has_signed(self, folder: Path) -> bool:
        certificate = x509.load_pem_x509_certificate(pem_in(folder / FOLDER_FILES["certificate"]))
        try:
            certificate.verify_directly_issued_by(self._own)
        except InvalidSignature, ValueError:
            return False
        return True

    def _trust(self, authorities: Sequence[x509.Certificate]) -> None:
        self._trusted = list(authorities)
        for folder in (self.folder, *(one.folder for one in holders(self.folder))):
            write_durably(folder / AUTHORITIES_FILE, _pem(authorities))


def _command(name: str, folder: Path) -> str:
    """Return a ``replog cert`` command line for this directory, quoted for a shell."""
    return shlex.join(["replog", "cert", name, str(folder)])


def _check_name(kind: str, name: str) -> None:
    is_like_node_id = _NODE.fullmatch(name) is not None
    is_node_id = is_like_node_id and len(name) < 12 and int(name[1:]) < NODE_MAX
    if kind == "node" and not (is_node_id or is_label(name)):
        raise ConfigError(
            f"{name!r:.100} is not a node name; nodes are called n1, n2 and so on, or have a label like web-0."
        )
    if kind == "client" and (is_like_node_id or name[:1] in ("", ".", "-")):
        raise ConfigError(
            f"{name!r:.100} is not a valid client name; start with a letter, and avoid node names such as n1."
        )
    try:
        identity_uri("", "client", name)
    except ValueError as error:
        raise ConfigError(str(error)) from None


def _authority_certificate(key: EllipticCurvePrivateKey, cluster: str, days: int) -> x509.Certificate:
    subject = _named(f"{AUTHORITY_NAME} of {datetime.now(UTC):%Y-%m-%d %H:%M:%S}")
    uri = x509.UniformResourceIdentifier(f"replog://{quote(cluster, safe='')}/ca")
    usage = x509.KeyUsage(
        digital_signature=False,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=True,
        crl_sign=True,
        encipher_only=False,
        decipher_only=False,
    )
    return (
        _builder(key, subject, subject, _after(days))
        .add_extension(x509.SubjectAlternativeName([uri]), critical=False)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(usage, critical=True)
        .sign(key, SHA256())
    )


def _after(days: int) -> datetime:
    return datetime.now(UTC) + timedelta(days=days)


def _builder(
    key: EllipticCurvePrivateKey, subject: x509.Name, issuer: x509.Name, until: datetime
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(datetime.now(UTC) - _CLOCK_SKEW)
        .not_valid_after(until)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _named(name: str) -> x509.Name:
    """Return an X.509 name with this common name. It is only for display; identities come from the URI."""
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name[:64])])


def _pem(certificates: Sequence[x509.Certificate]) -> bytes:
    return b"".join(certificate.public_bytes(Encoding.PEM) for certificate in certificates)


def _key_bytes(key: EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
