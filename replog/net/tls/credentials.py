"""Loads and reloads the certificate, private key and CA file for mutual TLS.

Every node and client presents a certificate from the cluster's certificate authority (CA). The identity comes from the
certificate's URI (see ``certificate``). Host names are not checked, so a node can change its address.

A reload replaces all three files together or none of them. Key material never appears in logs or errors.
"""

from __future__ import annotations

import os
import ssl
from datetime import UTC, datetime
from pathlib import Path
from typing import Final, Literal, TypeAlias

import attrs

from replog.errors import ConfigError
from replog.wire.principal import Principal

from .certificate import Certificate, ca_expiry, read_certificate
from .channel import TlsError
from .handshake_scheduler import HandshakeScheduler

MODES: Final = ("off", "accept-both", "required")
FOLDER_FILES: Final = {"certificate": "tls.crt", "key": "tls.key", "ca": "ca.crt"}
"""The file names in a TLS directory. They match the names that Kubernetes and cert-manager use."""
FOLDER_VARIABLE: Final = "REPLOG_TLS"
"""The environment variable that names the TLS directory for clients without explicit TLS options."""


class OutOfTime(ConfigError):
    """A certificate is expired or not yet valid according to the local clock.

    A later start may succeed, once the clock has been set or the certificate has been renewed.
    """

    exit_code = 3


def _text(_options: object, attribute: attrs.Attribute[str], value: object) -> None:
    if not isinstance(value, str):
        raise TypeError(f"{attribute.name} must be a path (str or pathlib.Path), not {value!r:.100}")


def _mode(_options: object, _attribute: object, value: str) -> None:
    if value not in MODES:
        raise ValueError(f"mode must be one of {', '.join(MODES)}, not {value!r:.100}")


def absolute_path(path: str | Path) -> Path:
    """Return ``path`` as an absolute path, so that it stays valid if the working directory changes."""
    try:
        return Path(path).absolute()
    except FileNotFoundError:  # the working directory was deleted; opening the file will report the error
        return Path(path)


def _as_text(path: str | Path) -> str:
    """Convert a path to an absolute string, because the file is read again when it is renewed."""
    if isinstance(path, Path) or (path and isinstance(path, str)):
        return str(absolute_path(path))
    return path


@attrs.frozen(kw_only=True)
class TlsOptions:
    """The TLS mode and the paths of the PEM files for mutual TLS.

    Raises:
        ValueError: Only some of the three files are given, or ``mode`` enables TLS and none is given.
    """

    certificate: str = attrs.field(default="", converter=_as_text, validator=_text)
    """The path of this end's certificate, followed by any intermediate certificates."""
    key: str = attrs.field(default="", converter=_as_text, validator=_text)
    """The path of the unencrypted private key. Only the file's owner may have access to it."""
    ca: str = attrs.field(default="", converter=_as_text, validator=_text)
    """The path of the trusted CA certificates. During a CA rotation, the file holds both the old and the new one."""
    mode: str = attrs.field(validator=_mode)
    """``required``, ``off``, or ``accept-both`` while migrating a cluster to or from TLS. The default is ``required``
    if the files are given, and ``off`` otherwise.
    """

    @mode.default
    def _mode_by_files(self) -> str:
        return "required" if self.certificate else "off"

    def __attrs_post_init__(self) -> None:
        missing = [name for name in FOLDER_FILES if not getattr(self, name)]
        if missing and (len(missing) < len(FOLDER_FILES) or self.mode != "off"):
            raise ValueError(f"{missing[0]} is missing; TLS needs certificate, key and ca.")

    @classmethod
    def in_folder(cls, folder: str | Path) -> TlsOptions:
        """Return options for a directory that contains tls.crt, tls.key and ca.crt, as ``replog cert`` creates."""
        return cls(**{name: str(Path(folder) / file) for name, file in FOLDER_FILES.items()})


TLS_OFF: Final = TlsOptions()
TlsChoice: TypeAlias = TlsOptions | str | Path | None
"""A client's ``tls`` argument: options, a TLS directory, or None to use the REPLOG_TLS environment variable."""


