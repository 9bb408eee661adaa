"""What this end shows over TLS, and whom it believes: three files, which may change while it runs.

Everybody shows a certificate of the cluster's own authority, and ``certificate`` says whom it names. Names of hosts are
not looked at, so a node may move.

Never: go on with half of what changed; log or raise anything of a key.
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

from .certificate import Certificate, authority_end, read_certificate
from .channel import TlsError
from .handshake_scheduler import HandshakeScheduler

MODES: Final = ("off", "accept-both", "required")
FOLDER_FILES: Final = {"certificate": "tls.crt", "key": "tls.key", "ca": "ca.crt"}
"""How the three are called in a folder of their own: as Kubernetes and cert-manager call them, too."""
FOLDER_VARIABLE: Final = "REPLOG_TLS"
"""Names the folder that clients use which are told nothing else."""


class OutOfTime(ConfigError):
    """A certificate is not valid by this machine's clock, and may be at the next start: a clock is set late, and files
    are renewed by others."""

    exit_code = 3


def _text(_options: object, attribute: attrs.Attribute[str], value: object) -> None:
    if not isinstance(value, str):
        raise TypeError(f"{attribute.name} is a path, as text or a pathlib.Path, not {value!r:.100}")


def _mode(_options: object, _attribute: object, value: str) -> None:
    if value not in MODES:
        raise ValueError(f"mode is one of {', '.join(MODES)}, not {value!r:.100}")


def whole_path(path: str | Path) -> Path:
    """Named from the root, so that it stays the same when the program changes its working directory."""
    try:
        return Path(path).absolute()
    except FileNotFoundError:  # the working directory is gone, and whoever opens the file says so
        return Path(path)


def _as_text(path: str | Path) -> str:
    """They are read again when they are renewed."""
    if isinstance(path, Path) or (path and isinstance(path, str)):
        return str(whole_path(path))
    return path


@attrs.frozen(kw_only=True)
class TlsOptions:
    """Whether links are encrypted, and the files for it, in PEM.

    Raises
    ------
    ValueError: some of the three files are named and not all, or TLS is wanted and they are not.
    """

    certificate: str = attrs.field(default="", converter=_as_text, validator=_text)
    """This end's certificate, and whatever stands between it and the authority."""
    key: str = attrs.field(default="", converter=_as_text, validator=_text)
    """Its private key, not encrypted; a file that only its owner may read."""
    ca: str = attrs.field(default="", converter=_as_text, validator=_text)
    """The authorities that are believed; two of them while one takes the place of the other."""
    mode: str = attrs.field(validator=_mode)
    """``required``, or ``accept-both`` while a cluster is switched over, or ``off``."""

    @mode.default
    def _mode_by_files(self) -> str:
        return "required" if self.certificate else "off"

    def __attrs_post_init__(self) -> None:
        missing = [name for name in FOLDER_FILES if not getattr(self, name)]
        if missing and (len(missing) < len(FOLDER_FILES) or self.mode != "off"):
            raise ValueError(f"{missing[0]} is missing; TLS needs certificate, key and ca.")

    @classmethod
    def in_folder(cls, folder: str | Path) -> TlsOptions:
        """The files of a folder that ``replog cert`` made, or one with the same names in it."""
        return cls(**{name: str(Path(folder) / file) for name, file in FOLDER_FILES.items()})


TLS_OFF: Final = TlsOptions()
TlsChoice: TypeAlias = TlsOptions | str | Path | None
"""What a client may be told: options, a folder, or nothing; then a variable may name a folder."""


@attrs.frozen(kw_only=True)
class _Files:
    """The three as they were read."""

    own: Certificate
    serving: ssl.SSLContext
    dialling: ssl.SSLContext
    authorities: bytes

    @property
    def valid_until(self) -> datetime:
        """Whichever ends first, the certificate or the authority that has signed it; an intermediate one is unknown."""
        ends = [authority_end(der, self.own.issuer) for der in self.serving.get_ca_certs(binary_form=True)]
        return min(self.own.valid_until, max(filter(None, ends), default=self.own.valid_until))


def credentials_of(tls: TlsChoice | Credentials) -> Credentials | None:
    """None: nothing is encrypted. Credentials stay as they are: a node that runs looks after its own.

    Raises
    ------
    TypeError: that is no choice.
    ConfigError: the files can't be used.
    """
    if isinstance(tls, Credentials):
        return tls
    if tls is None:
        tls = os.environ.get(FOLDER_VARIABLE, "") or TLS_OFF
    if isinstance(tls, str | Path):
        tls = TlsOptions.in_folder(tls)
    if not isinstance(tls, TlsOptions):
        files = ", ".join(FOLDER_FILES.values())
        raise TypeError(f"tls is a folder with {files}, or a replog.TlsOptions, not {tls!r:.100}")
    return None if tls.mode == "off" else Credentials(tls)


def read_once(tls: TlsChoice | Credentials) -> Credentials | TlsOptions:
    """The same choice for many questions, which then need not read the files each.

    Raises what ``credentials_of`` raises: before any of them is asked, and by itself.
    """
    return credentials_of(tls) or TLS_OFF