@attrs.frozen(kw_only=True)
class _Files:
    """The loaded content of the certificate, key and CA files."""

    own: Certificate
    serving: ssl.SSLContext
    dialling: ssl.SSLContext
    authorities: bytes

    @property
    def valid_until(self) -> datetime:
        """The expiry time of the certificate or its issuing CA, whichever is earlier. Intermediates are ignored."""
        ends = [ca_expiry(der, self.own.issuer) for der in self.serving.get_ca_certs(binary_form=True)]
        return min(self.own.valid_until, max(filter(None, ends), default=self.own.valid_until))


def credentials_of(tls: TlsChoice | Credentials) -> Credentials | None:
    """Load the credentials that ``tls`` selects, or return None if TLS is off.

    A ``Credentials`` object is returned unchanged, because a running node reloads its own files.

    Raises:
        TypeError: ``tls`` has an unsupported type.
        ConfigError: The files cannot be used.
    """
    if isinstance(tls, Credentials):
        return tls
    if tls is None:
        tls = os.environ.get(FOLDER_VARIABLE, "") or TLS_OFF
    if isinstance(tls, str | Path):
        tls = TlsOptions.in_folder(tls)
    if not isinstance(tls, TlsOptions):
        files = ", ".join(FOLDER_FILES.values())
        raise TypeError(f"tls must be a directory with {files}, or a replog.TlsOptions, not {tls!r:.100}")
    return None if tls.mode == "off" else Credentials(tls)


def read_once(tls: TlsChoice | Credentials) -> Credentials | TlsOptions:
    """Load the TLS files once, and return a ``tls`` argument that many requests can share.

    Unusable files therefore raise ``ConfigError`` once, before any request is sent.
    """
    return credentials_of(tls) or TLS_OFF


class Credentials:
    """The TLS contexts of one node or client, shared by all of its links.

    Args:
        is_of_node: Whether reloaded files must have the same identity and cluster. A client's may change, for example
            when it moves to a restored cluster.

    Raises:
        ConfigError: A file is unreadable or malformed, or does not match the other files.
    """

    def __init__(self, options: TlsOptions, *, is_of_node: bool = False) -> None:
        self._options = options
        self._is_of_node = is_of_node
        self.seen = self._used = self._stat_files()
        """Fingerprints of the files' metadata at the last check (``seen``) and at the last successful load."""
        try:
            self._files = self._read()
        except ConfigError as error:  # another process may be replacing the files one by one
            raise error.passing() from error.__cause__
        self.handshakes = HandshakeScheduler()

    @property
    def own(self) -> Certificate:
        """The certificate that this end presents."""
        return self._files.own

    @property
    def valid_until(self) -> datetime:
        """The time after which other ends reject this end's certificate."""
        return self._files.valid_until

    @property
    def is_required(self) -> bool:
        return self._options.mode == "required"

    def context(self, *, is_server: bool) -> ssl.SSLContext:
        """Return the current SSL context for a new connection."""
        return self._files.serving if is_server else self._files.dialling

    def reload(self) -> Literal["same", "renewed", "other authorities"]:
        """Reload the files if they have changed, and return the kind of change.

        Raises:
            ConfigError: The files are unusable or have another identity. The previous credentials stay in use. The same
                files may load later, once the certificate becomes valid or a file descriptor is available.
        """
        self.seen = self._stat_files()
        if self.seen == self._used:
            return "same"
        files = self._read()
        if self._is_of_node:
            self._check_holder(files.own)
        before, self._files = self._files, files
        self._used = self.seen
        return "renewed" if self._files.authorities == before.authorities else "other authorities"

    def _check_holder(self, found: Certificate) -> None:
        """Reject a reloaded certificate that names another node or cluster.

        Otherwise the mistake would go unnoticed until the open connections had to reconnect.
        """
        own = self.own
        if (found.cluster, found.principal) != (own.cluster, own.principal):
            raise ConfigError(
                f"[tls] {self._options.certificate} is now the certificate of {found}, but this node is {own}. "
                "Restore this node's own certificate and key."
            )

    def recognise(self, der: bytes, *, is_server: bool) -> Principal:
        """Return the identity in a peer's certificate, which OpenSSL has already verified.

        Args:
            is_server: Whether this end accepted the connection.

        Raises:
            TlsError: The certificate has no valid identity, belongs to another cluster or has the wrong role.
        """
        try:
            found = read_certificate(der)
        except ValueError as error:
            raise TlsError(f"the other end's certificate can't be used: {error}") from error
        if found.cluster != self.own.cluster:
            raise TlsError(
                f"the other end's certificate is for {found.principal} of cluster {found.cluster}, but this end "
                f"belongs to {self.own.cluster}; check the address and the certificates of both ends"
            )
        if found.principal.kind == "node" and not found.is_servers:
            raise TlsError(
                f"the other end's certificate names {found.principal}, but is for clients only (extended key usage)"
            )
        if found.principal.kind != "node" and not is_server:
            raise TlsError(f"the other end's certificate is for {found.principal}, but a node certificate is required")
        return found.principal

    # --- files ---

    def _stat_files(self) -> tuple[object, ...]:
        return tuple(_stamp(getattr(self._options, name)) for name in FOLDER_FILES)

    def _read(self) -> _Files:
        options = self._options
        check_key(options.key)
        own, authorities = certificate_in(options.certificate), _bytes_of(options.ca)
        now = datetime.now(UTC)
        if not own.valid_from <= now <= own.valid_until:
            raise OutOfTime(
                f"[tls] the certificate {options.certificate} is valid from {own.valid_from:%Y-%m-%d %H:%M} to "
                f"{own.valid_until:%Y-%m-%d %H:%M} UTC, and now it is {now:%Y-%m-%d %H:%M}: renew it (`replog cert "
                "renew`), or correct the clock."
            )
        serving, dialling = (_context(options, authorities, is_server=is_server) for is_server in (True, False))
        return _Files(own=own, serving=serving, dialling=dialling, authorities=authorities)


def certificate_in(path: str) -> Certificate:
    """Return the first certificate in a PEM file, which is the leaf. Raise ``ConfigError`` if it is unusable."""
    pem = _bytes_of(path).decode("ascii", "replace")
    begin, end = pem.find(ssl.PEM_HEADER), pem.find(ssl.PEM_FOOTER)
    try:
        return read_certificate(ssl.PEM_cert_to_DER_cert(pem[max(0, begin) : end + len(ssl.PEM_FOOTER)]))
    except ValueError as error:
        reason = f": {error}" if end >= 0 else ": it is not in PEM format"
        raise ConfigError(f"[tls] {path} is not a usable certificate{reason}.") from error


def _bytes_of(path: str) -> bytes:
    try:
        return Path(path).read_bytes()
    except OSError as error:
        raise ConfigError(f"[tls] {path} can't be read: {error.strerror}.") from error


def _stamp(path: str) -> tuple[int, ...]:
    try:
        there = os.stat(path)
    except OSError as error:
        return (error.errno or 0,)
    return there.st_mtime_ns, there.st_size, there.st_ino, there.st_mode


def check_key(path: str) -> None:
    """Raise ``ConfigError`` if other users can access the private key, since they could impersonate its owner."""
    try:
        mode = os.stat(path).st_mode
    except OSError as error:
        raise ConfigError(f"[tls] {path} can't be read: {error.strerror}.") from error
    if mode & 0o077:
        raise ConfigError(f"other users can access the private key {path}. Restrict it to its owner: chmod 600 {path}")


def _context(options: TlsOptions, authorities: bytes, *, is_server: bool) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False  # ``recognise`` checks the identity URI instead
    context.verify_mode = ssl.CERT_REQUIRED
    if is_server:
        context.num_tickets = 0  # no resumption: verify each connection against the current CAs
    try:
        context.load_verify_locations(cadata=authorities.decode("ascii"))
    except (ssl.SSLError, ValueError) as error:
        raise ConfigError(f"[tls] {options.ca} contains no CA certificates in PEM format.") from error
    try:
        context.load_cert_chain(options.certificate, options.key, password=_no_password)
    except (ssl.SSLError, OSError, ValueError) as error:
        raise ConfigError(
            f"[tls] {options.key} is not the private key of {options.certificate}, or is encrypted or not PEM."
        ) from error
    return context


def _no_password() -> str:
    """Reject an encrypted key. Without this callback, OpenSSL would prompt for a password on the terminal."""
    raise ValueError("the TLS private key is encrypted, which is not supported")