class Credentials:
    """Made once a node or client, and asked for every link.

    Parameters
    ----------
    is_of_node: files that are read again have to be the same node's of the same cluster. A client may get another
        name, and goes where its cluster was restored.

    Raises
    ------
    ConfigError: a file can't be read, is none of its kind, or does not fit the others.
    """

    def __init__(self, options: TlsOptions, *, is_of_node: bool = False) -> None:
        self._options = options
        self._is_of_node = is_of_node
        self.seen = self._used = self._look()
        """Something that changes with the files, as they were looked at last and as they are used."""
        try:
            self._files = self._read()
        except ConfigError as error:  # others write the files, one after the other
            raise error.passing() from error.__cause__
        self.handshakes = HandshakeScheduler()

    @property
    def own(self) -> Certificate:
        """What this end shows."""
        return self._files.own

    @property
    def valid_until(self) -> datetime:
        """From then on nobody believes what this end shows."""
        return self._files.valid_until

    @property
    def is_required(self) -> bool:
        return self._options.mode == "required"

    def context(self, *, is_server: bool) -> ssl.SSLContext:
        """For a link that begins now."""
        return self._files.serving if is_server else self._files.dialling

    def reload(self) -> Literal["same", "renewed", "other authorities"]:
        """Read the files again if they have changed, and say what that means.

        Raises
        ------
        ConfigError: they can't be used, or are somebody else's; what was read before stays. They may do at the next
            look as they are: when the clock has come to their time, or there is a descriptor again.
        """
        self.seen = self._look()
        if self.seen == self._used:
            return "same"
        files = self._read()
        if self._is_of_node:
            self._check_holder(files.own)
        before, self._files = self._files, files
        self._used = self.seen
        return "renewed" if self._files.authorities == before.authorities else "other authorities"

    def _check_holder(self, found: Certificate) -> None:
        """Links that stand ask for no certificate: a wrong one would be noticed when they are gone, by all of them."""
        own = self.own
        if (found.cluster, found.principal) != (own.cluster, own.principal):
            raise ConfigError(
                f"[tls] {self._options.certificate} is the certificate of {found} by now, and this is {own}: copy its "
                "own files there."
            )

    def recognise(self, der: bytes, *, is_server: bool) -> Principal:
        """Who holds a certificate that OpenSSL has verified. Raises ``TlsError``: nobody who has a part here.

        Parameters
        ----------
        is_server: whether this end was dialled.
        """
        try:
            found = read_certificate(der)
        except ValueError as error:
            raise TlsError(f"its certificate can't be used: {error}") from error
        if found.cluster != self.own.cluster:
            raise TlsError(
                f"its certificate is {found.principal}'s of cluster {found.cluster}, and this end belongs to "
                f"{self.own.cluster}: one of the two has a wrong address or a wrong certificate"
            )
        if found.principal.kind == "node" and not found.is_servers:
            raise TlsError(f"its certificate names {found.principal}, but is for clients only (extended key usage)")
        if found.principal.kind != "node" and not is_server:
            raise TlsError(f"its certificate is {found.principal}'s, and no node's")
        return found.principal

    # --- files ---

    def _look(self) -> tuple[object, ...]:
        return tuple(_stamp(getattr(self._options, name)) for name in FOLDER_FILES)

    def _read(self) -> _Files:
        options = self._options
        check_key(options.key)
        own, authorities = certificate_in(options.certificate), _bytes_of(options.ca)
        now = datetime.now(UTC)
        if not own.valid_from <= now <= own.valid_until:
            raise OutOfTime(
                f"[tls] {options.certificate} is valid from {own.valid_from:%Y-%m-%d %H:%M} to "
                f"{own.valid_until:%Y-%m-%d %H:%M} UTC, and now it is {now:%Y-%m-%d %H:%M}: renew it (`replog cert "
                "renew`), or set the clock right."
            )
        serving, dialling = (_context(options, authorities, is_server=is_server) for is_server in (True, False))
        return _Files(own=own, serving=serving, dialling=dialling, authorities=authorities)


def certificate_in(path: str) -> Certificate:
    """The first certificate of a file, its holder's own. Raises ``ConfigError``."""
    pem = _bytes_of(path).decode("ascii", "replace")
    begin, end = pem.find(ssl.PEM_HEADER), pem.find(ssl.PEM_FOOTER)
    try:
        return read_certificate(ssl.PEM_cert_to_DER_cert(pem[max(0, begin) : end + len(ssl.PEM_FOOTER)]))
    except ValueError as error:
        reason = f": {error}" if end >= 0 else ": it is no PEM"
        raise ConfigError(f"[tls] {path} is no certificate that can be used{reason}.") from error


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
    """Whoever may read a node's key is that node. Raises ``ConfigError``."""
    try:
        mode = os.stat(path).st_mode
    except OSError as error:
        raise ConfigError(f"[tls] {path} can't be read: {error.strerror}.") from error
    if mode & 0o077:
        raise ConfigError(f"others may read the private key {path}; let its owner alone: chmod 600 {path}")


def _context(options: TlsOptions, authorities: bytes, *, is_server: bool) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False  # who it is says the certificate's own name: ``recognise``
    context.verify_mode = ssl.CERT_REQUIRED
    if is_server:
        context.num_tickets = 0  # each link is verified anew, by the authorities that count then
    try:
        context.load_verify_locations(cadata=authorities.decode("ascii"))
    except (ssl.SSLError, ValueError) as error:
        raise ConfigError(f"[tls] {options.ca} holds no certificates of authorities, in PEM.") from error
    try:
        context.load_cert_chain(options.certificate, options.key, password=_no_password)
    except (ssl.SSLError, OSError, ValueError) as error:
        raise ConfigError(
            f"[tls] {options.key} is not the private key of {options.certificate}, in PEM and not encrypted."
        ) from error
    return context


def _no_password() -> str:
    """Without it OpenSSL would ask at the terminal."""
    raise ValueError("the key is encrypted")
